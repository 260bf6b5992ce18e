"""Recovery of a node's stores at startup, and rejection of corrupt files."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.errors import ConfigurationError, LogDamagedError
from hypercache.limits import TOMBSTONE_TTL_SECONDS
from hypercache.persistence.segments import segment_name
from hypercache.persistence.stores import log, records
from hypercache.persistence.stores.records import Batch
from hypercache.persistence.stores.segments import ALWAYS, StoreSegments, snapshot_name
from hypercache.resp.replies import bulks
from hypercache.slots import slot_of
from hypercache.store import Keyspace
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.values import Encoded
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.wire import Operation
from hypercache.wire.inspector import Inspection
from hypercache.wire.messages import LogBatch
from tests.persistence.stores.nodes import EPOCH_MS, NODE, StoreNode, client_of, copied, log_files, snapshot_files
from tests.store.counters import Counter

if TYPE_CHECKING:
    from hypercache.persistence.disk import Disk
    from hypercache.store import Store

LOG = ("mode=log", "fsync=always", "segment=65536")


def written(*settings: str, turns: int = 3) -> StoreNode:
    node = StoreNode(SimulatedDisk(), *(settings or LOG))
    for turn in range(turns):
        for key in range(4):
            node.store.put(b"%d:%d" % (turn, key), b"value of %d" % key)
        node.settle()
    return node


def with_resolver(node: StoreNode) -> Store:
    node.keyspace.define("shared", maxmemory=0, policy=node.keyspace.policy, ttl_ms=0, conflict_resolver=object())
    return node.keyspace.stores["shared"]


def last_batch_at(disk: Disk, name: str) -> tuple[int, int]:
    """Return the start offset of the last non-empty batch and the end offset of the file's content."""
    data = disk.read(name, 0, disk.size(name)).rstrip(b"\0")
    mark = LogBatch(0).encode_frame()[:10]
    last = data.rfind(mark)
    return data.rfind(mark, 0, last) + 22, last + 22


def test_a_restart_finds_values_deadlines_stamps_deletions_and_floors_as_they_were() -> None:
    node = written()
    store = node.store
    store.put(b"until", b"x", node.now_ms + 60_000)
    store.put(b"longer", b"y" * 3000)
    node.settle()
    store.set_deadline(b"longer", node.now_ms + 90_000)
    store.delete(b"0:1")
    node.settle()
    other = node.keyspace.by_index(3)
    assert other is not None
    other.put(b"before", b"1")
    node.settle()
    other.flush()
    other.put(b"after", b"2")
    node.settle()
    before, tombstone, floor = node.held(), store.tombstone(b"0:1"), other.floor
    assert before[b"longer"][1] == node.now_ms + 90_000

    again = node.again(*LOG, disk=copied(node.disk))
    assert again.held() == before
    assert again.store.tombstone(b"0:1") == tombstone != 0
    assert again.held("db3").keys() == {b"after"}
    assert again.keyspace.stores["db3"].floor == floor != 0
    assert again.store.stamp >= max(stamp for _, _, stamp in before.values())


@pytest.mark.parametrize("saved", [False, True])
def test_restart_recovers_version_vectors_of_records_and_tombstones(saved: bool) -> None:
    node = written(turns=0)
    store = with_resolver(node)
    stamp = store.next_stamp()
    for key, value in ((b"small", b"v"), (b"large", b"v" * 3_000_000), (b"gone", b"v")):
        store.apply_version(key, value, 0, stamp, {5: stamp >> 64, 6: 17})
        store.put(key, value)
    store.delete(b"gone")
    store.put(b"ours", b"v")
    node.settle()
    if saved:
        node.save()
        store.put(b"small", b"w")
        node.settle()
    before = {key: store.version(key) for key in (b"small", b"large", b"gone", b"ours")}
    assert all(each is not None and len(each.vector) == (1 if key == b"ours" else 3) for key, each in before.items())
    again = with_resolver(node.again(*LOG, disk=copied(node.disk)))
    assert {key: again.version(key) for key in before} == before


