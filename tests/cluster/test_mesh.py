"""Membership and the full mesh of links."""

from itertools import permutations
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import pytest
import xxhash
from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater

from hypercache.limits import HEARTBEAT_INTERVAL_SECONDS, LINK_SILENCE_SECONDS, VNODES_COUNT
from hypercache.net.dialer import Reconnector
from hypercache.net.peers.shutdown import GracefulShutdown
from hypercache.wire import ErrorCode, Status
from hypercache.wire.messages import HashRingUpdate, Heartbeat, Hello, NodeJoinRequest, NodeJoinResponse, RingNode
from tests.cluster.network import STEP_SECONDS, Endpoint, Network, RawPeer, connect_raw

if TYPE_CHECKING:
    from tests.cluster.nodes import Replica


def is_mesh(*nodes: Replica) -> bool:
    ids = {node.identity.node_id for node in nodes}
    return all(node.linked() == ids - {node.identity.node_id} for node in nodes)


def links_open(net: Network) -> int:
    return sum(transport.open for transport in net.transports) // 2


def test_three_nodes_become_a_full_mesh_by_connector_one_of_them(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    three = net.replica(3, join=(one,))
    net.until(lambda: is_mesh(one, two, three))
    net.run(1)
    assert links_open(net) == 3
    three.store().put(b"k", b"v")
    two.store().put(b"l", b"v")
    net.run(0.1)
    for node in (one, two, three):
        assert node.contents().keys() == {b"k", b"l"}
    three.kill()
    two.store().flush()
    net.run(0.1)
    assert one.contents() == {}


@pytest.mark.medium
def test_seven_concurrent_joins_give_a_full_mesh_with_one_link_per_pair(net: Network) -> None:
    first = net.replica(1)
    nodes = [first, *(net.replica(number, join=(first,)) for number in range(2, 8))]
    net.until(lambda: is_mesh(*nodes), 20)
    net.run(2)
    assert is_mesh(*nodes)
    assert links_open(net) == 21


def test_simultaneous_dials_leave_one_link(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    for _ in range(10):
        net.reset(one, two)
        net.until(lambda: is_mesh(one, two))
        net.run(1)
        assert is_mesh(one, two)
        assert links_open(net) == 1
    smaller, larger = sorted((one, two), key=lambda node: node.identity.node_id)
    # Both use the same link, regardless of which node dialled.
    assert smaller.membership.links()[0].dialled != larger.membership.links()[0].dialled


@pytest.mark.parametrize("first", [0, 1])
def test_both_ends_keep_the_link_dialled_by_the_smaller_id(net: Network, first: int) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    nodes = (one, two) if first else (two, one)
    for node, other in (nodes, nodes[::-1]):
        Reconnector(other.address, 0, node.dialer, node.membership._connector._introduce).start()
    net.reset(one, two)
    net.until(lambda: is_mesh(one, two))
    net.run(1)
    smaller, larger = sorted((one, two), key=lambda node: node.identity.node_id)
    assert smaller.membership.links()[0].dialled
    assert not larger.membership.links()[0].dialled


@pytest.mark.parametrize("lead_steps", range(-5, 6))
def test_simultaneous_dials_lose_no_request_and_need_no_third_dial(net: Network, monkeypatch: Any, lead_steps: int) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    starts: dict[str, float] = {}
    connect = Endpoint.connect

    def connect_at_start(endpoint: Endpoint, factory: Any) -> Any:
        return deferLater(net.clock, max(starts[endpoint._own] - net.clock.seconds(), 0), connect, endpoint, factory)

    monkeypatch.setattr(Endpoint, "connect", connect_at_start)
    # The connectors check their dials at every tenth step, so each round has another phase.
    for _ in range(10):
        start, dials = net.clock.seconds() + 0.3 + STEP_SECONDS / 2, len(net.dials)
        starts.update({one.address: start, two.address: start + lead_steps * STEP_SECONDS})
        net.reset(one, two)
        responses: list[Any] = []
        failures: list[Any] = []
        for _ in range(61):
            net.run(STEP_SECONDS)
            for node in (one, two):
                for link in node.membership.links():
                    if link.usable:
                        link.request(Heartbeat(node.identity.node_id, 0, 0)).addCallbacks(responses.append, failures.append)
        net.run(0.1)
        assert responses
        # A request that is refused with this code has not run, so its sender can repeat it.
        assert [each for each in failures if getattr(each.value, "code", None) != ErrorCode.SHUTTING_DOWN] == []
        assert len(net.dials) - dials <= 2
        assert is_mesh(one, two)
        assert links_open(net) == 1


def test_a_replaced_link_that_is_still_closing_does_not_delay_the_next_one(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    (first,) = two.membership.links()
    assert first.dialled
    net.run(0.1 - net.clock.seconds() % 0.1)
    # It waits for a slow request. Its replacement comes and goes between two of the connector's checks, at every 0.1 s.
    with patch.object(GracefulShutdown, "check"):
        with patch.object(one.membership, "admit", lambda link, *_: link.lose("cancelled")):
            dial = one.membership._connector.link_through(None, one.membership.member(two.identity.node_id))
            ensureDeferred(dial).addErrback(lambda _: None)
            net.until(lambda: first.shutdown.is_received and not two.linked())
        net.until(lambda: [link.usable for link in (*one.membership.links(), *two.membership.links())] == [True, True], 0.5)


def test_own_address_and_aliases_of_linked_nodes_are_not_redialled(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one, "10.0.0.2:7379", "10.0.5.5:7379"))
    net.listeners["10.0.5.5:7379"] = net.listeners[one.address]
    net.until(lambda: is_mesh(one, two))
    net.run(3)
    dials = len(net.dials)
    net.run(20)
    assert len(net.dials) == dials
    assert is_mesh(one, two)


def test_only_one_alias_of_a_node_is_dialled_at_a_time(net: Network) -> None:
    one = net.replica(1)
    aliases = [f"10.0.5.{number}:7379" for number in range(5)]
    for alias in aliases:
        net.listeners[alias] = net.listeners[one.address]
    two = net.replica(2, join=(one, *aliases))
    net.until(lambda: is_mesh(one, two))
    net.run(3)
    dials = len(net.dials)
    for node in (one, two):
        node.membership.links()[0].transport.end(ConnectionError())
    net.until(lambda: is_mesh(one, two))
    net.run(3)
    assert [dial for dial in net.dials[dials:] if dial[0] == two.address][1:] == []


def test_join_address_is_retried_forever_with_jittered_backoff(net: Network) -> None:
    net.replica(1, join=("10.0.8.8:7379",))
    net.run(60)
    dials = len(net.dials)
    assert 10 < dials < 40
    net.run(60)
    assert 60 / 5 <= len(net.dials) - dials <= 60 / 2.5 + 2


def test_only_a_node_without_join_addresses_founds_a_cluster(net: Network) -> None:
    one = net.replica(1, join=("10.0.0.2:7379",))
    two = net.replica(2, join=("10.0.0.1:7379",))
    net.run(10)
    assert one.identity.cluster_id == two.identity.cluster_id == 0
    assert not one.linked()
    founder = net.replica(3)
    late = net.replica(4, join=(founder,))
    net.until(lambda: late.identity.cluster_id == founder.identity.cluster_id != 0)


def test_cluster_member_does_not_join_another_cluster(net: Network) -> None:
    one, other = net.replica(1), net.replica(2)
    other.kill()
    two = net.replica(2, join=(one,))
    net.run(10)
    assert not one.linked()
    assert not two.linked()
    assert two.identity.cluster_id != one.identity.cluster_id
    assert len(one.membership.members) == 0


def test_a_full_cluster_refuses_with_its_code(net: Network) -> None:
    one = net.replica(1, max_nodes=2)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    three = net.replica(3, join=(one,))
    net.run(3)
    assert not three.linked()
    raw = connect_raw(net, one)
    raw.send(NodeJoinRequest(9, 7379, 1, 0, "10.9.9.9"))
    net.run(0.1)
    assert raw.of(NodeJoinResponse) == [NodeJoinResponse(Status.ERROR, ErrorCode.CLUSTER_FULL, 0)]
    # A returning member does not count as a new one.
    two.kill()
    again = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, again))


