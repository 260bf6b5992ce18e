"""Key and certificate rotation under load, without failed requests."""

import time
from typing import TYPE_CHECKING, Any

import msgspec
import pytest
import pytest_twisted
from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall

from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.keyfile import add_key
from hypercache.net.peers._limits import RENEWAL_SECONDS
from hypercache.wire.messages import AuthResult
from tests.certificates import CLUSTER, TestAuthority
from tests.net.peers.secured.manual_peer import approach
from tests.net.peers.secured.messages import Probe, reply
from tests.net.peers.secured.nodes import LinkedNode, Nodes, credential, hmac, joining, linked
from tests.net.sockets import until

if TYPE_CHECKING:
    from pathlib import Path

    from hypercache.net.peers.protocol import PeerLink

IN_FLIGHT = 20


class Load:
    """Continuous requests between all pairs of nodes.

    Attributes:
        answered: number of correct responses.
        failed: errors and incorrect responses.
        links: all links used.
    """

    def __init__(self, *nodes: LinkedNode) -> None:
        self.answered = 0
        self.failed: list[Any] = []
        self.links: set[PeerLink] = set()
        self._pairs = [(one, other) for one in nodes for other in nodes if one is not other]
        self._waiting = dict.fromkeys(self._pairs, 0)
        self._number = 0
        self._call = LoopingCall(self._ask)

    def start(self) -> Load:
        self._call.start(0.002)
        return self

    async def stop(self) -> None:
        self._call.stop()
        await until(lambda: not any(self._waiting.values()))

    def _ask(self) -> None:
        for pair in self._pairs:
            one, other = pair
            # Stop on failure: a request that fails synchronously would make this loop endless.
            while self._waiting[pair] < IN_FLIGHT and not self.failed:
                self._number += 1
                question = Probe(one.node_id, self._number, bytes(self._number % 100))
                member = one.member(other)
                link = member.link if member is not None else None
                if link is None:
                    self.failed.append(f"node {one.node_id} has no link")
                    return
                self.links.add(link)
                self._waiting[pair] += 1
                link.request(question).addBoth(self._take, pair, question)

    def _take(self, result: Any, pair: Any, question: Probe) -> None:
        self._waiting[pair] -= 1
        if result == reply(question):
            self.answered += 1
        else:
            self.failed.append(result)

    async def goes_on(self) -> None:
        """Wait for many more responses, and assert that no request failed."""
        answered = self.answered
        await until(lambda: self.failed or self.answered > answered + 10 * IN_FLIGHT)
        assert not self.failed


def slow_question(one: LinkedNode, other: LinkedNode) -> tuple[list[Any], Deferred[Any]]:
    """Send a request whose response the test controls. Return the result list and the Deferred to fire."""
    ready: Deferred[Any] = Deferred()
    slow = Probe(one.node_id, 1 << 31, b"slow")
    other.probes.answer = lambda question: ready if question == slow else reply(question)
    answers: list[Any] = []
    one.link_to(other).request(slow, timeout=60).addBoth(answers.append)
    return answers, ready


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_keys_rotate_under_load_and_no_request_fails(nodes: Nodes) -> None:
    shift = 0.0

    def wall() -> float:
        return time.time() + shift

    old = credential("old", end=100)
    new = credential("new", start=30, end=100_000, seed=2)
    paths = [nodes.directory / "keys1", nodes.directory / "keys2"]
    settings = ("security.clock_skew=0", "cluster.id=77")
    one = await nodes.start(1, *hmac(paths[0], old), *settings, wall=wall)
    two = await nodes.start(2, *hmac(paths[1], old), *settings, joining(one), wall=wall)
    await linked(one, two)
    load = Load(one, two).start()
    await load.goes_on()
    first, its_other = two.link_to(one), one.link_to(two)
    assert first.expires == its_other.expires == int(old.valid_to)
    # Update the files one by one, as an operator would. The new key becomes valid later.
    add_key(paths[0], new)
    shift = 2.0
    await load.goes_on()
    add_key(paths[1], new)
    shift = 40.0
    await load.goes_on()
    assert two.link_to(one) is first, "a link stays while its key is valid"
    slow = [(one, two, *slow_question(one, two)), (two, one, *slow_question(two, one))]
    shift = 100 - RENEWAL_SECONDS / 2
    await until(lambda: two.link_to(one) is not first and one.link_to(two) is not its_other)
    assert two.link_to(one).expires == one.link_to(two).expires == int(new.valid_to)
    # Both pending requests on the old link still get their responses.
    await load.goes_on()
    assert first.connected_now
    for asker, asked, answers, ready in slow:
        assert not answers
        question = Probe(asker.node_id, 1 << 31, b"slow")
        ready.callback(reply(question))
        await until(lambda answers=answers: answers)  # type: ignore[misc]
        assert answers == [reply(question)]
        assert asked.node_id
    shift = 200.0
    await load.goes_on()
    await until(lambda: not first.connected_now and not its_other.connected_now)
    await load.stop()
    assert not load.failed
    assert len(load.links) == 4
    # The old key is now refused.
    manual_peer = await approach(one)
    manual_peer.transport.write(await manual_peer.greet(old))
    assert (await manual_peer.said(AuthResult)).status == 1


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_link_closes_when_its_last_key_expires(nodes: Nodes, log: list[str]) -> None:
    shift = 0.0

    def wall() -> float:
        return time.time() + shift

    keys = hmac(nodes.directory / "keys", credential("old", end=100))
    one = await nodes.start(1, *keys, "security.clock_skew=0", wall=wall)
    two = await nodes.start(2, *keys, "security.clock_skew=0", joining(one), wall=wall)
    await linked(one, two)
    shift = 101.0
    await until(lambda: not one.membership.links() and not two.membership.links())
    await until(lambda: any("this node has no key that is valid now" in line for line in log))
    assert any("its credentials have expired" in line for line in log)
    # With a new key, the nodes reconnect without a restart.
    add_key(nodes.directory / "keys", credential("new", end=100_000, seed=2))
    shift = 105.0
    await linked(one, two)


