"""Libraries that a client asks every node for, though each change is one for all of them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from hypercache.cluster_state.entries import split_entry
from hypercache.cluster_state.machine import ControlMachine
from hypercache.limits import ASKED_OF_ALL_SECONDS
from hypercache.raft_stores.libraries import ClusterLibraries
from hypercache.resp.replies import OK
from hypercache.scripting.libraries import Library, LibraryFunction
from tests.cluster_state.plane import founded

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hypercache.cluster_state.state import ControlState

MINE = Library("mine", b"text", (LibraryFunction("f"),))
EXISTS = b"-ERR Library 'mine' already exists\r\n"
UNKNOWN = b"-ERR Library not found\r\n"


class Cluster:
    """Three nodes that agree at once."""

    def __init__(self) -> None:
        self.control = ControlMachine(founded().state)
        self.control.changed = self._changed
        self.clock = Clock()
        self.nodes = [ClusterLibraries(self, self, self.clock) for _ in range(3)]  # type: ignore[arg-type]

    def propose(self, data: bytes) -> Deferred[bytes]:
        return succeed(self.control.apply(1, 0, split_entry(data)[3]))

    def ask(self, node: int, *, of_all: bool = True, **changes: Any) -> bytes:
        replies: list[bytes] = []
        self.nodes[node].change(replies.append, of_all=of_all, **changes)
        self.clock.advance(0)
        return replies[0]

    def _changed(self, before: ControlState, behind: ControlState) -> None:
        for node in self.nodes:
            node.changed(before, behind)


def test_what_every_node_is_asked_for_is_well_at_all_of_them_and_once() -> None:
    cluster = Cluster()
    for _ in range(2):
        assert [cluster.ask(node, add=[MINE]) for node in (1, 0, 2)] == [OK] * 3
        assert [cluster.ask(node, add=[MINE]) for node in (0, 1, 2)] == [EXISTS] * 3
        assert [cluster.ask(node, drop=["mine"]) for node in (2, 1, 0)] == [OK] * 3
        assert [cluster.ask(node, drop=["mine"]) for node in (0, 1, 2)] == [UNKNOWN] * 3


def test_whoever_asks_one_node_alone_is_refused_a_second_time() -> None:
    cluster = Cluster()
    assert cluster.ask(0, add=[MINE], of_all=False) == OK
    assert cluster.ask(1, add=[MINE], of_all=False) == EXISTS


def test_another_library_of_the_name_is_refused() -> None:
    cluster = Cluster()
    assert cluster.ask(0, add=[MINE]) == OK
    assert cluster.ask(1, add=[Library("mine", b"other", MINE.functions)]) == EXISTS


def test_what_was_done_long_ago_is_no_part_of_it() -> None:
    cluster = Cluster()
    assert cluster.ask(0, add=[MINE]) == OK
    cluster.clock.advance(ASKED_OF_ALL_SECONDS)
    assert cluster.ask(1, add=[MINE]) == EXISTS


def test_behind_a_flush_there_is_nothing_to_delete_where_it_was_asked_for() -> None:
    cluster = Cluster()
    assert cluster.ask(0, add=[MINE]) == OK
    assert cluster.ask(1, clear=True) == OK
    assert cluster.ask(1, drop=["mine"]) == UNKNOWN
