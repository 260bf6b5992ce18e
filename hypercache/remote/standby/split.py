"""Splits the sections of a unit by the primaries of their slots."""

from collections import defaultdict
from typing import TYPE_CHECKING

from hypercache.changes.record_batches import split_batch
from hypercache.errors import RemoteError
from hypercache.remote.messages import Query, Section
from hypercache.ring.view import NO_NODE
from hypercache.slots import SLOTS, numbered, numbers_in, slot_of

if TYPE_CHECKING:
    from collections.abc import Sequence


def split_section(section: Section, primaries: Sequence[int], nodes: frozenset[int]) -> dict[int, Section]:
    """Return a section for each primary that it concerns. ``nodes`` has all of them. Raises RemoteError."""
    query = section.query
    if query is not None and not all(0 <= slot < SLOTS for slot in (*query.digests, *query.summaries, *numbers_in(query.empty))):
        raise RemoteError("malformed unit: a slot is out of range")
    if len(nodes) == 1 and NO_NODE not in nodes:
        return dict.fromkeys(nodes, section)
    if section.is_whole:
        raise RemoteError(f"store '{section.store}' is still being unsharded at the standby")
    parts: dict[int, Section] = defaultdict(lambda: Section(section.store, section.identity, floor=section.floor))
    for batch in section.batches:
        for node_id, some in split_batch(batch, primaries).items():
            parts[node_id].batches.append(some)
    for record in section.large:
        parts[primaries[slot_of(record.key)]].large.append(record)
    for node_id, share in _split_query(query, primaries).items() if query is not None else ():
        parts[node_id].query = share
    if NO_NODE in parts:
        raise RemoteError("some slots of the standby have no primary")
    return {node_id: parts[node_id] for node_id in (nodes - {NO_NODE} if section.floor else parts)}


def _split_query(query: Query, primaries: Sequence[int]) -> dict[int, Query]:
    queries: dict[int, Query] = defaultdict(Query)
    empty: dict[int, list[int]] = defaultdict(list)
    for slot in numbers_in(query.empty):
        empty[primaries[slot]].append(slot)
    for node_id, slots in empty.items():
        queries[node_id].empty = numbered(slots)
    for slot, digest in query.digests.items():
        queries[primaries[slot]].digests[slot] = digest
    for slot, summary in query.summaries.items():
        queries[primaries[slot]].summaries[slot] = summary
    return queries
