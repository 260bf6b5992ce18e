"""The checks of the swarm simulation, on made-up faults and histories."""

import random
from itertools import permutations
from math import inf
from typing import Any

import pytest
from hiredis import ReplyError

from hypercache.cluster_state.state import Level
from hypercache.testing._swarm.checks.losses import Losses, Reason
from hypercache.testing._swarm.checks.timeline import Conditions, Timeline
from hypercache.testing._swarm.clients import outcome_of
from hypercache.testing._swarm.history import Request
from hypercache.testing._swarm.load import WORKLOADS
from hypercache.testing._swarm.scenario import Memory, StoreSpec, SwarmScenario
from hypercache.testing._swarm.tally import WriteTally
from hypercache.testing._swarm.workloads.base import Workload
from hypercache.testing.checker.histories import Outcome

NODES = frozenset((1, 2, 3))
SHARDED, UNSHARDED, QUORUM = StoreSpec("a", Level.ASYNC), StoreSpec("b", Level.ASYNC, sharding="off"), StoreSpec("c")
ALL_LINKS = set(permutations(NODES, 2))
CUT_OFF = (10, 20, "cut", {each for each in ALL_LINKS if 1 in each})
ALL_DEAD = (10, 20, "dead", NODES)


def losses_after(*faults: tuple[int, int, str, Any], **scenario: Any) -> Losses:
    """Each fault has its start, its end, a field of `Conditions` and the members of that field."""
    timeline = Timeline(scenario.get("out_after", inf))
    for time in range(40):
        current = {name: frozenset(members) for start, end, name, members in faults if start <= time < end}
        timeline.record(time, Conditions(NODES, NODES, **current))
    return Losses(SwarmScenario(**scenario), timeline)


def request(kind: str, time: float, value: int = 0, reply: Any = 1, **fields: Any) -> Request:
    fields = {"machine": 2, "outcome": Outcome.OK, "ended_at": time + 0.01, **fields}
    return Request(kind, value=value, sent_at=time, reply=reply, **fields)


def read(reply: Any, time: float = 35.0, **fields: Any) -> Request:
    return request("read", time, reply=reply, **fields)


def group_of(name: str, requests: list[Request], losses: Losses, store: StoreSpec = SHARDED) -> Workload:
    group = WORKLOADS[name]("g", store, random.Random(0), losses)
    for each in requests:
        (group.reads if each.kind == "read" else group.writes).append(each)
    return group


def verdict(*arguments: Any, **options: Any) -> str:
    return next((each.kind.partition(" (")[0] for each in group_of(*arguments, **options).violations()), "")


EXCUSES = {
    "no fault": ([], 15, 1, 0, None),
    "long before a failure": ([CUT_OFF], 5, 1, 0, None),
    "just before a failure": ([CUT_OFF], 9.9, 2, 0, Reason.UNCONFIRMED),
    "confirmed just before a failure": ([CUT_OFF], 9.9, 1, 1, None),
    "at the minority": ([CUT_OFF], 15, 1, 0, Reason.UNCONFIRMED),
    "at the majority": ([CUT_OFF], 15, 2, 0, None),
    "at a proxy in a partition": ([CUT_OFF], 15, 101, 0, Reason.UNCONFIRMED),
    "after the recovery": ([CUT_OFF], 30, 1, 0, None),
    "a graceful stop": ([(10, 20, "stopped", {1})], 9.9, 1, 0, None),
    "a graceful stop while cut off": ([CUT_OFF, (10, 20, "stopped", {1})], 15, 1, 0, Reason.UNCONFIRMED),
    "two nodes fail after WAIT 1": ([(10, 20, "dead", {1, 2})], 9.9, 1, 1, Reason.COPIES_FAILED),
    "two nodes fail after WAIT 2": ([(10, 20, "dead", {1, 2})], 9.9, 1, 2, None),
    "a cut while another node recovers": ([(5, 9, "dead", {2}), CUT_OFF], 11, 3, 1, None),
    "a cut while both others recover": ([(5, 9, "dead", {2, 3}), CUT_OFF], 11, 3, 1, Reason.NONE_IN_SYNC),
    "all links fail": ([(10, 20, "cut", ALL_LINKS)], 9.9, 1, 1, None),
    "a cut and a kill": ([CUT_OFF, (12, 20, "dead", {2})], 9.9, 1, 1, None),
    "all links fail, and a node": ([(10, 20, "cut", ALL_LINKS), (20, 30, "dead", {1})], 9.9, 1, 1, None),
    "all links fail, a node, and another one during the failover": (
        [(10, 20, "cut", ALL_LINKS), (20, 30, "dead", {1}), (22, 30, "paused", {2})],
        9.9,
        1,
        1,
        None,
    ),
    "not synced before all nodes fail": ([ALL_DEAD], 9, 1, 2, Reason.NONE_IN_SYNC),
    "synced before all nodes fail": ([ALL_DEAD], 5, 1, 0, None),
}


