"""Splitting a unit by the standby's ring."""

import random

import pytest

from hypercache.changes.record_batches import count_in_batch, split_batch
from hypercache.changes.record_codec import RECORD, entry
from hypercache.errors import MalformedMessageError, RemoteError
from hypercache.remote.messages import Query, Section
from hypercache.remote.standby.split import split_section
from hypercache.slots import SLOTS, slot_of
from hypercache.wire.messages import SlotRecords

PRIMARIES = tuple(1 + slot % 3 for slot in range(SLOTS))
NODES = frozenset(PRIMARIES)
RNG = random.Random(1)
RECORDS = tuple(entry(RECORD, RNG.randbytes(size), 1 << 80, size, RNG.randbytes(size)) for size in range(60))
BATCH = SlotRecords("store", RECORDS).encode_payload()


def test_each_primary_gets_the_records_of_its_slots_in_order() -> None:
    parts = split_batch(BATCH, PRIMARIES)
    expected = {node: tuple(each for each in RECORDS if PRIMARIES[slot_of(each.key)] == node) for node in NODES}
    assert {node: SlotRecords.decode_payload(data) for node, data in parts.items()} == {
        node: SlotRecords("store", records) for node, records in expected.items()
    }
    assert sum(map(count_in_batch, parts.values())) == len(RECORDS)


@pytest.mark.parametrize("data", [b"", BATCH[:7], BATCH[:-1], BATCH + b"x"], ids=["empty", "head", "short", "long"])
def test_batch_of_the_wrong_size_is_refused(data) -> None:
    with pytest.raises(MalformedMessageError):
        split_batch(data, PRIMARIES)


def test_flush_goes_to_all_primaries() -> None:
    assert split_section(Section("store", floor=b"f"), PRIMARIES, NODES).keys() == NODES


def test_store_with_transactions_across_slots_is_never_split() -> None:
    section = Section("store", is_whole=True, batches=[BATCH])
    assert split_section(section, (2,) * SLOTS, frozenset({2})) == {2: section}
    with pytest.raises(RemoteError, match="still being unsharded"):
        split_section(section, PRIMARIES, NODES)


@pytest.mark.parametrize("query", [Query(digests={SLOTS: 1}), Query(summaries={-1: b""}), Query(empty=b"\xff\xff")])
def test_slot_out_of_range_is_refused(query) -> None:
    with pytest.raises(RemoteError, match="out of range"):
        split_section(Section("store", query=query), (2,) * SLOTS, frozenset({2}))