def test_a_loaded_tombstone_stays_until_replication_lets_it_go() -> None:
    node = written()
    node.store.delete(b"0:1")
    node.settle()
    tombstone = node.store.tombstone(b"0:1")
    node.clock.advance(3 * TOMBSTONE_TTL_SECONDS)
    again = node.again(*LOG).store
    again.maintain(lambda: False)
    assert again.tombstone(b"0:1") == tombstone != 0
    again.forgets_until = tombstone
    again.maintain(lambda: False)
    assert again.tombstone(b"0:1") == 0


def test_vector_of_a_write_does_not_age_while_the_node_is_down() -> None:
    node = written(turns=0)
    store = with_resolver(node)
    stamp = store.next_stamp()
    for key in (b"written", b"merged"):
        store.apply_version(key, b"v", 0, stamp, {5: stamp >> 64, 6: 17}, relay=True)
    store.put(b"written", b"w")
    node.settle()
    before = store.version(b"written")
    node.clock.advance(3 * TOMBSTONE_TTL_SECONDS)
    again = with_resolver(node.again(*LOG))
    again.maintain(lambda: False)
    assert again.version(b"written") == before
    assert again.vector_of(b"merged", stamp) == {5: stamp >> 64}
    again.advance(again.now_ms + int(TOMBSTONE_TTL_SECONDS * 1000) + 1)
    assert again.vector_of(b"written", before.stamp) is None


def test_restart_drops_expired_keys_and_honors_a_removed_deadline() -> None:
    node = written(turns=0)
    node.store.put(b"short", b"x", node.now_ms + 1_000)
    node.store.put(b"saved", b"y" * 3000, node.now_ms + 1_000)
    node.settle()
    node.store.set_deadline(b"saved", 0)
    node.settle()
    node.clock.advance(10)
    again = node.again(*LOG)
    assert again.held().keys() == {b"saved"}
    assert again.held()[b"saved"][1] == 0


def test_new_stamps_exceed_recovered_ones_after_a_backward_clock_step() -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    node.store.observe((EPOCH_MS + 50_000) << 80)
    node.store.put(b"key", b"old")
    node.settle()
    again = node.again(*LOG)
    again.store.put(b"key", b"new")
    again.settle()
    assert again.again(*LOG, boot=3).held()[b"key"][0] == b"new"


def test_undefined_stores_are_retained_until_they_are_defined() -> None:
    node = written(turns=0)
    policy = node.keyspace.policy
    node.keyspace.define("orders", maxmemory=0, policy=policy, ttl_ms=0)
    node.keyspace.define("carts", maxmemory=0, policy=policy, ttl_ms=0)
    for name in ("orders", "carts"):
        node.keyspace.stores[name].put(b"key", name.encode())
    node.settle()
    node.save()
    again = node.again(*LOG)
    assert again.keyspace.named("orders") is None
    assert again.keyspace.undefined.keys() == {"orders", "carts"}
    assert again.save() is None
    third = again.again(*LOG, boot=3)
    assert third.keyspace.define("orders", maxmemory=0, policy=policy, ttl_ms=0)
    assert third.held("orders")[b"key"][0] == b"orders"
    # A store recreated under the same name starts empty.
    floor = third.store.next_stamp()
    assert third.keyspace.define("carts", maxmemory=0, policy=policy, ttl_ms=0, floor=floor)
    assert third.held("carts") == {}
    assert not third.keyspace.undefined


@pytest.mark.medium
@pytest.mark.parametrize("settings", [LOG, ("mode=log", "fsync=everysec"), ("mode=log", "fsync=no"), ("mode=snapshot",)])
def test_writes_to_a_named_store_survive_repeated_restarts(settings: tuple[str, ...]) -> None:
    def defined(node: StoreNode) -> Store:
        node.keyspace.define("books", maxmemory=0, policy=node.keyspace.policy, ttl_ms=0, created=5)
        return node.keyspace.stores["books"]

    node = StoreNode(SimulatedDisk(), *settings)
    for boot, key in ((2, b"first"), (3, b"second"), (4, b"third")):
        defined(node).put(key, b"value")
        node.settle()
        node.stop()
        node = node.again(*settings, boot=boot)
    defined(node)
    assert node.held("books").keys() == {b"first", b"second", b"third"}


