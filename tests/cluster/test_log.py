"""Log output during membership changes."""

import gc
from typing import TYPE_CHECKING, Any
from unittest.mock import AsyncMock, Mock

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError as RefusedError
from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs, formatEvent

from hypercache.errors import PassingError, PeerAbsentError
from hypercache.net.dialer import DUPLICATE_LINK, Reconnector
from tests.cluster.network import Endpoint

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node


def linked(*nodes: Node) -> bool:
    return all(len(node.linked()) == len(nodes) - 1 for node in nodes)


@pytest.mark.medium
@pytest.mark.parametrize("count", [2, 3, 5])
def test_concurrent_joins_log_no_errors_and_show_names_with_ids(net: Network, count: int) -> None:
    addresses = [f"10.0.0.{number}:7379" for number in range(1, count + 1)]
    with capturedLogs() as events:
        one = net.node(1)
        # Each join list includes the node's own address, because a deployment shares one list.
        nodes = [one, *(net.node(number, join=tuple(addresses[:number])) for number in range(2, count + 1))]
        net.until(lambda: linked(*nodes) and len(one.cluster_state.members) == count)
        net.run(10)
    logged = [(event["log_level"], formatEvent(event)) for event in events]
    assert [line for level, line in logged if level >= LogLevel.warn] == []
    of_nodes = [line for _, line in logged if any(str(node.identity.node_id) in line for node in nodes)]
    assert of_nodes
    assert [line for line in of_nodes if not any(f"n{node.number} ({node.identity.node_id})" in line for node in nodes)] == []


@pytest.mark.medium
def test_dead_member_does_not_cause_repeated_log_lines(net: Network) -> None:
    one = net.node(1)
    two = net.node(2, join=(one,))
    net.until(lambda: linked(one, two))
    two.kill()
    net.run(10)
    gc.collect()  # links left open by other tests log when they are collected
    with capturedLogs() as events:
        net.run(600)
    assert [formatEvent(event) for event in events] == []


def test_unreachable_join_address_is_logged(net: Network) -> None:
    with capturedLogs() as events:
        net.node(1, join=("10.0.0.9:7379",))
        net.run(1)
        first = [formatEvent(event) for event in events if event["log_level"] >= LogLevel.error]
        # The join target starts, but has no cluster itself.
        net.node(9, join=("10.0.0.1:7379",))
        net.run(60)
    assert len(first) == 1
    assert first[0].startswith("cannot connect to 10.0.0.9:7379: ")
    assert any("10.0.0.9:7379: it has not joined a cluster yet" in formatEvent(event) for event in events)


@pytest.mark.medium
def test_member_logs_no_join_option_hint_when_a_join_address_is_not_ready(net: Network, log_lines: list[str]) -> None:
    one = net.node(1)
    two = net.node(2, join=(one, "10.0.0.9:7379"))
    net.until(lambda: linked(one, two))
    net.node(9, join=("10.0.0.8:7379",))
    net.run(60)
    lines = [line for line in log_lines if line.startswith("cannot connect to 10.0.0.9:7379: it ")]
    assert ["--join" in line for line in lines] == [False]


@pytest.mark.medium
@pytest.mark.parametrize("survivor", [0, 1], ids=["leader", "follower"])
def test_leader_changes_and_a_lost_majority_are_logged_once_and_shown(net: Network, log_lines: list[str], survivor: int) -> None:
    one = net.node(1)
    nodes = [one, *(net.node(number, join=(one,)) for number in (2, 3))]
    net.until(lambda: all(len(node.cluster_state.voters) == 3 for node in nodes))
    assert [line.split(" (")[0] for line in log_lines if line.startswith("leader ")] == ["leader changed: n1"] * 3
    alone = nodes[survivor]
    others = [node for node in nodes if node is not alone]

    log_lines.clear()
    for node in others:
        net.cut(alone, node)
    net.run(15)
    (lost,) = (line for line in log_lines if line.startswith("majority lost"))
    assert "serves no data" in lost
    assert all(f"n{node.number} (" in lost for node in others)
    assert any(line.startswith("leader lost: n1") for line in log_lines)
    status = alone.control.status()
    assert not status["majority"]
    assert sorted((each["state"], each["committed_state"]) for each in status["members"]) == [("unknown", "up")] * 2 + [
        ("up", "up")
    ]

    log_lines.clear()
    net.heal()
    net.until(lambda: "majority restored" in log_lines, 30)
    assert any(line.startswith("leader changed") for line in log_lines)


@pytest.mark.parametrize("error", [PassingError(DUPLICATE_LINK), PeerAbsentError("the connection was closed during the handshake")])
def test_duplicate_link_is_not_an_error(error: Exception) -> None:
    clock = Clock()
    dialer = Mock(reactor=clock, open=AsyncMock(side_effect=error), wait_seconds=lambda failures: 1.0)
    reconnector = Reconnector("10.0.0.2:7379", 2, dialer, AsyncMock(), lambda: True)
    with capturedLogs() as events:
        reconnector.start()
        clock.pump([1.0] * 60)
        reconnector.stop()
    assert [event["log_level"] for event in events] == [LogLevel.warn]


@pytest.mark.medium
@pytest.mark.parametrize("outcome", ["refused", "second link"])
def test_dial_that_ends_after_the_peer_has_linked_is_not_an_error(
    net: Network, monkeypatch: pytest.MonkeyPatch, outcome: str
) -> None:
    one = net.node(1)
    nodes = [one, net.node(2, join=(one,))]
    net.until(lambda: all(len(node.cluster_state.voters) == 2 for node in nodes))
    # Of two links, the one that the smaller id has dialled wins.
    winner, loser = sorted(nodes, key=lambda node: node.identity.node_id)
    net.cut(*nodes)
    net.reset(*nodes)
    net.run(30)
    connect, dials = Endpoint.connect, {}

    def hold(endpoint: Any, factory: Any) -> Deferred[Any]:
        dials[endpoint._own] = dial = Deferred[Any]()
        return dial.addCallback(lambda _: connect(endpoint, factory))

    monkeypatch.setattr(Endpoint, "connect", hold)
    net.heal()
    net.until(lambda: len(dials) == 2 and not any(dial.called for dial in dials.values()), 60)
    with capturedLogs() as events:
        dials[winner.address].callback(None)
        if outcome == "refused":
            net.until(loser.linked)
            dials[loser.address].errback(RefusedError())
        else:
            dials[loser.address].callback(None)
        net.run(1)
    assert linked(*nodes)
    assert [formatEvent(event) for event in events if event["log_level"] >= LogLevel.error] == []
