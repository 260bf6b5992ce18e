"""Shared-key authentication between nodes on an in-memory network with a fake clock."""

import pytest
from twisted.logger import capturedLogs, formatEvent

from hypercache.net.auth.credentials import Keyring, NodeCredential
from hypercache.net.auth.hmac import SharedKeyProvider
from hypercache.net.layers.signing import SigningFactory
from hypercache.wire.messages import Seal
from hypercache.wire.seals import SEAL_BYTES
from tests.cluster.network import EPOCH_SECONDS, Network
from tests.cluster.nodes import Replica
from tests.net.auth.handshakes import key
from tests.net.peers.secured.pair import frames_of, messages_of

SKEW = 20.0


def lasting(key_id: str, begin: float, end: float, seed: int = 1) -> NodeCredential:
    """Return a key valid from `begin` to `end`, in seconds since the network started."""
    return key(key_id, valid_from=EPOCH_SECONDS + begin, valid_to=EPOCH_SECONDS + end, seed=seed)


def keyed(net: Network, number: int, keys: list[NodeCredential], join: tuple[Replica, ...] = (), ahead: float = 0.0) -> Replica:
    """Return a node that uses the live list `keys` and whose clock is `ahead` seconds fast."""
    node = net.replica(number, join=join, ahead=ahead)
    node.peers.layers = [SigningFactory()]
    node.membership.provider = SharedKeyProvider(lambda: Keyring(keys), node.identity.node_id, node.wall, skew=SKEW)
    return node


def test_nodes_with_one_key_link_and_sign(net: Network) -> None:
    keys = [lasting("a", 0, 1000)]
    one = keyed(net, 1, keys)
    two = keyed(net, 2, keys, (one,))
    net.until(lambda: one.linked() and two.linked())
    (link,) = two.membership.links()
    assert link.expires == EPOCH_SECONDS + 1000
    sent: list[bytes] = []
    write = link.transport.write

    def noted(data: bytes) -> None:
        sent.append(data)
        write(data)

    link.transport.write = noted
    two.store().put(b"k", b"v")
    net.run(1)
    assert one.store().get(b"k") == b"v"
    assert len(sent) > 2
    for written in sent:
        seal, *covered = messages_of(frames_of(written))
        assert (type(seal), seal.covered) == (Seal, len(written) - SEAL_BYTES)
        assert covered


@pytest.mark.parametrize(
    ("others", "told"),
    [
        (lasting("b", 0, 1000), "key 'b' is unknown here"),
        (lasting("a", 0, 1000, seed=2), "its proof is wrong"),
    ],
)
def test_wrong_key_is_refused_after_a_delay_logged_and_counted_without_revealing_why(
    net: Network, others: NodeCredential, told: str
) -> None:
    one = keyed(net, 1, [lasting("a", 0, 1000)])
    with capturedLogs() as events:
        two = keyed(net, 2, [others], (one,))
        net.run(0.9)
        assert not one.metrics.auth_failures
        net.run(1)
    assert one.metrics.auth_failures == two.metrics.auth_failures == 1
    assert not one.linked()
    failures = [text for text in map(formatEvent, events) if "authentication with" in text]
    assert sum(told in text for text in failures) == 1
    assert sum("refuses this node's proof" in text for text in failures) == 1


@pytest.mark.medium
@pytest.mark.parametrize("ahead", [-SKEW + 1, 0, SKEW - 1])
def test_key_rotation_under_writes_and_clock_skew_keeps_nodes_linked(net: Network, ahead: float) -> None:
    keys = [lasting("old", 0, 60)]
    one = keyed(net, 1, keys, ahead=ahead)
    two = keyed(net, 2, keys, (one,))
    net.until(lambda: one.linked() and two.linked())
    (first,) = two.membership.links()
    net.run(10)
    keys.append(lasting("new", 30, 1000, seed=2))
    number = 0
    while net.clock.seconds() < 105:
        one.store().put(b"a%d" % number, b"v")
        two.store().put(b"b%d" % number, b"v")
        number += 1
        net.run(0.5)
        assert one.linked()
        assert two.linked()
    net.run(1)
    assert len(one.contents()) == 2 * number
    assert one.contents() == two.contents()
    (last,) = two.membership.links()
    assert last is not first
    assert last.expires == EPOCH_SECONDS + 1000
    assert not one.metrics.auth_failures + two.metrics.auth_failures


@pytest.mark.parametrize(
    "remaining", [lasting("other", 0, 1000, seed=2), lasting("leaked", 0, 1000, seed=2), lasting("leaked", 0, 1)]
)
@pytest.mark.parametrize("side", ["listener", "dialler"])
def test_link_closes_when_its_key_is_deleted_replaced_or_ended(net: Network, side: str, remaining: NodeCredential) -> None:
    files = {"listener": [lasting("leaked", 0, 1000)], "dialler": [lasting("leaked", 0, 1000)]}
    one = keyed(net, 1, files["listener"])
    two = keyed(net, 2, files["dialler"], (one,))
    net.until(lambda: one.linked() and two.linked())
    net.run(SKEW + 1)
    files[side][:] = [remaining]
    net.run(4)
    two.store().put(b"k", b"v")
    net.run(1)
    assert not one.linked()
    assert one.store().get(b"k") is None


def test_deleting_a_key_that_has_a_successor_keeps_nodes_linked(net: Network) -> None:
    keys = [lasting("leaked", 0, 1000)]
    one = keyed(net, 1, keys)
    two = keyed(net, 2, keys, (one,))
    net.until(lambda: one.linked() and two.linked())
    keys[:] = [lasting("new", 0, 1000, seed=2)]
    for _ in range(50):
        net.run(0.1)
        assert one.linked()
        assert two.linked()
    assert [link.key_id for link in two.membership.links()] == ["new"]


def test_link_closes_when_its_last_key_expires(net: Network) -> None:
    keys = [lasting("only", 0, 60)]
    one = keyed(net, 1, keys)
    two = keyed(net, 2, keys, (one,))
    net.until(lambda: one.linked() and two.linked())
    net.run(79 - net.clock.seconds())
    assert one.linked()
    with capturedLogs() as events:
        net.run(10)
    assert not one.linked()
    assert any("this node has no key that is valid now" in formatEvent(event) for event in events)
