"""Batches that the compiled core sends directly on a link: metrics, limits and failures."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache._tasks import NEXT_ITERATION_SECONDS
from hypercache.limits import FORWARD_MAX_BYTES, FORWARD_TIMEOUT_SECONDS, FORWARDS_MAX_COUNT
from hypercache.resp.replies import OK, bulk
from hypercache.wire import Extension
from hypercache.wire.extension import encode_extended
from hypercache.wire.messages import Command, CommandReply
from tests.net.peers.stubs import GONE, extend, linked, peer_factory
from tests.resp.exchange import request
from tests.routing.test_bundles import ServedNode

if TYPE_CHECKING:
    from collections.abc import Iterator


class Linked(ServedNode):
    """Event loop whose node has a link to node 2 that has already carried one batch."""

    def __init__(self) -> None:
        super().__init__(3)
        self.factory = peer_factory(clock=self.net.clock)
        self.forwarding = self.node.router.forwarding
        self.caller, self.key = self.call(), self.net.key_of(2, 0)
        self.relink()
        self.answer(*self.ask("GET", self.key), bulk(b"v"))
        assert self.caller.received() == bulk(b"v")

    def relink(self) -> None:
        self.link, self.wire = linked(self.factory)
        extend(self.link)
        self.link.member = self.link.asks_positions = True
        self.node.wires[2] = self.link  # type: ignore[assignment]

    def ask(self, *words: Any) -> list[int]:
        """Send a client command and return the request numbers of the resulting messages."""
        self.caller.send(request(*words))
        self.turn()
        events: list[Any] = self.wire.events()
        assert [each.message for each in events] == [Command(2, 0, "default", request(*words))] * len(events)
        return [each.extension.exchange for each in events]

    def answer(self, number: int, replies: bytes = OK) -> None:
        self.link.dataReceived(encode_extended(CommandReply(replies), Extension(number, True)))


@pytest.fixture
def cluster() -> Iterator[Linked]:
    fixture = Linked()
    yield fixture
    fixture.close()


def test_batch_bypasses_python_and_is_fully_counted(cluster: Linked, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster.forwarding, "usable_link", None)
    (number,) = cluster.ask("SET", cluster.key, 1)
    forwarding, meter = cluster.forwarding, cluster.factory.metrics.meter(Command.TYPE)
    assert (forwarding.waiting, forwarding.waiting_bytes) == (1, len(request("SET", cluster.key, 1)))
    cluster.answer(number)
    assert cluster.caller.received() == OK
    assert (forwarding.waiting, forwarding.waiting_bytes, forwarding.sent, forwarding.answered) == (0, 0, 2, 2)
    assert (meter.sent, meter.round_trips.count) == (2, 2)


@pytest.mark.medium
@pytest.mark.parametrize("is_lost", [True, False], ids=["lost", "late"])
def test_unanswered_write_returns_unknown(cluster: Linked, is_lost: bool) -> None:
    cluster.net.clock.pump([1.0] * round(FORWARD_TIMEOUT_SECONDS + 1))
    cluster.ask("SET", cluster.key, 1)
    if is_lost:
        # The write waits for a failover, which does not come.
        cluster.link.connectionLost(GONE)
        assert cluster.caller.received() == b""
    cluster.net.clock.pump([1.0] * round(FORWARD_TIMEOUT_SECONDS + 1))
    assert cluster.caller.received().startswith(b"-UNKNOWN node 2")
    assert (cluster.forwarding.waiting, cluster.forwarding.waiting_bytes) == (0, 0)


@pytest.mark.parametrize("ending", ["retired", "no member"])
def test_next_batch_uses_the_replacement_link(cluster: Linked, ending: str) -> None:
    if ending == "retired":
        cluster.link.retire("replaced")
    else:
        cluster.link.member = False
    cluster.relink()
    assert len(cluster.ask("SET", cluster.key, 1)) == 1


@pytest.mark.parametrize(("name", "most"), [("waiting", FORWARDS_MAX_COUNT), ("waiting_bytes", FORWARD_MAX_BYTES)])
def test_pending_forwards_are_limited(cluster: Linked, name: str, most: int) -> None:
    setattr(cluster.forwarding, name, most)
    assert cluster.ask("SET", cluster.key, 1) == []
    cluster.net.clock.pump([0.5] * round(2 * FORWARD_TIMEOUT_SECONDS - 1))
    assert (cluster.wire.events(), cluster.caller.received()) == ([], b"")
    cluster.net.clock.pump([0.5] * 4)
    assert cluster.caller.received().startswith(b"-BUSY")


@pytest.mark.parametrize("cause", ["returned", "no room"])
def test_bundles_of_a_bulk_load_are_split_in_slices(cluster: Linked, cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.forwarding.waiting = FORWARDS_MAX_COUNT if cause == "no room" else 0
    sent: list[Any] = []
    monkeypatch.setattr(cluster.forwarding, "send", lambda *arguments: sent.append(arguments))
    for caller in [cluster.call() for _ in range(20)]:
        caller.send(request("SET", cluster.key, 1))
    cluster.turn(0)
    events: list[Any] = cluster.wire.events()
    for each in events:
        cluster.answer(each.extension.exchange, b"-NOTYET\r\n")
    cluster.net.clock.pump([0, NEXT_ITERATION_SECONDS])
    assert 0 < len(sent) < 20
    cluster.net.clock.pump([0.001] * 5)
    assert len(sent) == 20


def test_python_handles_forwarding_to_a_failing_node(cluster: Linked, monkeypatch: pytest.MonkeyPatch) -> None:
    received: list[Any] = []
    cluster.forwarding.failing_nodes[2] = None  # type: ignore[index]
    monkeypatch.setattr(cluster.forwarding, "usable_link", lambda node: received.append(node) or cluster.link)
    monkeypatch.setattr(cluster.forwarding, "delivered", lambda node, *_: received.append(node))
    cluster.answer(*cluster.ask("GET", cluster.key))
    assert received == [2, 2]
