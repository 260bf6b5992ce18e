"""The general check of async stores: seeds that fail on release 0.5.0 pass, and its verdict excuses no more than it should.

The runs use subprocesses, whose nodes have few slots.
"""

import pytest

from hypercache.testing.cluster._copies.outages import Outage, Outages
from hypercache.testing.cluster._copies.scenarios import CopiesScenario
from hypercache.testing.cluster._copies.transactions import Key, Removal, Transaction
from hypercache.testing.cluster._copies.verdict import Verdict
from hypercache.testing.cluster.world import World

from .copies_mutants import MUTANTS
from .subprocesses import run_module

SEEDS = {
    "a plain key shares a transaction": 14,
    "a discarded write expires": 788,
    "a field of a discarded write expires": 147,
    "a link flaps": 15,
    "a storage tier": 18,
    "a forced promotion": 11,
    "a plain key is sent alone before the primary has reported the failover": 42384,
}
SEEDS_LONG = 2_000


@pytest.mark.deterministic
@pytest.mark.parametrize("kind", SEEDS)
def test_transactions_stay_whole(kind: str) -> None:
    run_module("hypercache.testing", "--copies", "--seed", str(SEEDS[kind]))


@pytest.mark.deterministic
@pytest.mark.long
@pytest.mark.parametrize("first", range(0, SEEDS_LONG, 250))
def test_transactions_stay_whole_for_very_many_seeds(first: int) -> None:
    run_module("hypercache.testing", "--copies", "--seeds", f"{first}-{first + 249}")


@pytest.mark.deterministic
@pytest.mark.parametrize("name", MUTANTS)
def test_a_planted_fault_is_found(name: str) -> None:
    assert int(run_module("tests.testing.copies_runs", name))


@pytest.mark.deterministic
def test_runs_are_equal_in_every_process() -> None:
    arguments = ("hypercache.testing", "--copies", "--seed", "11", "--trace")
    assert run_module(*arguments, hash_seed="1") == run_module(*arguments, hash_seed="2")


def violations(transactions: list[Transaction], found: dict[Key, set[int]], *outages: Outage) -> list[str]:
    observed = Outages(World(0, [1], [0.0]), CopiesScenario())
    observed.all.extend(outages)
    verdict = Verdict(found, observed, skew=0.0, is_copy_partial=False)
    verdict.judge(transactions)
    return [text.partition(":")[0] for _, text in verdict.violations]


@pytest.mark.parametrize(
    ("complications", "is_logged", "end", "expected"),
    [
        ({"several nodes fail"}, True, 3.0, []),
        ({"several nodes fail"}, False, 3.0, ["torn"]),
        ({"several nodes fail"}, True, 1.0, ["torn"]),
        (set(), True, 3.0, ["torn"]),
    ],
)
def test_only_a_logged_merge_after_more_than_one_failure_excuses(
    complications: set[str], is_logged: bool, end: float, expected: list[str]
) -> None:
    one, other = Key(b"{k}", "set"), Key(b"{k}x", "set")
    torn = Transaction(1, "k", [one, other], sent_at=2.0)
    outage = Outage(0.0, set(), end, complications, merged=torn.slots if is_logged else set())
    assert violations([torn], {one: {1}, other: set()}, outage) == expected


@pytest.mark.parametrize(("confirmed", "expected"), [(0, []), (1, ["lost"])])
def test_only_an_unconfirmed_transaction_may_be_absent(confirmed: int, expected: list[str]) -> None:
    key = Key(b"{k}", "set")
    assert violations([Transaction(1, "k", [key], sent_at=0.0, confirmed=confirmed)], {key: set()}) == expected


@pytest.mark.parametrize(
    ("permanent_ids", "volatile_ids", "expected"),
    [({1, 2}, set(), []), ({1}, {1}, []), ({1}, set(), ["torn"]), ({1, 2}, {1}, ["torn"])],
)
def test_a_deletion_takes_effect_only_with_its_transaction(
    permanent_ids: set[int], volatile_ids: set[int], expected: list[str]
) -> None:
    permanent, volatile = Key(b"{k}", "set"), Key(b"{k}x", "set", is_volatile=True)
    writer = Transaction(1, "k", [permanent, volatile], sent_at=0.0, acknowledged_at=0.1)
    remover = Transaction(2, "k", [permanent], Removal(volatile), sent_at=1.0, acknowledged_at=1.1)
    volatile.writers.append(writer)
    volatile.removers.append(remover)
    assert violations([writer, remover], {permanent: permanent_ids, volatile: volatile_ids}) == expected
