"""Tags travel with their record: in encodings, replication, snapshots and backups."""

from typing import Any

import pytest

from hypercache.changes.merge import ConflictResolver
from hypercache.changes.outbox import Change
from hypercache.changes.record_batches import apply_records, encode_records_batch
from hypercache.changes.version_vectors import Version
from hypercache.errors import MalformedMessageError
from hypercache.raft_stores.command_replay import Replayer
from hypercache.resp.replies import bulks
from hypercache.slots import slot_of
from hypercache.storage_tier.records import StoredRecord
from hypercache.storage_tier.write_behind.delta_merge import merge_deltas
from hypercache.storage_tier.write_behind.queue import Kind, QueuedChange
from hypercache.store._limits import INVALIDATED_TAGS_MAX_COUNT
from hypercache.transfer.rdb_file import parse_entries
from hypercache.values import Encoded, decoded, encoded
from hypercache.values.hashes import Hash
from hypercache.values.tags import Tagged, pack_tags
from hypercache.wire.messages import BatchedRecord, SlotRecords
from tests.store.stores import NOW, make, stamp_at

TAGS = pack_tags([b"b", b"", b"a"])
VALUES = {"string": b"v", "empty": b"", "hash": Hash([(b"field", b"value")])}
APPEND = bulks([b"APPEND", b"k", b"w"])


@pytest.mark.parametrize("value", VALUES.values(), ids=VALUES)
def test_a_replica_gets_the_tags(value: Any) -> None:
    primary, replica, other = make(replicating=True), make(), make()
    primary.put(b"k", Tagged(value, TAGS), NOW + 5)
    record, keys = primary.record(b"k"), [(b"k", Change(0, primary.stamp, 0))]
    batch = encode_records_batch(primary, keys, 0, ())[0]
    assert [each.value for each in SlotRecords.decode_payload(batch).records] == [record.value]
    assert replica.apply_put(b"k", record.value, record.deadline, record.stamp)
    assert (replica.record(b"k"), replica.tags(b"k"), replica.tag_stats()[:2]) == (record, TAGS, (3, 3))
    assert (apply_records(other, batch, NOW, None), other.record(b"k")) == (-1, record)


@pytest.mark.parametrize(
    "data",
    [
        b"\7",
        b"\7\0\0\0v",
        b"\7\0\3\0\1a",
        b"\7\0\3\0\2a\0v",
        b"\7\0\1\0\0v",
        b"\7\0\6\0\1a\0\1a\0v",
        b"\7\0\6\0\1b\0\1a\0v",
        b"\7\0\3\0\1a\7\0\3\0\1a\0v",
        b"\7\1\3\1\1" + bytes(257) + b"\0v",
        b"\7\0\x63" + pack_tags(bytes((number,)) for number in range(33)) + b"\0v",
    ],
    ids=range(10),
)
def test_damaged_tags_are_rejected(data: bytes) -> None:
    store = make()
    batch = SlotRecords("s", (BatchedRecord(5, NOW << 16 | 1 << 63, 3, 0, b"k", data),)).encode_payload()
    assert apply_records(store, batch, NOW, None) == 0
    with pytest.raises(MalformedMessageError):
        store.apply_put(b"k", Encoded(data), 0, stamp_at(1))
    assert not len(store)


@pytest.mark.parametrize("value", VALUES.values(), ids=VALUES)
def test_a_snapshot_has_the_tags_of_its_time(value: Any) -> None:
    store, loaded = make(), make()
    store.put(b"k", Tagged(value, TAGS))
    frozen = store.freeze()
    store.set_tags(b"k", pack_tags([b"later"]))
    for key, stored, deadline in frozen.records():
        loaded.load(key, decoded(encoded(stored)), deadline)
    assert (encoded(loaded.peek(b"k")), loaded.tags(b"k"), store.tag_stats()[:2]) == (encoded(value), TAGS, (1, 1))


def test_a_delta_keeps_the_tags() -> None:
    store, base = make(), encoded(Tagged(b"v", TAGS))
    store.apply_put(b"k", base, 0, stamp_at(1))
    assert store.apply_commands(b"k", APPEND, 0, stamp_at(2), stamp_at(1), Replayer(pytest.fail).replay)
    queued = [
        QueuedChange(0, StoredRecord("s", b"k", base, 0, 1)),
        QueuedChange(0, StoredRecord("s", b"k", APPEND, 0, 2), Kind.DELTA, 1),
    ]
    assert decoded(merge_deltas(queued).value) == store.record(b"k").held == Tagged(b"vw", TAGS)


def test_a_resolver_sees_plain_values_and_its_result_has_the_tags_of_both() -> None:
    class Joining:
        def resolve(self, store: str, key: bytes, earlier: Version, later: Version) -> Version:
            return Version(earlier.value + later.value, 0, later.stamp, later.vector)

    versions = [Version(encoded(Tagged(tag, pack_tags([tag]))), 0, stamp_at(1), {}) for tag in (b"a", b"b")]
    merged = ConflictResolver("joining", Joining(), pytest.fail).resolve("s", b"k", *versions)
    assert decoded(merged.value) == Tagged(b"ab", pack_tags([b"a", b"b"]))


def test_a_backup_page_has_the_tags_of_each_key() -> None:
    store = make()
    store.put(b"{x}plain", b"v")
    for name, value in VALUES.items():
        store.put(b"{x}" + name.encode(), Tagged(value, TAGS), NOW + 5)
    data, count = store.dump_slot(slot_of(b"x"))
    found = {key.name[3:].decode(): (key.deadline, list(key.tags)) for key in parse_entries(data)}
    assert (count, found) == (4, {"plain": (0, []), **dict.fromkeys(VALUES, (NOW + 5, [b"", b"a", b"b"]))})


class Backing:
    solo = False

    def keeps(self, slot: int, key: bytes) -> bool:
        return False


def test_eviction_deletes_a_tagged_key_from_the_storage_tier_too() -> None:
    store = make("lru", replicating=True)
    store.backing = Backing()
    store.put(b"tagged", Tagged(b"v", TAGS))
    store.put(b"plain", b"v")
    store.dirty.clear()
    assert store.evict_among(b"\1" * 16384, 2) == 2
    assert (store.is_evicted(b"plain"), store.is_evicted(b"tagged"), store.tag_stats()) == (True, False, (0, 0, 0))
    assert store.tombstone(b"tagged")


def test_a_record_that_was_invalidated_while_it_was_not_in_memory_is_deleted_when_it_is_loaded() -> None:
    store, value = make(replicating=True), encoded(Tagged(b"v", TAGS))
    store.backing = Backing()
    store.observe(stamp_at(5))
    store.invalidate_unloaded([b"a"])
    assert not store.apply_reload(b"before", value, 0, stamp_at(1))
    assert store.tombstone(b"before") > stamp_at(1)
    assert b"before" in store.dirty
    assert store.apply_reload(b"after", value, 0, stamp_at(9))
    assert store.apply_reload(b"other", encoded(Tagged(b"v", pack_tags([b"c"]))), 0, stamp_at(1))
    store.invalidate_unloaded([b"%d" % number for number in range(INVALIDATED_TAGS_MAX_COUNT)])
    assert not store.apply_reload(b"forgotten", value, 0, stamp_at(1))
    assert store.apply_reload(b"untagged", b"v", 0, stamp_at(1))
