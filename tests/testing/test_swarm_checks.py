"""The checks of the swarm simulation, on made-up losses and histories."""

import random
from math import inf
from typing import Any

import pytest
from hiredis import ReplyError

from hypercache.cluster_state.state import Level
from hypercache.testing._swarm.checks.losses import Losses
from hypercache.testing._swarm.clients import outcome_of
from hypercache.testing._swarm.history import Request
from hypercache.testing._swarm.load import WORKLOADS
from hypercache.testing._swarm.scenario import Memory, StoreSpec, SwarmScenario
from hypercache.testing._swarm.tally import WriteTally
from hypercache.testing._swarm.workloads.base import Workload
from hypercache.testing.checker.histories import Outcome

SHARDED, QUORUM = StoreSpec("a", Level.ASYNC), StoreSpec("c")


def no_losses(**scenario: Any) -> Losses:
    return Losses(SwarmScenario(**scenario))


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
    assert verdict(name, requests, no_losses()) == expected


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
def test_a_history_is_linearizable_at_both_levels(name: str, requests: list[Request], expected: str) -> None:
    assert verdict(name, requests, no_losses(), QUORUM) == expected
    assert verdict(name, requests, no_losses()) == expected


@pytest.mark.parametrize(("reply", "read_at", "expected"), [([b"7"], 35, ""), ([], 35, "lost"), ([b"7"], 5, "lost")])
def test_a_destroyed_copy_excuses_only_its_own_writes_and_only_later(reply: list[bytes], read_at: int, expected: str) -> None:
    losses = no_losses()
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
    losses = no_losses()
    losses.acceptances.append((store, command))
    assert verdict("Appends", [PUSH, read([])], losses, QUORUM) == expected


def test_a_copy_is_complete_if_it_has_all_that_clients_have_seen() -> None:
    group = group_of("Appends", [PUSH, unknown("push", 2, 8), unknown("push", 2, 9), read([b"7", b"8"], 3)], no_losses(), QUORUM)
    copies = {1: [b"7"], 2: [b"7", b"8"], 3: [b"7", b"8", b"9"], 4: [b"8", b"9"], 5: [b"7", b"9"]}
    assert group.complete_among(copies, 4.0) == [2, 3]
    assert [group.writes_in(copies[each], [PUSH], 4.0) for each in (1, 4)] == [[PUSH], []]


def test_eviction_excuses_a_miss_but_no_old_value() -> None:
    losses = no_losses(memory=Memory.EVICTING)
    assert verdict("Sessions", [SET, read([None])], losses) == ""
    assert verdict("Sessions", [SET, DELETE, read([b"7"])], losses) == "deleted key is back"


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
    tally = WriteTally.of([group_of("Appends", [PUSH, SECOND_PUSH], with_tail(SECOND_PUSH))])
    assert str(tally + tally) == "4 acknowledged writes, 50.0 % excusable; 50.0 % not committed at the end of its epoch"


def with_tail(write: Request) -> Losses:
    losses = no_losses()
    losses.tails[write] = write.sent_at
    return losses


@pytest.mark.parametrize(("confirmed", "reply", "expected"), [(0, [b"7"], ""), (0, [], "lost"), (1, [b"7"], "lost")])
def test_an_async_store_may_lose_only_a_tail_that_wait_has_not_confirmed(confirmed: int, reply: list[bytes], expected: str) -> None:
    last = request("push", 2, 8, 2, confirmed=confirmed)
    assert verdict("Appends", [PUSH, last, read(reply)], with_tail(last)) == expected


def test_a_transaction_in_a_tail_is_not_torn() -> None:
    transfer = request("multi", 1, 7)
    assert verdict("Transfers", [transfer, read([[], [b"7"]])], with_tail(transfer)) == "torn"