@pytest.mark.parametrize("case", EXCUSES)
def test_only_the_guides_table_excuses_a_lost_write(case: str) -> None:
    faults, time, machine, confirmed, expected = EXCUSES[case]
    losses, write = losses_after(*faults), request("push", time, machine=machine, confirmed=confirmed)
    assert next((each.reason for each in losses.excuses(SHARDED, write)), None) is expected
    assert not list(losses.excuses(QUORUM, write))


@pytest.mark.parametrize(("fault", "read_at", "expected"), [(ALL_DEAD, 35, ""), (ALL_DEAD, 5, "lost"), (CUT_OFF, 35, "lost")])
def test_an_empty_node_excuses_old_writes_only_once_no_replica_is_in_sync(fault: Any, read_at: int, expected: str) -> None:
    losses = losses_after(fault)
    losses.timeline.outages[0].emptied.add(1)
    assert verdict("Appends", [request("push", 1, 7), read([], read_at)], losses) == expected


PUSH, SET, DELETE = request("push", 1, 7), request("set", 1, 7), request("delete", 2)
HISTORIES = [
    ("Appends", [PUSH, read([b"7"])], ""),
    ("Appends", [PUSH, read([])], "lost"),
    ("Appends", [PUSH, read([], 1.005)], ""),
    ("Appends", [PUSH, read([b"7", b"7"])], "applied twice"),
    ("Appends", [request("push", 1, 7, outcome=Outcome.FAILED), read([b"7"])], "refused but applied"),
    ("Appends", [request("push", 1, 7, outcome=Outcome.UNKNOWN, ended_at=inf), read([], 2), read([b"7"])], ""),
    ("Appends", [request("push", 1, 7, b"OK", reply_type=int)], "wrong reply"),
    ("Counter", [request("incr", 1), read(b"1")], ""),
    ("Counter", [request("incr", 1), read(None)], "lost"),
    ("Counter", [request("incr", 1), read(b"2")], "applied twice"),
    ("Queue", [PUSH, request("take", 2, reply=b"7"), read([[b"7"], []])], ""),
    ("Queue", [PUSH, request("take", 2, reply=b"7"), read([[], [b"7"]])], "lost"),
    ("Queue", [PUSH, read([[], []])], "lost"),
    ("Queue", [PUSH, read([[b"7"], [b"7"]])], "torn"),
    ("Transfers", [PUSH, read([[b"7"], [b"-7", b"7"]])], ""),
    ("Transfers", [PUSH, read([[b"7"], [b"-7", None]])], "torn"),
    ("Register", [SET, DELETE, read([None])], ""),
    ("Register", [SET, read([None])], "lost"),
    ("Register", [SET, request("set", 2, 8), read([b"7"])], "lost"),
    ("Sessions", [SET, DELETE, request("prolong", 3), read([b"7"])], "deleted key is back"),
    ("Expiring", [SET, request("set briefly", 2, 8), read([b"8"], 2.5), read([None])], ""),
    ("Expiring", [request("set briefly", 2, 8), read([b"8"])], "not expired"),
    ("Flushes", [SET, read([b"7", None, b"7"])], "torn"),
]


