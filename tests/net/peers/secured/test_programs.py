"""Only a member's credential may use the cluster's own messages. A program's reaches those of plug-ins."""

import random
import time
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from msgspec.structs import replace
from twisted.internet import reactor
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol, wrapClientTLS
from twisted.internet.ssl import CertificateOptions

from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.none import NoAuthProvider, Unproven
from hypercache.net.auth.providers import NoAuthFactory
from hypercache.wire import ErrorCode, Extension
from hypercache.wire.header import CUSTOM_TYPES
from hypercache.wire.messages import (
    GenericError,
    HashRingQuery,
    Heartbeat,
    HeartbeatResponse,
    NodeJoinRequest,
    ReplicateData,
    ReplicateResponse,
    SchemaRequest,
)
from tests.certificates import CLUSTER, Files, TestAuthority
from tests.net.peers.secured.manual_peer import ManualPeer, approach
from tests.net.peers.secured.messages import Probe, ProbeReply
from tests.net.peers.secured.nodes import credential, hmac, joining, linked
from tests.net.sockets import until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.net.peers.secured.nodes import LinkedNode, Nodes

WRITE = ReplicateData(1, 0, "", b"k", b"overwritten")
PROBE = Probe(1, 1, b"")


@pytest.fixture
def authority(tmp_path: Path) -> TestAuthority:
    return TestAuthority(tmp_path / "certs")


async def over_tls(node: LinkedNode, files: Files | None, **fields: Any) -> ManualPeer:
    """Return a TLS connection to a node, with a certificate or without."""
    options = CertificateOptions()
    if files is not None:
        context = options.getContext()
        context.use_certificate_chain_file(str(files.certificate))
        context.use_privatekey_file(str(files.key))
    peer = ManualPeer(**fields)
    await connectProtocol(wrapClientTLS(options, TCP4ClientEndpoint(reactor, "127.0.0.1", node.port)), peer)
    return peer


async def assert_is_only_a_program(node: LinkedNode, peer: ManualPeer) -> None:
    """Send the cluster's own messages and a plug-in's on an established link."""
    requests = [WRITE, NodeJoinRequest(50, 1, 1, 0, "127.0.0.1"), HashRingQuery(50), PROBE]
    for number, request in enumerate(requests, 1):
        peer.send(request, Extension(number))
    await peer.said(ProbeReply)
    assert peer.errors == [ErrorCode.NOT_AUTHORIZED] * 3
    assert [each.message for each in node.handled if each.link.node_id == 50] == [PROBE]
    assert node.membership.member(50) is None


@pytest.mark.parametrize("auth", ["none", "mtls", "hmac"])
@pytest_twisted.ensureDeferred
async def test_a_client_certificate_reaches_only_plug_ins(
    nodes: Nodes, authority: TestAuthority, tmp_path: Path, auth: str
) -> None:
    key = credential() if auth == "hmac" else None
    settings = hmac(tmp_path / "keys", key) if key else [f"security.auth={auth}"]
    node = await nodes.start(1, *settings, f"cluster.id={CLUSTER}", tls=authority.node(1).settings())
    peer = await over_tls(node, authority.client("billing"))
    await assert_is_only_a_program(node, await peer.link(key))


@pytest.mark.parametrize("kind", ["a server's", "a client's with an id", "none"])
@pytest_twisted.ensureDeferred
async def test_other_certificates_are_no_members_either(nodes: Nodes, authority: TestAuthority, kind: str) -> None:
    node = await nodes.start(1, f"cluster.id={CLUSTER}", tls=authority.node(1).settings(clients="optional"))
    files = authority.remote("web") if kind == "a server's" else None
    if kind == "a client's with an id":
        files = authority.write(
            "id", authority._authority.issue_client("a", time.time(), identity=CertificateIdentity(CLUSTER, 50))
        )
    await assert_is_only_a_program(node, await (await over_tls(node, files)).link())


@pytest.mark.parametrize("whose", ["a client's", "another cluster's", "a member's"])
@pytest_twisted.ensureDeferred
async def test_a_base_peer_writes_only_with_a_members_certificate(nodes: Nodes, authority: TestAuthority, whose: str) -> None:
    node = await nodes.start(1, f"cluster.id={CLUSTER}", tls=authority.node(1).settings())
    files = authority.client() if whose == "a client's" else authority.node(9, cluster=CLUSTER + (whose != "a member's"))
    peer = await over_tls(node, files)
    for count in (1, 2):
        peer.transport.write(WRITE.encode_frame())
        await until(lambda count=count: len(peer.messages) == count)  # type: ignore[misc]
    is_member = whose == "a member's"
    assert {type(each) for each in peer.messages} == {ReplicateResponse if is_member else GenericError}
    assert sum(map(len, node.keyspace.stores.values())) == is_member


