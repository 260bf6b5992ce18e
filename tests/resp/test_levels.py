"""Every command gives the same reply and the same data in every kind of store: alone, in MULTI and in a script.

Time is simulated, so deadlines and stream ids are compared exactly. Quorum stores are in `tests/process/test_levels.py`.
"""

import random
from typing import TYPE_CHECKING

import pytest

from tests.persistence.stores.durable_node import DurableClient, DurableNode
from tests.raft_stores.raft_log import RaftNode
from tests.resp.exchange import EngineClient
from tests.resp.levels import MODES, TABLE, all_cases, is_refused, outcome, prepare, sample

if TYPE_CHECKING:
    from hypercache.resp.table import Command

IDLE_MS = 5000
"""Passes between the preparation and the command. The clock of a raft store stands still meanwhile."""

COUNTS = [1, pytest.param(12, marks=pytest.mark.deterministic)]


def test_every_command_on_data_has_cases() -> None:
    def is_compared(entry: Command) -> bool:
        return not (entry.touches_session or entry.runs_script or entry.answers_later or entry.name.startswith("hypercache."))

    entries = [each for entry in TABLE.commands.values() for each in (entry, *entry.subcommands.values())]
    assert {entry.name for entry in entries if is_compared(entry)} == set(all_cases())


@pytest.mark.medium
@pytest.mark.parametrize("count", COUNTS)
@pytest.mark.parametrize("mode", MODES)
def test_a_raft_store_answers_as_an_async_store_does(mode: str, count: int, seed: int) -> None:
    reference, node = EngineClient(), RaftNode(others=1)
    node.create()
    node.run("select", "accounts")
    for case in sample(random.Random(seed), count):
        for client in (reference, node):
            client.run("flushall")
            prepare(client, case)
        reference.now_ms = node.client.now_ms = reference.now_ms + IDLE_MS
        got, expected = outcome(node, case, mode), outcome(reference, case, mode)
        if is_refused(case, mode, "raft") and got != expected:
            assert got[0].startswith(b"-") and b"internal error" not in got[0], str(case)
        elif case.name != "object|idletime":  # It counts the time of the log.
            assert got == expected, str(case)


@pytest.mark.medium
@pytest.mark.parametrize("count", COUNTS)
@pytest.mark.parametrize("mode", MODES)
def test_fsync_always_changes_no_reply(mode: str, count: int, seed: int) -> None:
    reference, node = EngineClient(), DurableNode()
    node.server.waiting = None  # Like the reference: blocking commands answer at once.
    durable = DurableClient(node)
    reference.now_ms = node.now_ms
    for case in sample(random.Random(seed), count):
        for client in (reference, durable):
            client.run("flushall")
            prepare(client, case)
        assert outcome(durable, case, mode) == outcome(reference, case, mode), str(case)