@pytest.mark.parametrize(("name", "requests", "expected"), HISTORIES)
def test_a_workload_judges_its_reads(name: str, requests: list[Request], expected: str) -> None:
    assert verdict(name, requests, losses_after()) == expected


def unknown(kind: str, time: float, value: int = 0) -> Request:
    return request(kind, time, value, None, outcome=Outcome.UNKNOWN, ended_at=inf)


SECOND_PUSH, BRIEF = request("push", 2, 8, 2), request("set briefly", 2, 8)
STRICT_HISTORIES = [
    ("Counter", [request("incr", 1), request("incr", 2)], "not linearizable"),
    ("Counter", [unknown("incr", 1), read(b"1", 2), read(None)], "not linearizable"),
    ("Appends", [unknown("push", 1, 7), read([], 2), read([b"7"])], ""),
    ("Appends", [unknown("push", 1, 7), read([b"7"], 2), read([])], "not linearizable"),
    ("Appends", [unknown("push", 1, 7), unknown("push", 1, 8), read([b"7"], 2), read([b"8"])], "not linearizable"),
    ("Appends", [PUSH, SECOND_PUSH, read([b"8", b"7"])], "not linearizable"),
    ("Transfers", [request("multi", 1, 7, [-7, 7, 2]), read([[b"7"], [b"-7", b"7"]])], "not linearizable"),
    ("Queue", [PUSH, request("take", 2, reply=b"7"), request("push", 3, 8), read([[b"7"], [b"8"]])], ""),
    ("Queue", [PUSH, request("take", 2, reply=None), read([[], [b"7"]])], "not linearizable"),
    (
        "Queue",
        [PUSH, SECOND_PUSH, *[request("take", each, reply=b"7") for each in (3, 4)], read([[b"7", b"8"], []])],
        "taken twice",
    ),
    ("Register", [SET, unknown("set", 2, 8), read([b"8"], 3), read([b"7"])], "not linearizable"),
    ("Register", [SET, request("delete", 2, reply=0)], "not linearizable"),
    ("Sessions", [SET, request("prolong", 2, reply=0)], "not linearizable"),
    ("Expiring", [BRIEF, read([b"8"], 2.5), read([None], 3.1)], ""),
    ("Expiring", [BRIEF, read([None], 2.5)], "not linearizable"),
    ("Expiring", [BRIEF, read([None], 3.1), read([b"8"], 3.2)], "not linearizable"),
]


@pytest.mark.parametrize(("name", "requests", "expected"), STRICT_HISTORIES)
def test_only_an_async_store_need_not_be_linearizable(name: str, requests: list[Request], expected: str) -> None:
    assert verdict(name, requests, losses_after(ALL_DEAD), QUORUM) == expected
    assert verdict(name, requests, losses_after()) == ""


@pytest.mark.parametrize(("reply", "read_at", "expected"), [([b"7"], 35, ""), ([], 35, "lost"), ([b"7"], 5, "lost")])
def test_a_destroyed_copy_excuses_only_its_own_writes_and_only_later(reply: list[bytes], read_at: int, expected: str) -> None:
    losses = losses_after(ALL_DEAD)
    losses.destroyed_at[SECOND_PUSH] = 10
    assert verdict("Appends", [PUSH, SECOND_PUSH, read(reply, read_at)], losses, QUORUM) == expected


@pytest.mark.parametrize(
    ("store", "command", "expected"),
    [
        (QUORUM, request("ACCEPT-LOSS", 2), ""),
        (QUORUM, request("ACCEPT-LOSS", 0.5), "lost"),
        (QUORUM, request("ACCEPT-LOSS", 2, outcome=Outcome.FAILED), "lost"),
        (SHARDED, request("ACCEPT-LOSS", 2), "lost"),
    ],
)
def test_an_operator_accepts_only_the_loss_of_earlier_writes_to_one_store(
    store: StoreSpec, command: Request, expected: str
) -> None:
    losses = losses_after()
    losses.acceptances.append((store, command))
    assert verdict("Appends", [PUSH, read([])], losses, QUORUM) == expected


