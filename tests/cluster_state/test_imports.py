"""The records of imports say when a server has data that the cluster lacks."""

import pytest
from msgspec.structs import replace

from hypercache.cluster_state._imports import Applicant, lacked_data, record
from hypercache.cluster_state._limits import IMPORTS_MAX_COUNT
from hypercache.cluster_state.commands import RecordImport
from hypercache.cluster_state.state import ControlState, Import

OLD, ELSEWHERE = ("10.0.0.1", 6379), ("10.0.0.9", 6379)
DONE = Import("old:6379", 12_000, {"old": 1000}, "", *OLD)
UNFINISHED = replace(DONE, offsets={"old": -1}, shortfall="has not finished")
FILE = Import("dump.rdb", offsets={"old": 1000}, taken_ms=1000)
OTHER = Import("other:6379", 5, {"other": 70}, "", "10.0.0.2", 6379)


def after(*records):
    state = ControlState(cluster_id=1)
    for index, each in enumerate(records, 1):
        state = record(state, RecordImport(each), index, 5000).state
    return state


def refusal(state, *server, flushed_ms=0):
    return lacked_data(state, Applicant(*server), flushed_ms=flushed_ms, now_ms=15_000)


@pytest.mark.parametrize(
    ("records", "server", "cause"),
    [
        ((), (OLD, "?", -2), ""),
        ((UNFINISHED,), (OLD, "old", 0), "the import of old:6379, which had 12,000 keys, has not finished"),
        ((UNFINISHED, OTHER), (ELSEWHERE, "restarted", 0), "has not finished"),
        ((UNFINISHED, None), (OLD, "old", 0), ""),
        ((UNFINISHED, OTHER), (ELSEWHERE, "other", 70), ""),
        ((UNFINISHED, DONE), (OLD, "old", 1000), ""),
        ((UNFINISHED, replace(DONE, source="alias:6379", offsets={"new": 5})), (ELSEWHERE, "?", -2), ""),
        ((DONE,), (OLD, "old", 1000 + 10 * 14), ""),
        ((DONE,), (ELSEWHERE, "old", 1027), "was written after its import"),
        ((DONE,), (OLD, "old", 1000 + 20 * 14), "was written after its import"),
        ((DONE,), (OLD, "restarted", 0), "has another replication id"),
        ((DONE,), (ELSEWHERE, "restarted", 1027), ""),
        ((replace(DONE, host=""),), (ELSEWHERE, "restarted", 0), "has another replication id"),
        ((replace(DONE, offsets={"old": -1}),), (OLD, "old", 1027), ""),
        ((replace(DONE, followed_until=-1),), (OLD, "restarted", 99), "while its node was down"),
        ((replace(DONE, followed_until=-1),), (OLD, "restarted", 99, 99), ""),
        ((FILE,), (OLD, "old", 1000 + 15 * 14), ""),
        ((FILE,), (OLD, "old", 1027), "was written after it saved dump.rdb"),
        ((FILE,), (OLD, "restarted", 1027), "may have saved dump.rdb"),
        ((FILE,), (ELSEWHERE, "new", 0), ""),
        ((replace(FILE, host=OLD[0], port=OLD[1], followed_until=99),), (ELSEWHERE, "other", 1027), ""),
        ((replace(DONE, followed_until=500),), (OLD, "promoted", 500, 99), ""),
        ((DONE,), (OLD, "old", 1000, 99), ""),
        ((DONE,), (OLD, "old", 1027, 2000), "was written after its import"),
        ((replace(DONE, followed_until=99),), (OLD, "restarted", 99), ""),
        ((replace(DONE, followed_until=99),), (OLD, "promoted", 126), "after it stopped following"),
    ],
)
def test_server_is_judged_by_its_own_record_or_by_any_incomplete_one(records, server, cause):
    reason = refusal(after(*records), *server)
    assert cause in reason
    assert bool(reason) == bool(cause)


def test_loss_concerns_only_the_source_also_after_it_has_followed():
    state = replace(after(DONE), data_losses=1)
    state = record(state, RecordImport(replace(state.imports[0], followed_until=99)), 2, 6000).state
    assert state.imports[0].followed_until == 99
    assert ("may have lost data" in refusal(state, OLD, "restarted", 0), refusal(state, ELSEWHERE, "new", 0)) == (True, "")


@pytest.mark.parametrize("later", [UNFINISHED, DONE, None])
def test_late_entry_of_a_gateway_does_not_change_a_later_record(later):
    late = replace(after(DONE).imports[0], followed_until=99)
    assert after(DONE, later, late).imports == after(DONE, later).imports


def test_flush_counts_from_the_end_of_the_import_until_the_source_follows():
    cases = ((DONE, 5001), (DONE, 4999), (replace(DONE, followed_until=1000), 5001))
    assert [bool(refusal(after(each), OLD, "old", 1000, flushed_ms=when)) for each, when in cases] == [True, False, False]


def test_only_the_latest_imports_are_kept():
    state = after(*(Import(str(number)) for number in range(IMPORTS_MAX_COUNT + 1)))
    assert [each.source for each in state.imports] == [str(number + 1) for number in range(IMPORTS_MAX_COUNT)]
