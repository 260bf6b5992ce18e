"""Scripts on a Raft store commit although clients of all members keep writing their keys."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.raft_stores._limits import RAFT_RESERVATION_MAX_SECONDS, RAFT_RESERVATION_TTL_SECONDS
from hypercache.resp.replies import OK, bulk
from tests.raft_stores.raft_log import RaftNode
from tests.raft_stores.test_group import Node, nodes

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import Reservation

__all__ = ["nodes"]
ADD = "return redis.call('INCRBY', 'n', 1000000)"


def log_of(node: Node) -> Any:
    return node.machine.stores.stores["s"].log


class Writers:
    """Two clients on each member, which INCR a key without a pause."""

    def __init__(self, nodes: Sequence[Node], key: bytes) -> None:
        self.count = 0
        self.running = 2 * len(nodes)
        self.stopping = False
        self._key = key
        for node in (*nodes, *nodes):
            self._send(node)

    def _send(self, node: Node) -> None:
        def done(replies: Sequence[bytes]) -> None:
            assert replies[0].startswith(b":")
            self.count += 1
            if self.stopping:
                self.running -= 1
            else:
                self._send(node)

        log_of(node).write(2, [[b"INCR", self._key]], done)


def slow_down(node: Node, seconds: float, monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Make each run of a script take some time. Return the list of their start times."""
    clock, server, runs = node.group.clock, node.client.server, []

    def answer(session: Any, work: Callable[[], bytes], done: Callable[[bytes], None]) -> None:
        runs.append(clock.seconds())
        clock.callLater(seconds, done, work())

    server.scripting.seconds = clock.seconds
    monkeypatch.setattr(server.scheduler, "answer", answer)
    return runs


@pytest.mark.parametrize("member", [1, 2], ids=["leader", "follower"])
@pytest.mark.parametrize("seconds", [0.0, 0.03])
def test_a_script_commits_while_all_members_increment_its_key(
    nodes: dict[int, Node], member: int, seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = nodes[member]
    runs, writers = slow_down(node, seconds, monkeypatch), Writers(list(nodes.values()), b"n")
    for _ in range(3):
        before = writers.count
        assert node.run("EVAL", ADD, 0).startswith(b":")
        assert writers.count > before
    assert len(runs) <= 3 * (2 if seconds else 4)
    writers.stopping = True
    node.group.until(lambda: not writers.running, 0.1)
    assert node.run("GET", "n") == bulk(b"%d" % (3_000_000 + writers.count))


def test_scripts_of_several_members_take_turns(nodes: dict[int, Node], monkeypatch: pytest.MonkeyPatch) -> None:
    runs = [slow_down(node, 0.03, monkeypatch) for node in nodes.values()]
    Writers(list(nodes.values()), b"n")
    for node in nodes.values():
        node.send("EVAL", ADD, 1, "n")
    assert sorted(int(node.replies()[1:]) // 1_000_000 for node in nodes.values()) == [1, 2, 3]
    assert max(map(len, runs)) == 2


def reserved(keys: list[bytes]) -> tuple[RaftNode, Reservation]:
    node = RaftNode()
    node.create()
    assert node.run("SELECT", "accounts") == OK
    log = node.store().log
    reservation = None if log is None else log.reserve()
    assert reservation is not None
    reservation.extend(keys, lambda: None)
    node.turn()
    return node, reservation


def is_delayed(node: RaftNode, *command: str) -> bool:
    node.client.raw(b" ".join(word.encode() for word in command) + b"\r\n")
    node.turn()
    return not node.client.raw(b"")


def run_for(node: RaftNode, seconds: float) -> None:
    for _ in range(round(seconds * 4)):
        node.clock.advance(0.25)
        node.turn()


@pytest.mark.parametrize(
    ("command", "waits"), [("SET n 1", True), ("MSET a 1 n 1", True), ("FLUSHDB", True), ("SET a 1", False), ("GET n", False)]
)
def test_only_writes_to_reserved_keys_wait_for_the_release(command: str, waits: bool) -> None:
    node, reservation = reserved([b"n"])
    assert is_delayed(node, *command.split()) is waits
    reservation.release()
    node.turn()
    assert node.client.raw(b"") == (OK if waits else b"")


def test_a_write_that_waits_for_a_reservation_is_admitted_by_the_time_of_its_arrival(monkeypatch: pytest.MonkeyPatch) -> None:
    node, reservation = reserved([b"n"])
    arrived_at, decided_at, propose = node.clock.seconds(), [], node.log.propose
    assert is_delayed(node, "SET", "n", "1")
    run_for(node, 1.0)
    monkeypatch.setattr(node.gateway, "_decide", decided_at.append)
    monkeypatch.setattr(node.log, "propose", lambda data, admit: admit() or propose(data))
    reservation.release()
    node.turn()
    assert node.client.raw(b"") == OK
    assert decided_at[-1] == arrived_at


def test_a_reservation_of_very_many_keys_covers_the_store_in_a_small_entry() -> None:
    node, _ = reserved([b"key:%d" % number for number in range(10_000)])
    assert is_delayed(node, "SET", "a", "1")
    assert len(node.log.entries[-1]) < 200


def test_a_reservation_is_renewed_up_to_its_limit() -> None:
    node, _ = reserved([b"n"])
    assert is_delayed(node, "SET", "n", "1")
    run_for(node, RAFT_RESERVATION_MAX_SECONDS - 1)
    assert node.client.raw(b"") == b""
    run_for(node, 1)
    assert node.client.raw(b"") == OK


def test_the_reservation_of_a_lost_member_expires(nodes: dict[int, Node]) -> None:
    group, turns = nodes[1].group, []
    log_of(nodes[3]).reserve().extend([b"n"], lambda: turns.append(group.clock.seconds()))
    group.until(lambda: turns)
    group.cut.add(3)
    assert nodes[2].run("INCR", "n") == b":1\r\n"
    assert group.clock.seconds() - turns[0] == pytest.approx(RAFT_RESERVATION_TTL_SECONDS, abs=0.1)