def test_a_copy_is_complete_if_it_has_all_that_clients_have_seen() -> None:
    group = group_of("Appends", [PUSH, unknown("push", 2, 8), unknown("push", 2, 9), read([b"7", b"8"], 3)], losses_after(), QUORUM)
    copies = {1: [b"7"], 2: [b"7", b"8"], 3: [b"7", b"8", b"9"], 4: [b"8", b"9"], 5: [b"7", b"9"]}
    assert group.complete_among(copies, 4.0) == [2, 3]
    assert [group.writes_in(copies[each], 4.0) for each in (1, 4)] == [[PUSH], []]


def test_eviction_excuses_a_miss_but_no_old_value() -> None:
    losses = losses_after(memory=Memory.EVICTING)
    assert verdict("Sessions", [SET, read([None])], losses) == ""
    assert verdict("Sessions", [SET, DELETE, read([b"7"])], losses) == "deleted key is back"


@pytest.mark.parametrize(("store", "machine", "expected"), [(SHARDED, 1, ""), (SHARDED, 2, "lost"), (QUORUM, 1, "lost")])
def test_only_an_async_read_at_the_minority_may_be_stale(store: StoreSpec, machine: int, expected: str) -> None:
    assert verdict("Appends", [request("push", 13, 7), read([], 15, machine=machine)], losses_after(CUT_OFF), store) == expected


def test_a_minority_overwrites_no_confirmed_write() -> None:
    requests = [request("push", 11, 7, confirmed=1), request("push", 10.5, 8, machine=1), read([b"8"])]
    assert verdict("Appends", requests, losses_after(CUT_OFF)) == "lost"


@pytest.mark.parametrize(("time", "expected"), [(10.5, ""), (15, "accepted by a minority")])
@pytest.mark.parametrize("store", [SHARDED, UNSHARDED])
def test_a_minority_must_soon_refuse_writes(store: StoreSpec, time: float, expected: str) -> None:
    assert verdict("Appends", [request("push", time, 7, machine=1)], losses_after(CUT_OFF), store) == expected


@pytest.mark.parametrize(("fault", "expected"), [(ALL_DEAD, ""), ((10, 20, "cut", ALL_LINKS), "torn"), (CUT_OFF, "torn")])
def test_a_transaction_may_be_torn_only_if_no_replica_was_in_sync(fault: Any, expected: str) -> None:
    assert verdict("Transfers", [request("multi", 9.9, 7), read([[], [b"7"]])], losses_after(fault)) == expected


@pytest.mark.parametrize(
    ("reply", "is_closed", "expected"),
    [
        ([1], True, Outcome.OK),
        (None, False, Outcome.FAILED),
        (ReplyError("CLUSTERDOWN no leader"), False, Outcome.FAILED),
        (ReplyError("CLUSTERDOWN no leader"), True, Outcome.UNKNOWN),
        (ReplyError("UNKNOWN no majority"), False, Outcome.UNKNOWN),
        (ReplyError("ERR store 'a' has no reported loss to accept"), False, Outcome.FAILED),
        (ReplyError("WRONGTYPE not a list"), False, Outcome.OK),
    ],
)
def test_only_a_refusal_on_an_open_connection_means_that_a_write_has_not_run(
    reply: Any, is_closed: bool, expected: Outcome
) -> None:
    assert outcome_of(Request("watch", [("WATCH", "key")]), reply, is_closed=is_closed) is expected


def test_the_tally_gives_the_share_of_excusable_writes() -> None:
    tally = WriteTally.of([group_of("Appends", [PUSH, request("push", 15, 8, machine=1)], losses_after(CUT_OFF))])
    assert str(tally + tally) == "4 acknowledged writes, 50.0 % excusable; 50.0 % not confirmed by WAIT"


@pytest.mark.parametrize(("fault", "time", "expected"), [(ALL_DEAD, 21, True), (ALL_DEAD, 30, False), (CUT_OFF, 15, False)])
def test_a_slot_election_needs_an_outage_of_all_replicas(fault: Any, time: int, expected: bool) -> None:
    assert losses_after(fault).may_elect(SHARDED, time) is expected