@pytest_twisted.ensureDeferred
async def test_a_programs_key_reaches_only_plug_ins(nodes: Nodes, tmp_path: Path) -> None:
    # It is the newer key, and members still do not choose it.
    key = replace(credential("billing", start=-60, seed=2), program="billing")
    settings = hmac(tmp_path / "keys", credential(), key)
    one = await nodes.start(1, *settings)
    await linked(one, await nodes.start(2, *settings, joining(one)))
    await assert_is_only_a_program(one, await (await approach(one)).link(key))


@pytest_twisted.ensureDeferred
async def test_a_provider_can_accept_a_peer_as_a_program(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    class Provider(NoAuthProvider):
        required = True

        def authenticate(self, handshake: Any) -> Unproven:
            return Unproven(is_program=handshake.peer.name == "stranger")

    monkeypatch.setattr(NoAuthFactory, "provider", lambda *_: Provider())
    one = await nodes.start(1)
    await linked(one, await nodes.start(2, joining(one)))
    await assert_is_only_a_program(one, await (await approach(one)).link())


@pytest_twisted.ensureDeferred
async def test_certificates_that_name_no_node_link_members_that_have_a_key(
    nodes: Nodes, authority: TestAuthority, tmp_path: Path
) -> None:
    settings, tls = hmac(tmp_path / "keys"), authority.remote("shared").settings()
    one = await nodes.start(1, *settings, tls=tls)
    await linked(one, await nodes.start(2, *settings, joining(one), tls=tls))
    assert one.membership.member(2) is not None


@pytest.mark.parametrize("claimed", [1, 2])
@pytest_twisted.ensureDeferred
async def test_a_program_cannot_claim_a_members_id(nodes: Nodes, authority: TestAuthority, claimed: int) -> None:
    one = await nodes.start(1, f"cluster.id={CLUSTER}", tls=authority.node(1).settings())
    two = await nodes.start(2, joining(one), tls=authority.node(2).settings())
    await linked(one, two)
    link = one.link_to(two)
    peer = await over_tls(one, authority.client(), node_id=claimed, boot=99)
    peer.transport.write(peer.hello() + peer.frame(NodeJoinRequest(claimed, 1, 1, 0, "127.0.0.1"), Extension(1)))
    await until(lambda: peer.lost)
    assert one.link_to(two) is link and link.usable and not one.identity.duplicate


@pytest_twisted.ensureDeferred
async def test_a_node_does_not_join_a_server_that_is_no_member(nodes: Nodes, authority: TestAuthority, log: list[str]) -> None:
    other = await nodes.start(1, tls=authority.remote("web").settings())
    node = await nodes.start(2, joining(other), tls=authority.node(2).settings())
    await until(lambda: node.identity.cluster_id or any("is not one of a member" in line for line in log))
    assert not node.identity.cluster_id and not other.handled


@pytest_twisted.ensureDeferred
async def test_a_node_with_a_certificate_but_no_key_is_refused_with_that_reason(
    nodes: Nodes, authority: TestAuthority, tmp_path: Path, log: list[str]
) -> None:
    settings = [*hmac(tmp_path / "keys", credential()), f"cluster.id={CLUSTER}"]
    keyed = await nodes.start(1, *settings, tls=authority.node(1).settings())
    await nodes.start(2, joining(keyed), tls=authority.node(2).settings())
    await until(lambda: any("it names no key" in line for line in log) and any("not authorized" in line for line in log))
    assert not [line for line in log if "version" in line]


@pytest.mark.parametrize("seed", range(3))
@pytest_twisted.ensureDeferred
async def test_no_built_in_handler_is_open_to_a_program(nodes: Nodes, authority: TestAuthority, seed: int) -> None:
    """All types with a handler, in random order, with random extensions, in reads of random sizes."""
    rng = random.Random(seed)
    node = await nodes.start(1, f"cluster.id={CLUSTER}", tls=authority.node(1).settings())
    peer = await (await over_tls(node, authority.client())).link()
    router = node.peers.router
    closed = {each for each in range(256) if router.handler_for(each)} - {*CUSTOM_TYPES, Heartbeat.TYPE, SchemaRequest.TYPE}
    assert ReplicateData.TYPE in closed
    (link,) = node.peers.links
    assert [each for each in closed if link._dispatcher._handler(router.schema.by_id(each), None)] == []
    messages = rng.choices([WRITE, HashRingQuery(50), NodeJoinRequest(50, 1, 1, 0, "")], k=40)
    data = b"".join(
        rng.choice([each.encode_frame(), peer.frame(each), peer.frame(each, Extension(i, stream=2 * i + 1))])
        for i, each in enumerate(messages, 1)
    )
    while data:
        size = rng.randrange(1, 200)
        link.dataReceived(data[:size])
        data = data[size:]
    peer.send(Heartbeat(50, 1, 0), Extension(99))
    await peer.said(HeartbeatResponse)
    assert {type(each.message) for each in node.handled} == {Heartbeat}
    assert not any(map(len, node.keyspace.stores.values()))
