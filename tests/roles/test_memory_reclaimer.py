"""The pace of the work that returns memory."""

from itertools import count
from typing import TYPE_CHECKING

import pytest
from twisted.internet.task import Clock

from hypercache.roles._limits import MAINTENANCE_STEP_SECONDS
from hypercache.roles.process._limits import HEAP_TRIM_WINDOW_SECONDS, MEMORY_CHECK_SECONDS
from hypercache.roles.process.memory_reclaimer import MemoryReclaimer
from tests.store.stores import make_keyspace, store_of

if TYPE_CHECKING:
    from collections.abc import Iterator


class Node:
    """A reclaimer whose defragmenter has `due` steps to do. Each takes a whole time slice."""

    def __init__(self, due: int = 0) -> None:
        self.clock, self.keyspace = Clock(), make_keyspace()
        self.due, self.checks, self.measurements, self.is_suspended = due, 0, 0, False
        self.clients = 0
        self.keyspace.defragmenter.steps = self.steps
        self.reclaimer = MemoryReclaimer(
            self.keyspace,
            self.clock,
            timer=count().__next__,
            excess_bytes=self.excess,
            is_suspended=lambda: self.is_suspended,
            clients_count=lambda: self.clients,
        )
        self.reclaimer.startService()

    def steps(self, *_: object) -> Iterator[None]:
        self.checks += 1
        while self.due:
            self.due -= 1
            yield

    def excess(self) -> int:
        self.measurements += 1
        return 0

    def run_for(self, seconds: float) -> None:
        for _ in range(int(4 * seconds)):
            self.reclaimer.tick()
            self.clock.advance(0.25)


def test_a_pass_uses_only_its_share_of_the_time() -> None:
    node = Node(due=3)
    node.keyspace.defragmenter.cpu_percent = 10
    node.reclaimer.tick()
    node.reclaimer.tick()
    assert node.due == 2
    assert [call.getTime() for call in node.clock.getDelayedCalls()] == [pytest.approx(9 * MAINTENANCE_STEP_SECONDS)]


def test_nothing_moves_while_a_script_is_suspended() -> None:
    node = Node(due=3)
    node.reclaimer.tick()
    node.is_suspended = True
    node.run_for(2)
    assert node.due == 2
    node.is_suspended = False
    node.run_for(1)
    assert node.due == 0


def test_stopping_cancels_the_next_step() -> None:
    node = Node(due=3)
    node.reclaimer.tick()
    node.reclaimer.stopService()
    assert not node.clock.getDelayedCalls()
    node.run_for(2)
    assert node.due == 2


def test_an_idle_node_sets_no_timer_and_stops_measuring_its_size() -> None:
    node = Node()
    store_of(node.keyspace, 0).put(b"k", b"v")
    node.run_for(HEAP_TRIM_WINDOW_SECONDS)
    assert node.checks == HEAP_TRIM_WINDOW_SECONDS / MEMORY_CHECK_SECONDS
    measurements = node.measurements
    assert measurements
    node.run_for(HEAP_TRIM_WINDOW_SECONDS)
    node.reclaimer.tick()
    assert (node.measurements, node.clock.getDelayedCalls()) == (measurements, [])


def test_the_memory_of_departed_clients_is_trimmed_although_no_data_has_changed() -> None:
    node = Node()
    node.clients = 10_000
    node.run_for(2 * HEAP_TRIM_WINDOW_SECONDS)
    node.clients = node.measurements = 0
    node.run_for(HEAP_TRIM_WINDOW_SECONDS)
    assert node.measurements
