"""Microbenchmark of the hash ring: lookups, and the construction of slot tables and views."""

import random
import time
from statistics import median
from typing import TYPE_CHECKING

from benchmarks.report import Row
from hypercache.limits import MAX_NODES_COUNT, REPLICAS_COUNT, VNODES_COUNT
from hypercache.ring import RingMember, SlotTable, View
from hypercache.slots import SLOTS, slot_of

if TYPE_CHECKING:
    from collections.abc import Callable

WANTED_LOOKUPS = 2_000_000.0
WANTED_TABLES = 1.0
_KEYS = 100_000


def _rate(work: Callable[[], int], rounds: int, quick: bool) -> float:
    """Return the median operations per CPU second. ``work`` returns its operation count."""
    rates = []
    for _ in range(rounds):
        done, started = 0, time.process_time()
        while (spent := time.process_time() - started) < (0.02 if quick else 0.3):
            done += work()
        rates.append(done / spent)
    return median(rates)


def run(rounds: int, quick: bool) -> list[Row]:
    """Run the benchmark."""
    rng = random.Random(1)
    members = [RingMember(rng.randrange(1, 1 << 64), VNODES_COUNT) for _ in range(MAX_NODES_COUNT)]
    own = members[0].node_id
    live = [member.node_id for member in members]
    few = SlotTable.of(members[:5], REPLICAS_COUNT)
    many = SlotTable.of(members, REPLICAS_COUNT)
    view = View(few, own, live)
    slots = [rng.randrange(SLOTS) for _ in range(_KEYS)]
    keys = [b"key:%012d" % rng.randrange(10**9) for _ in range(_KEYS)]
    changing = [view]

    def primaries() -> int:
        found = view.primaries
        for slot in slots:
            found[slot]
        return _KEYS

    def primaries_of_keys() -> int:
        found = view.primaries
        for key in keys:
            found[slot_of(key)]
        return _KEYS

    def targets() -> int:
        found = view.targets
        for slot in slots:
            found(slot, REPLICAS_COUNT)
        return _KEYS

    def table() -> int:
        SlotTable.of(members, REPLICAS_COUNT)
        return 1

    def death() -> int:
        before = changing[0]
        changing[0] = View(many, own, live[1:] if len(before.live) == len(live) else live, before=before)
        return 1

    rows = []
    for what, work, peer, wanted in (
        ("primary of a slot, looks/s", primaries, WANTED_LOOKUPS, 1.0),
        ("primary of a key, looks/s", primaries_of_keys, WANTED_LOOKUPS, 1.0),
        ("targets of a write, looks/s", targets, WANTED_LOOKUPS, None),
        (f"table of {MAX_NODES_COUNT} nodes, made/s", table, WANTED_TABLES, 1.0),
        (f"view of {MAX_NODES_COUNT} nodes after a death, made/s", death, WANTED_TABLES, None),
    ):
        rate = _rate(work, rounds, quick)
        rows.append(Row(what, rate, peer, rate / peer, wanted))
    return rows
