"""Cuckoo filters: lookup speed for present and absent keys, insertion speed and size."""

import time
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Any

from benchmarks.report import Row
from hypercache.proxy.filtering.view import FilterView
from hypercache.store.cuckoo import CuckooFilter, hash_of
from hypercache.store.filter_pages import WHOLE, Cursor
from hypercache.wire.messages import FilterUpdate

if TYPE_CHECKING:
    from collections.abc import Callable

WANTED_PER_SECOND = 1_000_000
_KEYS_COUNT = 1_000_000
_LOOKUPS_COUNT = 200_000
_NODE = 1


class _Link:
    """The parts of a link that a `FilterView` uses."""

    node_id = _NODE
    address = "nowhere"
    usable = False


def run(rounds: int, quick: bool) -> list[Row]:
    """Return rows for single and batched lookups, insertions and bytes per key."""
    count, lookups = (_KEYS_COUNT // 10, _LOOKUPS_COUNT // 10) if quick else (_KEYS_COUNT, _LOOKUPS_COUNT)
    source = CuckooFilter(count)
    there = [b"key:%012d" % number for number in range(count)]
    filling = _rate(lambda: [source.add(hash_of(key)) for key in there], count)
    view, sent = _received_view(source)
    absent = [b"other:%012d" % number for number in range(lookups)]
    present = there[:: count // lookups][:lookups]
    contains = source.levels[0].contains

    def one_by_one(keys: list[bytes]) -> None:
        for key in keys:
            contains(hash_of(key))

    def asked(keys: list[bytes]) -> None:
        for key in keys:
            view.may_contain(_NODE, "default", key)

    def together(keys: list[bytes]) -> None:
        source.missing(map(hash_of, keys))

    rows = []
    for what, keys in (("keys that are there", present), ("keys that are not", absent)):
        for name, lookup in (("filter", one_by_one), ("filter, many at once", together), ("view of another node", asked)):
            rate = median(_rate(partial(lookup, keys), len(keys)) for _ in range(rounds))
            wanted = None if lookup is asked else 1.0
            rows.append(Row(f"{what}/s, {name}", rate, WANTED_PER_SECOND, rate / WANTED_PER_SECOND, wanted))
    wrong = len(absent) - len(source.missing(map(hash_of, absent)))
    theory = source.false_positive_rate * len(absent)
    rows.append(Row("keys added/s", filling, WANTED_PER_SECOND, filling / WANTED_PER_SECOND, None))
    rows.append(Row("wrong maybes against theory", wrong, theory, wrong / theory, 2.0, at_most=True))
    rows.append(Row("bytes a key in memory", source.used_bytes / count, 2.0, source.used_bytes / count / 2, None))
    rows.append(Row("bytes a key sent", sent / count, 2.0, sent / count / 2, None))
    return rows


def _received_view(source: CuckooFilter) -> tuple[FilterView, int]:
    """Transfer the filter to a view. Return the view and the bytes transferred."""
    view = FilterView(_FrozenClock())
    link: Any = _Link()
    cursor, size, sequence = Cursor(), 0, 0
    while not cursor.is_at_end(source):
        sequence += 1
        data = cursor.take(source, 0, first=sequence == 1)
        size += len(data)
        view.on_update(link, FilterUpdate(sequence, WHOLE, "default", data))
    return view, size


class _FrozenClock:
    """A frozen clock, so that filters never expire. Reading it costs as much as reading a reactor's."""

    def seconds(self) -> float:
        time.monotonic()
        return 0.0


def _rate(call: Callable[[], object], count: int) -> float:
    started = time.process_time()
    call()
    return count / (time.process_time() - started)
