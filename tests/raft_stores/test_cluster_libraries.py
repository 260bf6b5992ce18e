"""Function library changes that a cluster client sends to every node, although each is cluster-wide."""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from hypercache.cluster_state.entries import split_entry
from hypercache.cluster_state.machine import ControlMachine
from hypercache.raft_stores._limits import SCATTER_GATHER_TIMEOUT_SECONDS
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


class SharedLibraries:
    """Three nodes whose proposals commit immediately."""

    def __init__(self) -> None:
        self.control = ControlMachine(founded().state)
        self.control.changed.subscribe(self._changed)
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


def test_change_sent_to_every_node_succeeds_once_at_each() -> None:
    cluster = SharedLibraries()
    for _ in range(2):
        assert [cluster.ask(node, add=[MINE]) for node in (1, 0, 2)] == [OK] * 3
        assert [cluster.ask(node, add=[MINE]) for node in (0, 1, 2)] == [EXISTS] * 3
        assert [cluster.ask(node, drop=["mine"]) for node in (2, 1, 0)] == [OK] * 3
        assert [cluster.ask(node, drop=["mine"]) for node in (0, 1, 2)] == [UNKNOWN] * 3


def test_repeated_change_from_a_single_node_client_is_refused() -> None:
    cluster = SharedLibraries()
    assert cluster.ask(0, add=[MINE], of_all=False) == OK
    assert cluster.ask(1, add=[MINE], of_all=False) == EXISTS


def test_different_library_with_the_same_name_is_refused() -> None:
    cluster = SharedLibraries()
    assert cluster.ask(0, add=[MINE]) == OK
    assert cluster.ask(1, add=[Library("mine", b"other", MINE.functions)]) == EXISTS


def test_repeat_after_the_broadcast_window_is_refused() -> None:
    cluster = SharedLibraries()
    assert cluster.ask(0, add=[MINE]) == OK
    cluster.clock.advance(SCATTER_GATHER_TIMEOUT_SECONDS)
    assert cluster.ask(1, add=[MINE]) == EXISTS


def test_delete_after_a_flush_at_the_same_node_fails() -> None:
    cluster = SharedLibraries()
    assert cluster.ask(0, add=[MINE]) == OK
    assert cluster.ask(1, clear=True) == OK
    assert cluster.ask(1, drop=["mine"]) == UNKNOWN