def test_a_store_that_was_dropped_meanwhile_does_not_come_back() -> None:
    node = written(turns=0)
    node.keyspace.define("orders", maxmemory=0, policy=node.keyspace.policy, ttl_ms=0)
    node.keyspace.stores["orders"].put(b"key", b"value")
    node.settle()
    again = node.again(*LOG)
    again.keyspace.drop("orders", None)
    again.save()
    assert not again.again(*LOG, boot=3).keyspace.undefined


@pytest.mark.medium
def test_large_value_is_persisted_in_chunks() -> None:
    node = written(turns=0)
    value = bytes(range(256)) * (80 << 10)
    node.store.put(b"large", value, node.now_ms + 99_000)
    node.settle()
    deadline, stamp = node.held()[b"large"][1:]
    again = node.again(*LOG)
    assert again.held()[b"large"] == (value, deadline, stamp)
    again.save()
    assert again.again(*LOG, boot=3).held()[b"large"] == (value, deadline, stamp)


@pytest.mark.parametrize("saved", [False, True])
@pytest.mark.parametrize("part_bytes", [records.PERSIST_PART_BYTES, 2])
@pytest.mark.parametrize("value", [Counter(7, 5), ExpiringHash([(b"a", b"1"), (b"b", b"2")], {b"a": EPOCH_MS + 10**6})])
def test_typed_value_is_persisted(value: object, saved: bool, part_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(records, "PERSIST_PART_BYTES", part_bytes)
    node = written(turns=1)
    node.store.put(b"typed", value, node.now_ms + 99_000)
    node.settle()
    if saved:
        node.save()
    again = node.again(*LOG)
    assert again.held() == node.held()
    assert again.store.peek(b"typed") == value
    assert again.store.soonest == node.store.soonest


def test_unknown_value_type_is_rejected_with_its_offset() -> None:
    disk = SimulatedDisk()
    segments = StoreSegments(disk, NODE, 1, fsync=2, segment_bytes=1 << 16)
    segments.begin(0)
    begin = segments.size
    batch = Batch()
    batch.put(b"default", b"key", Encoded(b"\x4dvalue"), 0, EPOCH_MS << 80 | NODE)
    segments.write(batch.take())
    with pytest.raises(LogDamagedError, match=f"at byte {begin}: unknown value type code 77"):
        StoreNode(disk, *LOG, boot=2)


def test_the_inspector_prints_every_file() -> None:
    node = written()
    node.save()
    node.store.put(b"key", b"y" * 2000)
    node.settle()
    node.store.set_deadline(b"key", node.now_ms + 1000)
    node.settle()
    node.stop()
    for name in (*snapshot_files(node.disk), *log_files(node.disk)):
        inspection = Inspection([node.disk.read(name, 0, node.disk.size(name))])
        rows = list(inspection.rows())
        assert inspection.sound, rows
        assert rows[0]["name"] == "StoreFile"
        assert rows[-1]["name"] == "LogBatch"


@pytest.mark.parametrize("fsync", ["always", "everysec"])
def test_truncated_last_batch_is_dropped_entirely(fsync: str) -> None:
    node = written(*LOG, f"fsync={fsync}")
    name = log_files(node.disk)[-1]
    before = node.held()
    begin, end = last_batch_at(node.disk, name)
    last = {key for key in before if key.startswith(b"2:")}
    for size in (begin, begin + 1, begin + 13, begin + 14, begin + 60, end - 23, end - 22, end - 13):
        disk = copied(node.disk)
        file = disk.open(name)
        file.truncate(size)
        # A crash keeps the preallocated space. Only a version without manifests could leave a shorter file.
        if size % 2:
            file.reserve(65536)
        else:
            disk.remove("stores.json")
        again = node.again(*LOG, f"fsync={fsync}", disk=disk)
        assert again.held().keys() == before.keys() - last, size
        # The truncation is permanent: new writes follow the last complete batch.
        again.store.put(b"new", b"x")
        again.settle()
        assert again.again(*LOG, f"fsync={fsync}", boot=3).held().keys() == before.keys() - last | {b"new"}


def test_batch_with_only_a_damaged_end_marker_is_recovered() -> None:
    node = written()
    name = log_files(node.disk)[-1]
    _, end = last_batch_at(node.disk, name)
    disk = copied(node.disk)
    disk.damage(name, end - 1)
    again = node.again(*LOG, disk=disk)
    assert again.held() == node.held()
    assert again.again(*LOG, boot=3).held() == node.held()


def test_bit_flip_in_acknowledged_data_is_rejected_with_file_and_offset() -> None:
    node = written()
    name = log_files(node.disk)[-1]
    begin, end = last_batch_at(node.disk, name)
    for at in (4, 20, 60, begin - 30, begin + 2, begin + 20, begin + 80, end - 30):
        disk = copied(node.disk)
        disk.damage(name, at)
        with pytest.raises(LogDamagedError, match=name) as refused:
            node.again(*LOG, disk=disk)
        assert refused.value.offset <= at
        assert disk.read(name, 0, disk.size(name)) != b""


def test_hole_is_a_torn_write_after_the_last_sync_and_corruption_before_it() -> None:
    disk = SimulatedDisk()
    segments = StoreSegments(disk, NODE, 1, fsync=1, segment_bytes=1 << 16)
    segments.begin(0)
    places = []
    for number in range(6):
        batch = Batch()
        batch.put(b"default", b"key%d" % number, b"v" * 1500, 0, EPOCH_MS << 80 | number + 1)
        places.append(segments.end)
        segments.append_unsynced(batch.take())
        if number == 2:
            segments.sync()
    name = segment_name(1)

    def with_hole(at: int) -> SimulatedDisk:
        other = copied(disk)
        sector = -(-at // 512) * 512
        data = bytearray(other.read(name, 0, other.size(name)))
        data[sector : sector + 512] = bytes(512)
        file = other.create(name)
        file.append(bytes(data))
        file.sync()
        return other

    for number in (3, 4, 5):
        again = StoreNode(with_hole(places[number] + 40), *LOG, boot=2)
        assert again.held().keys() == {b"key%d" % before for before in range(number)}
    for number in (0, 1, 2):
        with pytest.raises(LogDamagedError):
            StoreNode(with_hole(places[number] + 40), *LOG, boot=2)


def stamp_of(version: int) -> int:
    return (EPOCH_MS << 16) + version << 64 | NODE


def with_orphan(change: str) -> Batch:
    """Return a batch with version 1 of a key, and a change from version 2 to 3."""
    batch = Batch()
    batch.put(b"default", b"key", b"an old value", 0, stamp_of(1))
    if change == "deadline":
        batch.expire(b"default", b"key", EPOCH_MS + 5000, stamp_of(3), stamp_of(2))
    else:
        batch.put_delta(b"default", b"key", 0, (stamp_of(2), stamp_of(3), bulks([b"APPEND", b"key", b"!"])))
    return batch


def recovered_from(batch: Batch) -> StoreNode:
    disk = SimulatedDisk()
    segments = StoreSegments(disk, NODE, 1, fsync=ALWAYS, segment_bytes=1 << 16)
    segments.begin(0)
    segments.write(batch.take())
    return StoreNode(disk, *LOG, boot=2)


@pytest.mark.parametrize("change", ["deadline", "delta"])
@pytest.mark.parametrize("version", [2, 3])
def test_a_change_without_its_base_removes_the_old_value_and_lets_a_replica_restore_the_key(change: str, version: int) -> None:
    node = recovered_from(with_orphan(change))
    assert node.held() == {}
    # Anti-entropy would spread a tombstone to a replica with version 2, and not fetch version 3.
    assert node.store.slot_summary(slot_of(b"key")) == []
    assert node.store.apply_put(b"key", b"restored", 0, stamp_of(version))
    node.settle()
    assert node.again(*LOG, boot=3).held() == {b"key": (b"restored", 0, stamp_of(version))}


def test_a_missing_segment_is_refused() -> None:
    node = StoreNode(SimulatedDisk(), *LOG, "segment=4096")
    for number in range(40):
        node.store.put(b"key%d" % number, b"v" * 1000)
        node.settle()
    names = log_files(node.disk)
    assert len(names) > 6
    for gone in names[:-1]:
        disk = copied(node.disk)
        disk.remove(gone)
        with pytest.raises(LogDamagedError, match="missing"):
            node.again(*LOG, disk=disk)


def test_a_snapshot_without_the_log_that_follows_it_or_without_its_end_is_refused() -> None:
    node = written()
    node.save()
    disk = copied(node.disk)
    for name in (*log_files(disk), "stores.json"):
        disk.remove(name)
    with pytest.raises(LogDamagedError, match="the log that follows the snapshot is missing"):
        node.again(*LOG, disk=disk)
    name = snapshot_files(node.disk)[0]
    size = node.disk.size(name)
    for cut in (10, 60, size // 2, size - 22, size - 1):
        disk = copied(node.disk)
        disk.open(name).truncate(cut)
        with pytest.raises(LogDamagedError, match=name):
            node.again(*LOG, disk=disk)
    for at in range(0, size, 23):
        disk = copied(node.disk)
        disk.damage(name, at)
        with pytest.raises((LogDamagedError, ConfigurationError)):
            node.again(*LOG, disk=disk)


def test_the_files_of_another_node_and_of_another_format_are_refused() -> None:
    node = written()
    with pytest.raises(ConfigurationError, match="of node 7"):
        StoreNode(copied(node.disk), *LOG, boot=2, node_id=8)


def test_segment_with_a_torn_header_is_treated_as_unused() -> None:
    node = written()
    for size in (0, 1, 20, 60):
        disk = copied(node.disk)
        file = disk.create(segment_name(2), 4096)
        file.append(node.disk.read(segment_name(1), 0, size))
        file.sync()
        disk.sync()
        again = node.again(*LOG, disk=disk)
        assert again.held() == node.held()


def test_leftovers_of_a_snapshot_that_was_not_finished_are_removed() -> None:
    node = written()
    disk = copied(node.disk)
    disk.create("snapshot.part").append(b"half of it")
    again = node.again(*LOG, disk=disk)
    assert again.held() == node.held()
    assert "snapshot.part" not in disk.names()


@pytest.mark.parametrize(
    ("fsync", "ended", "boot", "complete"),
    [
        ("always", False, 2, True),
        ("always", True, 2, True),
        ("everysec", False, 2, False),
        ("everysec", True, 2, True),
        ("no", False, 2, False),
        ("no", True, 2, True),
        # A boot in between persisted nothing, so its acknowledged writes are missing.
        ("always", False, 3, False),
        ("everysec", True, 3, False),
    ],
)
def test_recovery_reports_whether_all_acknowledged_writes_are_present(fsync: str, ended: bool, boot: int, complete: bool) -> None:
    node = written(*LOG, f"fsync={fsync}")
    assert node.kept.complete
    if ended:
        node.stop()
    again = node.again(*LOG, f"fsync={fsync}", boot=boot)
    assert again.kept.complete is complete
    assert again.kept.last_loaded_change() >= max(stamp for _, _, stamp in node.held().values())


def test_empty_directory_is_complete_only_at_the_first_boot() -> None:
    assert StoreNode(SimulatedDisk(), *LOG, boot=1).kept.complete
    assert not StoreNode(SimulatedDisk(), *LOG, boot=2).kept.complete


def test_log_and_snapshot_modes_read_each_others_files() -> None:
    node = written(turns=2)
    as_snapshot = node.again("mode=snapshot", "segment=65536")
    assert as_snapshot.held() == node.held()
    as_snapshot.store.put(b"more", b"x")
    as_snapshot.settle()
    assert as_snapshot.save() is None
    assert not log_files(node.disk)
    as_log = as_snapshot.again(*LOG, boot=3)
    assert as_log.held() == as_snapshot.held()
    as_log.store.put(b"still more", b"x")
    as_log.settle()
    assert as_log.again("mode=snapshot", boot=4).held() == as_log.held()


def test_data_commands_get_loading_errors_during_recovery_and_ping_works() -> None:
    node = written(turns=200)
    again = StoreNode(copied(node.disk), *LOG, boot=2, tick=0.01, start=False)
    again.begin()
    client = client_of(again)
    replies = set()
    while not again.loaded:
        assert client.run("ping") == b"+PONG\r\n"
        assert client.run("select", 1) == b"+OK\r\n"
        for words in (("get", "0:1"), ("set", "a", "b"), ("dbsize",), ("del", "x"), ("flushall",), ("keys", "*")):
            replies.add(client.run(*words))
        assert client.run("select", 0) == b"+OK\r\n"
        replies.add(client.run("set", "0:1", "new"))
        assert again.kept.stats()["loading"] == 1
        again.clock.advance(0)
    assert len(replies) == 1
    assert replies.pop().startswith(b"-LOADING ")
    assert client.run("get", "0:1") == b"$10\r\nvalue of 1\r\n"
    assert again.held() == node.held()
    assert again.keyspace.by_name("db1") is not None
    assert again.kept.stats()["loading"] == 0


def test_recovered_records_do_not_count_as_changes() -> None:
    node = written()
    again = node.again(*LOG)
    again.settle()
    assert again.kept.stats()["rdb_changes_since_last_save"] == 0
    assert again.kept.stats()["hypercache_log_batches"] == 0
    assert snapshot_name(1) not in again.disk.names()


@pytest.mark.medium
def test_writes_after_the_clock_correction_of_an_earlier_release_win_on_recovery(monkeypatch: pytest.MonkeyPatch) -> None:
    node = StoreNode(SimulatedDisk(), "mode=log")
    node.settle()
    node.keyspace.advance(node.now_ms + 3_600_000)
    for key in (b"kept", b"changed", b"deleted", b"expires"):
        node.store.put(key, b"early")
    node.changes.schedule_dispatch()
    node.work()
    node.keyspace.advance(node.now_ms)
    limit, add_changes = (node.now_ms + 60_000) << 80, log._add_changes

    def add_marker(batch: Batch, *args: Any) -> None:
        monkeypatch.undo()
        batch._add(Operation.APPLY, 0, b"default", b"", records._CORRECTED, limit)
        add_changes(batch, *args)

    monkeypatch.setattr(log, "_add_changes", add_marker)
    node.store.rewind_stamps(limit)
    node.store.put(b"changed", b"late")
    node.store.delete(b"deleted")
    node.store.set_deadline(b"expires", node.now_ms + 10_000)
    node.settle()
    again = node.again("mode=log", disk=copied(node.disk))
    assert again.held() == node.held()
    assert again.store.get(b"changed") == b"late"


def test_the_logged_evictions_of_a_full_node_displace_no_keys_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    node = written(turns=0)
    for number in range(6000):
        node.store.put(b"%d" % number, bytes(100))
        node.store.delete(b"%d" % (number - 1000))
        if not number % 500:
            node.settle()
    node.settle()
    limit = node.store.table.used_bytes + 300_000
    monkeypatch.setattr("tests.persistence.stores.nodes.Keyspace", lambda **options: Keyspace(maxmemory=limit, **options))
    again = node.again(*LOG, disk=copied(node.disk))
    assert (again.store.count, again.keyspace.used_bytes() <= limit) == (node.store.count, True)
    assert (again.store.tombstone(b"4999") > 0, again.store.tombstone(b"0"), again.store.tombstones_lost) == (True, 0, 0)


def test_the_synced_epochs_of_an_old_quorum_store_are_skipped() -> None:
    batch = Batch()
    batch._add(
        int(Operation.APPLY), 0, b"default", b"", b"*2\r\n$17\r\nHYPERCACHE.LEVELS\r\n$10\r\n%b\r\n" % bytes(10), stamp_of(1)
    )
    batch.delete(b"default", b"k", stamp_of(2))
    assert recovered_from(batch).store.tombstone(b"k") == stamp_of(2)