def put(path: Path, data: bytes) -> None:
    """Replace a file atomically."""
    beside = path.with_suffix(".new")
    beside.write_bytes(data)
    beside.chmod(0o600)
    beside.replace(path)


async def taken(log: list[str], count: int) -> None:
    """Wait until certificates have been reloaded `count` times."""
    await until(lambda: sum("loaded new certificates" in line for line in log) >= count)


def serial(link: PeerLink) -> int:
    """Return the serial number of the peer's certificate."""
    number: int = link.transport.getPeerCertificate().get_serial_number()
    return number


async def renew(dialler: LinkedNode, listener: LinkedNode) -> tuple[int, int]:
    """Replace the link between two nodes and return the serial numbers of the certificates presented."""
    before = dialler.link_to(listener), listener.link_to(dialler)
    dialler.membership._connector.renew(before[0])
    await until(lambda: dialler.link_to(listener) is not before[0] and listener.link_to(dialler) is not before[1])
    await until(lambda: not any(link.connected_now for link in before))
    return serial(dialler.link_to(listener)), serial(listener.link_to(dialler))


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_certificates_and_their_ca_rotate_under_load_and_no_request_fails(nodes: Nodes, log: list[str]) -> None:
    """First trust both CAs, then install certificates from the new CA and remove the old one."""
    old, new = TestAuthority(nodes.directory / "old", "old"), TestAuthority(nodes.directory / "new", "new")
    files = []
    for node_id in (1, 2):
        own = old.node(node_id)
        ca = nodes.directory / f"ca{node_id}.pem"
        ca.write_bytes(old.ca.read_bytes())
        files.append(msgspec.structs.replace(own, ca=ca))
    settings = (*hmac(nodes.directory / "keys", credential()), f"cluster.id={CLUSTER}")
    one = await nodes.start(1, *settings, tls=files[0].settings())
    two = await nodes.start(2, *settings, joining(one), tls=files[1].settings())
    await linked(one, two)
    load = Load(one, two).start()
    await load.goes_on()
    shown = serial(two.link_to(one)), serial(one.link_to(two))
    for each in files:
        put(each.ca, old.ca.read_bytes() + new.ca.read_bytes())
    await taken(log, 2)
    assert await renew(two, one) == shown
    for node_id, each in enumerate(files, 1):
        issued = new.issue(CertificateIdentity(CLUSTER, node_id))
        put(each.key, issued.key)
        put(each.certificate, issued.certificate)
        put(each.ca, new.ca.read_bytes())
    await taken(log, 4)
    later = await renew(two, one)
    assert not {*later} & {*shown}
    await load.goes_on()
    await load.stop()
    assert not load.failed
    assert len(load.links) == 6
