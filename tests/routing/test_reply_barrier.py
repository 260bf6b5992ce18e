"""Compiled core with reply barriers and Raft logs: commands of all connections are submitted after each poll batch."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.raft_stores.stores import dropped_log
from hypercache.resp.execution._limits import REPLIES_PER_READ_MAX_BYTES
from hypercache.resp.replies import OK, bulk, error, integer
from hypercache.slots import slot_of
from tests.resp.exchange import request
from tests.routing.test_bundles import ServedNode

if TYPE_CHECKING:
    from collections.abc import Iterator


class Guard:
    """Reply barrier stub that optionally holds replies and records the store size at each call."""

    def __init__(self, store: Any) -> None:
        self.store, store.guard = store, self
        self.holds = True
        self.asked: list[tuple[list[list[bytes]], int]] = []
        self.held: list[Any] = []

    def hold(self, entries: Any, requests: Any, done: Any) -> bool:
        self.asked.append((requests, len(self.store)))
        if self.holds:
            self.held.append(done)
        return self.holds


class Log:
    """Log stub that records writes and reads; the test completes them."""

    def __init__(self, store: Any) -> None:
        store.log = self
        self.writes: list[tuple[list[list[bytes]], Any]] = []
        self.runs: list[int] = []
        self.reads: list[Any] = []

    def refuses(self, entry: Any, request: list[bytes]) -> str | None:
        return "ERR refused" if entry.name == "append" else None

    def write(self, resp: int, requests: list[list[bytes]], done: Any, runs: int = 1) -> None:
        self.writes.append((requests, done))
        self.runs.append(runs)

    def read(self, done: Any) -> None:
        self.reads.append(done)


@pytest.fixture(params=[1, 3], ids=["alone", "one of three"])
def served(request: pytest.FixtureRequest) -> Iterator[ServedNode]:
    fixture = ServedNode(request.param)
    yield fixture
    fixture.close()


@pytest.fixture
def three() -> Iterator[ServedNode]:
    fixture = ServedNode(3)
    yield fixture
    fixture.close()


def test_barrier_is_called_after_the_poll_batch_and_releases_each_client_separately(served: ServedNode) -> None:
    guard = Guard(served.node.store)
    callers = [served.call() for _ in range(3)]
    keys = [served.net.key_of(1, place) for place in range(3)]
    for caller, key in zip(callers, keys, strict=True):
        caller.send(request("SET", key, 1) + request("INCR", key))
    served.turn()
    assert sorted(guard.asked) == sorted(([[b"SET", key, b"1"], [b"INCR", key]], 3) for key in keys)
    assert [caller.received() for caller in callers] == [b""] * 3
    order = [keys.index(requests[0][1]) for requests, _ in guard.asked]
    guard.held[0](None)
    guard.held[1]("UNKNOWN so")
    assert [callers[place].received() for place in order] == [OK + integer(2), error("UNKNOWN so") * 2, b""]
    assert served.node.server.table.commands["incr"].failures == 1
    assert not any(caller.handed_back for caller in callers)


def test_replies_not_held_by_the_barrier_keep_their_order(served: ServedNode) -> None:
    Guard(served.node.store).holds = False
    key = served.net.key_of(1, 0)
    sent = request("ECHO", "first") + request("INCR", key) * 300 + request("ECHO", "then") + request("INCR", key) * 300
    expected = bulk(b"first") + b"".join(map(integer, range(1, 301))) + bulk(b"then") + b"".join(map(integer, range(301, 601)))
    assert served.node.client().raw(sent) == expected


def test_barrier_error_affects_only_local_commands(three: ServedNode) -> None:
    guard, caller = Guard(three.node.store), three.call()
    caller.send(b"".join(request("SET", three.net.key_of(node, 0), 1) for node in (2, 1, 3)))
    three.turn()
    assert caller.received() == b""
    guard.held.pop()("UNKNOWN so")
    assert caller.received() == OK + error("UNKNOWN so") + OK


@pytest.mark.parametrize("command", ["INCR", "GET"])
def test_slot_lost_during_the_poll_batch_is_not_acknowledged(
    three: ServedNode, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    Guard(three.node.store).holds = False
    own, caller, forwarding = three.net.key_of(1, 0), three.call(), three.node.router.forwarding
    usable_link = forwarding.usable_link

    def given_up(node: int) -> Any:
        three.node.router.owned(three.node.store)[slot_of(own)] = 0
        return usable_link(node)

    monkeypatch.setattr(forwarding, "usable_link", given_up)
    caller.send(request(command, own) + request(command, three.net.key_of(2, 0)))
    three.turn()
    assert (caller.received()[:8], caller.session.closing) == (b"-UNKNOWN" if command == "INCR" else b"", False)
    if command == "GET":
        monkeypatch.undo()
        three.net.change(gone={1}, version=2)
        three.net.nodes[three.node.ring.view.primaries[slot_of(own)]].store.put(own, b"new")
        three.turn(0.05)
        assert caller.received() == bulk(b"new") + b"$-1\r\n"


def test_barrier_exception_leaves_no_client_without_a_reply(served: ServedNode) -> None:
    Guard(served.node.store).hold = None
    callers = [served.call(), served.call()]
    for caller in callers:
        caller.send(request("INCR", served.net.key_of(1, 0)))
    served.turn()
    assert [caller.received()[:19] for caller in callers] == [b"-ERR internal error"] * 2
    assert len(served.node.failures) == 2


@pytest.mark.parametrize("in_transaction", [False, True])
def test_barrier_sees_a_command_before_a_script_of_the_same_poll_batch_starts(served: ServedNode, in_transaction: bool) -> None:
    served.node.server.scheduler.clock = served.net.clock
    guard, key = Guard(served.node.keyspace.by_index(1)), served.net.key_of(1, 0)
    first, second = served.call(), served.call()
    first.send(request("SELECT", 1))
    served.turn()
    seen: list[int] = []
    guard.hold = lambda *_: seen.append(len(served.node.store))
    script = request("EVAL", "return redis.call('set', KEYS[1], 1)", 1, key)
    first.send(request("GET", key))
    second.send(request("MULTI") + script + request("EXEC") if in_transaction else script)
    served.turn()
    assert (seen, len(served.node.store), first.received()) == ([0], 1, OK + b"$-1\r\n")


def test_large_strings_keep_their_position_and_are_not_copied(three: ServedNode) -> None:
    Guard(three.node.store).holds = False
    own, other, value = three.net.key_of(1, 0), three.net.key_of(2, 0), bytes(300_000)
    three.node.store.put(own, value)
    caller = three.call()
    pieces = caller.engine.feed(request("STRLEN", own) + request("GET", own) * 2, three.net.now_ms())
    assert b"".join(pieces) == integer(len(value)) + bulk(value) * 2
    assert sum(piece is value for piece in pieces) == 2
    sent = request("GET", own) + request("INCR", other) + request("GETRANGE", own, 0, -1) + request("INCR", other)
    assert three.node.client().raw(sent) == bulk(value) + integer(1) + bulk(value) + integer(2)


def test_all_writes_of_a_read_go_to_the_log_together_and_none_runs_locally(served: ServedNode) -> None:
    log, caller = Log(served.node.store), served.call()
    caller.send(b"".join(request("INCR", number) for number in range(300)))
    served.turn()
    ((requests, done),) = log.writes
    assert requests == [[b"INCR", b"%d" % number] for number in range(300)]
    assert (caller.received(), len(served.node.store)) == (b"", 0)
    done([error("ERR so"), *[integer(1)] * 299])
    assert caller.received() == error("ERR so") + integer(1) * 299
    assert (served.node.server.table.commands["incr"].failures, caller.handed_back) == (1, 0)


@pytest.mark.parametrize("outcome", ["replies", "error"])
def test_writes_of_a_poll_batch_are_submitted_together_and_each_client_gets_its_replies(served: ServedNode, outcome: str) -> None:
    log, callers = Log(served.node.store), [served.call() for _ in range(3)]
    for count, caller in enumerate(callers, 1):
        caller.send(request("INCR", count) * count)
    served.turn()
    ((requests, done),) = log.writes
    assert log.runs == [3]
    done([bulk(key) for _, key in requests] if outcome == "replies" else "UNKNOWN so")
    expected = [(bulk(b"%d" % count) if outcome == "replies" else error("UNKNOWN so")) * count for count in (1, 2, 3)]
    assert [caller.received() for caller in callers] == expected


@pytest.mark.parametrize("difference", ["store", "protocol", "size"])
def test_writes_are_split_by_store_protocol_and_size(served: ServedNode, difference: str) -> None:
    logs, callers = [Log(served.node.keyspace.by_index(index)) for index in (0, 1)], [served.call() for _ in range(3)]
    if difference != "size":
        callers[1].send(request("SELECT", 1) if difference == "store" else request("HELLO", 3))
        served.turn()
    for caller in callers:
        caller.send(request("SET", "a", bytes(25_000 if difference == "size" else 1)))
    served.turn()
    assert sum(logs[0].runs + logs[1].runs) == 3 > max(logs[0].runs)
    assert logs[1].runs == ([1] if difference == "store" else [])


def test_client_resumed_during_submission_is_also_submitted(served: ServedNode) -> None:
    log, first, second = Log(served.node.store), served.call(), served.call()
    for key in ("a", "behind a"):
        first.send(request("SET", key, 1))
        served.turn()
    write, (_, refuse) = log.write, log.writes.pop()

    def overloaded(*given: Any) -> None:
        log.write = write  # type: ignore[method-assign]
        refuse("BUSY so")
        write(*given)

    log.write = overloaded  # type: ignore[method-assign, assignment]
    second.send(request("SET", "b", 1))
    served.turn()
    assert [requests[0][1] for requests, _ in log.writes] == [b"b", b"behind a"]


def test_log_admission_is_checked_again_in_each_poll_batch(served: ServedNode) -> None:
    log, first, second = Log(served.node.store), served.call(), served.call()
    first.send(request("SET", "a", 1))
    served.turn()
    log.refuses = lambda *_: "ERR no more"  # type: ignore[method-assign]
    second.send(request("SET", "b", 1))
    served.turn()
    assert (len(log.writes), second.received()) == (1, error("ERR no more"))


def test_log_refusal_keeps_its_position(served: ServedNode) -> None:
    log, caller = Log(served.node.store), served.call()
    caller.send(request("SET", "a", 1) + request("APPEND", "a", 1) + request("SET", "b", 1))
    for key in (b"a", b"b"):
        served.turn()
        requests, done = log.writes.pop()
        assert requests == [[b"SET", key, b"1"]]
        done([OK])
    assert caller.received() == OK + error("ERR refused") + OK


def test_read_sees_entries_applied_before_its_read_barrier(served: ServedNode) -> None:
    log, caller = Log(served.node.store), served.call()
    caller.send(request("GET", "a") + request("LLEN", "a"))
    served.turn()
    served.node.store.put(b"a", b"later")
    log.reads.pop()(None)
    assert caller.received().startswith(bulk(b"later") + b"-WRONGTYPE")
    caller.send(request("GET", "a"))
    served.turn()
    log.reads.pop()("CLUSTERDOWN so")
    assert (caller.received(), caller.handed_back) == (error("CLUSTERDOWN so"), 0)


def test_a_store_that_was_dropped_while_a_read_waited_is_not_read(served: ServedNode) -> None:
    log, caller = Log(served.node.store), served.call()
    served.node.store.put(b"a", b"gone")
    caller.send(request("GET", "a"))
    served.turn()
    served.node.store.log = dropped_log("default")
    log.reads.pop()(None)
    assert caller.received().startswith(b"-ERR no such store")


@pytest.mark.medium
def test_large_read_replies_are_sent_before_more_are_built(served: ServedNode) -> None:
    log, client = Log(served.node.store), served.node.client()
    value = bytes(REPLIES_PER_READ_MAX_BYTES // 2)
    served.node.store.put(b"a", value)
    client.send(request("GET", "a") * 4)
    log.reads.pop()(None)
    assert client.replies() == bulk(value) * 2
    log.reads.pop()(None)
    assert client.replies() == bulk(value) * 2
