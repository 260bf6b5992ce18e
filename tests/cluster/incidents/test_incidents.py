"""Each staged incident keeps its guarantee, and finds the planted bugs that break it."""

import random
from functools import partial
from itertools import product
from typing import TYPE_CHECKING

import pytest

from hypercache.levels import ASYNC, QUORUM
from hypercache.testing.cluster.world import SHARDED, World
from hypercache.testing.raft.invariants import InvariantError

from .incidents import INCIDENTS, Incidents
from .long_work import FAULTS, WORK, LongWork
from .mutants import MUTANTS

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.medium

SEEDS_MAX_COUNT = 32


def started(seed: int, *settings: str, level: str = QUORUM, has_proxy: bool = False) -> World:
    world = World(seed, [128] * 3, [0.0] * 3, (SHARDED, "resp.databases=1", *settings))
    world.set_level(level)
    world.start()
    if has_proxy:
        world.add_proxy()
    world.clock.advance(1.0)
    return world


def incident(name: str, seed: int) -> None:
    timeout = random.Random(seed).choice((2, 5))
    Incidents(started(seed, f"cluster.forward_timeout={timeout}", has_proxy=True)).play([name] * 2)


def long_work(work: str, fault: str, level: str, seed: int) -> None:
    LongWork(started(seed, "resp.debug_command=yes", level=level)).play([(work, fault)] * 2)


FINDERS: dict[str, Callable[[int], None]] = {
    "a_busy_node_is_taken_for_dead": partial(long_work, "slow command", "none", QUORUM),
    "replies_wait_for_no_commit": partial(long_work, "long script", "partition", QUORUM),
    "a_forwarded_script_times_out": partial(long_work, "long script", "none", QUORUM),
    "a_stop_does_not_wait_for_large_changes": partial(long_work, "large transaction", "stop", ASYNC),
    "a_large_transaction_is_replicated_change_by_change": partial(long_work, "large transaction", "kill", ASYNC),
    "a_repeated_query_waits_for_newer_writes": partial(incident, "slow_link"),
    "writes_on_a_failed_node_count_as_lost": partial(incident, "replicated_write"),
    "writes_on_a_failed_node_count_as_replicated": partial(incident, "lost_write"),
    "wait_orders_failures_by_the_wall_clock": partial(incident, "lost_write"),
    "a_node_serves_without_a_majority": partial(incident, "only_holder_in_partition"),
    "a_command_runs_after_a_gap_in_its_link": partial(incident, "cut_link"),
    "a_resumed_node_proposes_old_commands": partial(incident, "frozen_receiver"),
    "a_proxy_stays_with_a_node_that_is_cut_off": partial(incident, "proxy_in_partition"),
    "earlier_changes_wait_behind_a_script": partial(incident, "writes_before_script"),
    "subscribe_is_confirmed_right_after_a_freeze": partial(incident, "subscribe_after_freeze"),
    "a_proxy_does_not_notice_its_freeze": partial(incident, "subscribe_after_freeze"),
    "a_stopping_node_accepts_the_commands_of_proxies": partial(incident, "stop_of_leader"),
    "only_the_periodic_check_expires_the_keys_of_raft_stores": partial(incident, "expiry_in_restart"),
}


@pytest.mark.parametrize("name", INCIDENTS)
def test_an_incident_breaks_no_guarantee(name: str) -> None:
    incident(name, 0)


@pytest.mark.parametrize(("work", "fault", "level"), list(product(WORK, FAULTS, (QUORUM, ASYNC))))
def test_long_work_is_whole_or_absent_after_a_fault(work: str, fault: str, level: str) -> None:
    long_work(work, fault, level, 0)


@pytest.mark.parametrize("name", MUTANTS)
def test_planted_bug_is_found(name: str) -> None:
    with MUTANTS[name](), pytest.raises(InvariantError):
        [FINDERS[name](seed) for seed in range(SEEDS_MAX_COUNT)]