@pytest.mark.parametrize(("replicas", "dead", "expected"), [(2, {1}, True), (2, set(), False), (3, {1, 2}, False)])
def test_a_partition_without_a_majority_may_drop_only_a_sole_replica(replicas: int, dead: set[int], expected: bool) -> None:
    losses = losses_after((10, 20, "cut", ALL_LINKS), (21, 23, "dead", dead))
    assert losses.may_elect(StoreSpec("a", replicas=replicas), 22) is expected


def test_a_minoritys_flush_has_no_excuse_with_a_tier():
    requests = [request("flush", 5, 7, confirmed=2), request("flush", 10.5, 8, machine=1), read([None] * 3)]
    assert verdict("Flushes", requests, losses_after(CUT_OFF, persistence="storage"), UNSHARDED) == "lost"


@pytest.mark.parametrize(("out_after", "paused_at", "expected"), [(3, 15, True), (3, 17, False), (inf, 15, False)])
def test_a_node_that_was_out_recovers_only_once_the_next_failed_node_is_out(out_after, paused_at, expected):
    losses = losses_after((1, 9, "dead", {2}), CUT_OFF, (paused_at, 30, "paused", {3}), out_after=out_after)
    assert losses.may_elect(SHARDED, 21) is expected


@pytest.mark.parametrize(("has_resolver", "emptied", "expected"), [(True, {1}, ""), (True, set(), "lost"), (False, {1}, "lost")])
def test_only_a_resolver_may_prefer_the_write_of_an_empty_node(has_resolver: bool, emptied: set[int], expected: str) -> None:
    losses = losses_after(CUT_OFF)
    losses.timeline.outages[0].emptied = emptied
    requests = [request("push", 5, 7, confirmed=2), request("push", 10.5, 8, machine=1), read([b"8"])]
    assert verdict("Appends", requests, losses, StoreSpec("a", Level.ASYNC, has_resolver=has_resolver)) == expected


@pytest.mark.parametrize(("has_resolver", "has_few_tombstones"), [(True, True), (True, False), (False, True)])
def test_only_a_merged_copy_may_revive_a_key_without_a_tombstone(has_resolver: bool, has_few_tombstones: bool) -> None:
    losses = losses_after(CUT_OFF, has_few_tombstones=has_few_tombstones)
    found = verdict(
        "Register",
        [SET, request("delete", 15, confirmed=1), read([b"7"])],
        losses,
        StoreSpec("a", Level.ASYNC, has_resolver=has_resolver),
    )
    assert found == ("" if has_resolver and has_few_tombstones else "deleted key is back")


@pytest.mark.parametrize(("deleted_at", "expected"), [(16, ""), (14, "lost"), (30, "deleted key is back")])
def test_a_revived_key_may_undo_only_the_writes_before_a_missed_deletion(deleted_at: int, expected: str) -> None:
    losses = losses_after(CUT_OFF, has_few_tombstones=True)
    requests = [SET, request("set", 15, 8, confirmed=1), request("delete", deleted_at, confirmed=1), read([b"7"])]
    assert verdict("Register", requests, losses, StoreSpec("a", Level.ASYNC, has_resolver=True)) == expected


@pytest.mark.parametrize(
    ("has_resolver", "machine", "expected"), [(True, 1, ""), (True, 2, "deleted key is back"), (False, 1, "deleted key is back")]
)
def test_only_a_resolver_may_prefer_the_expire_of_a_minority_to_a_deletion(has_resolver, machine, expected):
    requests = [request("set", 1, 7), request("delete", 11.5), request("prolong", 12, machine=machine), read([b"7"])]
    assert verdict("Sessions", requests, losses_after(CUT_OFF), StoreSpec("a", Level.ASYNC, has_resolver=has_resolver)) == expected


def test_the_expire_of_a_minority_writes_no_plain_value():
    requests = [SET, request("set", 11.5, 8, confirmed=1), request("prolong", 12, machine=1), read([b"7"])]
    assert verdict("Sessions", requests, losses_after(CUT_OFF)) == "lost"
