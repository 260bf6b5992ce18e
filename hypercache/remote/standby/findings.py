"""How a standby's records differ from what a `Section` says of the source."""

import struct
from typing import TYPE_CHECKING, Final

from hypercache.changes.record_codec import stamp_in, value_in
from hypercache.changes.stamps import joined
from hypercache.remote.messages import HASH_BYTES, Finding, stamp_bytes
from hypercache.replication.sync.diff import keys_of
from hypercache.replication.sync.pulls import later
from hypercache.slots import flags_of, numbered, numbers_in, slots_in
from hypercache.wire.messages import SlotRecords

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

    from hypercache.remote.messages import Query, Section
    from hypercache.store import Store

_SUMMARY_ENTRY: Final = struct.Struct(">QQQ")


def note_conflicts(store: Store, section: Section, applied: Container[bytes], finding: Finding) -> None:
    """Add the keys whose records or deletions have lost against a later stamp here."""
    for key, stamp, is_live in _versions_in(section, store.now_ms):
        if key in applied or stamp <= store.floor:
            continue
        current = store.table.stamp_of(key)
        if current > stamp or (is_live and not current):
            finding.newer[key] = stamp_bytes(current or store.tombstone(key))


def _versions_in(section: Section, now_ms: int) -> Iterator[tuple[bytes, int, bool]]:
    """Yield each key with its stamp, and whether it should exist."""
    for batch in section.batches:
        for record in SlotRecords.decode_payload(batch).records:
            yield record.key, stamp_in(record), value_in(record) is not None and not 0 < record.deadline <= now_ms
    for each in section.large:
        yield each.key, int.from_bytes(each.stamp), not 0 < each.deadline <= now_ms


def answer_query(store: Store | None, query: Query, cut_ms: int, finding: Finding) -> None:
    """Add the slots and keys that differ. ``cut_ms`` is the time of the query at the source."""
    differing: list[int] = []
    missing = []
    if store is not None and query.empty and store.count:
        differing += slots_in(flags_of(numbers_in(query.empty)) & int.from_bytes(store.table.slots(False)))
    for slot, digest in query.digests.items():
        if store is None or not (store.count_in_slot(slot) or store.slot_keys(slot)):
            missing.append(slot)
        elif store.slot_digest(slot) != digest:
            differing.append(slot)
    finding.differing, finding.missing = numbered(differing), numbered(missing)
    wanted = []
    for slot, summary in query.summaries.items():
        source = {key_hash: joined(hlc, origin) for key_hash, hlc, origin in _SUMMARY_ENTRY.iter_unpack(summary)}
        own = {} if store is None else dict(store.table.stamps(slot))
        wanted += later(source, own)
        if store is None:
            continue
        _note_tombstones(store, slot, {key_hash: source[key_hash] for key_hash in source.keys() - own.keys()}, finding)
        for key in keys_of(store, (slot,), set(later(own, source))):
            # A key that has expired on both sides needs no deletion.
            if (deadline := store.table.deadline(key)) is not None and not 0 < deadline <= min(cut_ms, store.now_ms):
                finding.newer[key] = stamp_bytes(store.table.stamp_of(key))
    finding.wanted = b"".join([each.to_bytes(HASH_BYTES) for each in wanted])


def _note_tombstones(store: Store, slot: int, lacking: dict[int, int], finding: Finding) -> None:
    """Add the keys whose records would lose against a tombstone here. The rest of their unit would be half a transaction."""
    if lacking and store.tombstones:
        buried = {key_hash for key_hash, stamp in store.slot_summary(slot) if key_hash in lacking and stamp >= lacking[key_hash]}
        finding.newer.update({key: stamp_bytes(store.tombstone(key)) for key in keys_of(store, (slot,), buried)})