def test_dead_member_is_kept_and_relinked_even_without_join_addresses(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    two.kill()
    net.run(60)
    assert [member.node_id for member in one.membership.members] == [two.identity.node_id]
    back = net.replica(2)
    net.until(lambda: is_mesh(one, back))


def test_the_ring_has_every_member_with_its_hash_and_address(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    nodes = {node.identity.node_id: node.address for node in (one, two)}
    expected = tuple(
        RingNode(node_id, xxhash.xxh64_intdigest(node_id.to_bytes(8, "big"), 0), VNODES_COUNT, address)
        for node_id, address in sorted(nodes.items())
    )
    assert one.membership.ring().nodes == expected == two.membership.ring().nodes


def test_ring_update_from_a_non_member_is_ignored(net: Network) -> None:
    one = net.replica(1)
    raw = connect_raw(net, one)
    raw.send(HashRingUpdate(9, (RingNode(77, 1, 128, "10.0.0.77:7379"),)))
    net.run(0.5)
    assert one.membership.members == []


def test_heartbeats_carry_the_load_every_half_second_and_are_answered(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    sent, answered = one.metrics.meter(0x32).sent, one.metrics.meter(0x33).received
    net.run(10)
    assert 19 <= one.metrics.meter(0x32).sent - sent <= 21
    assert 19 <= one.metrics.meter(0x33).received - answered <= 21


def test_new_link_replaces_a_silent_one(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    smaller, larger = sorted((one, two), key=lambda node: node.identity.node_id)
    # The larger id lost the link and the smaller has not noticed. The tie-break alone would reject the new link.
    old = smaller.membership.links()[0]
    if not old.dialled:
        old.dialled = True
    larger.membership.links()[0].transport.end(ConnectionError())
    net.run(1)
    assert old.connected_now
    net.until(lambda: smaller.membership.links() and smaller.membership.links()[0] is not old, 4)
    net.until(lambda: is_mesh(one, two))
    assert not old.connected_now


@pytest.mark.medium
def test_message_with_another_node_id_is_refused_and_closes_the_link(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    link = two.membership.links()[0]
    errors: list[Any] = []
    link.request(Heartbeat(4711, 0, 0)).addErrback(lambda failure: errors.append(failure.value))
    net.run(0.1)
    assert [error.code for error in errors] == [ErrorCode.NOT_AUTHORIZED]
    assert not link.connected_now
    net.until(lambda: is_mesh(one, two))


@pytest.mark.parametrize("order", list(permutations((1, 2, 3))))
def test_three_nodes_relink_and_replicate_in_any_restart_order(net: Network, order: tuple[int, ...]) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    three = net.replica(3, join=(one,))
    nodes = {1: one, 2: two, 3: three}
    net.until(lambda: is_mesh(*nodes.values()))
    for number in order:
        nodes[number].kill()
        net.run(0.3)
        nodes[number] = net.replica(number, join=() if number == 1 else (one,))
        net.until(lambda: is_mesh(*nodes.values()), 20)
        net.run(0.1)
    nodes[1].store().put(b"k", b"v")
    net.run(0.1)
    for node in nodes.values():
        assert node.contents() == {b"k": (b"v", 0)}


def silent(peer: RawPeer, message: Any) -> None:
    """Answer nothing."""


@pytest.mark.medium
def test_late_hello_response_does_not_downgrade_to_a_base_peer(net: Network) -> None:
    one = net.replica(1)
    genuine = net.listeners[one.address]
    net.listeners[one.address] = lambda transport: RawPeer(transport, silent)
    two = net.replica(2, join=(one,))
    net.run(3.5)
    net.listeners[one.address] = genuine
    net.until(lambda: is_mesh(one, two), 20)
    assert all(link.extended for link in one.membership.links() + two.membership.links())


def test_a_second_hello_on_a_link_closes_it(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    dialler = one if one.membership.links()[0].dialled else two
    link = dialler.membership.links()[0]
    link.send(dialler.membership.hello(Hello, ""))
    net.run(0.05)
    assert not link.connected_now
    net.until(lambda: is_mesh(one, two))


def test_local_pause_does_not_time_out_links(net: Network) -> None:
    one = net.replica(1)
    two = net.replica(2, join=(one,))
    net.until(lambda: is_mesh(one, two))
    link = one.membership.link_to(two.identity.node_id)
    # As after a long GC pause: the clock has advanced, and the received data has not been read yet.
    net.clock.advance(2 * LINK_SILENCE_SECONDS)
    net.run(1)
    assert one.membership.link_to(two.identity.node_id) is link
    # A silent peer is still disconnected.
    net.cut(one, two)
    net.run(LINK_SILENCE_SECONDS + 2 * HEARTBEAT_INTERVAL_SECONDS)
    assert not one.linked()
