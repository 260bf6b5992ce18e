"""Append-only log of a node's stores: contents, durability, delayed replies and disk failures."""

import errno
import os
import random
from copy import deepcopy
from typing import TYPE_CHECKING

import pytest

from hypercache.errors import StorageError
from hypercache.persistence.stores.fsync_guard import MISCONF
from hypercache.persistence.stores.log import NOT_KEPT
from hypercache.resp.replies import error
from hypercache.slots import slot_of
from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.stores.nodes import StoreNode, client_of, copied, log_files, records_in
from tests.store.large_values import CHANGES

if TYPE_CHECKING:
    from hypercache.wire.messages import ReplicateData

ALWAYS = ("mode=log", "fsync=always", "segment=65536")
EVERYSEC = ("mode=log", "fsync=everysec", "segment=65536")


def told(disk: SimulatedDisk) -> list[ReplicateData]:
    return [record for name in log_files(disk) for record in records_in(disk, name)]


class Door:
    """Client that collects its replies, including delayed ones."""

    def __init__(self, node: StoreNode) -> None:
        self.client = client_of(node)
        self.out = b""
        self.client.on_ready = self._ready

    def send(self, *words: bytes | str | int) -> None:
        self.out += self.client.run(*words)

    def _ready(self) -> None:
        self.out += self.client.raw(b"")

    def take(self) -> bytes:
        taken, self.out = self.out, b""
        return taken


def test_one_iteration_takes_one_write_and_one_sync() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *ALWAYS)
    writes, syncs = disk.writes, disk.syncs
    for number in range(100):
        node.store.put(b"%d" % number, b"value")
        node.keyspace.by_index(2).put(b"%d" % number, b"value")  # type: ignore[union-attr]
    node.settle()
    assert (disk.writes - writes, disk.syncs - syncs) == (1, 1)
    assert len(told(disk)) == 200


def test_hot_key_is_logged_once_per_iteration_with_its_latest_value() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *ALWAYS)
    for number in range(100):
        node.store.put(b"key", b"%d" % number)
    node.settle()
    assert [record.value for record in told(disk)] == [b"99"]


def test_replies_to_writes_wait_for_the_disk_and_reads_do_not() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    writer, reader = Door(node), Door(node)
    writer.send("set", "key", "value")
    assert writer.take() == b""
    reader.send("get", "key")
    assert reader.take() == b"$5\r\nvalue\r\n"
    node.turn()
    assert writer.take() == b""
    syncs = node.disk.syncs  # type: ignore[attr-defined]
    node.work()
    assert writer.take() == b"+OK\r\n"
    assert node.disk.syncs == syncs + 1  # type: ignore[attr-defined]
    # A command that changed nothing does not wait once everything is durable.
    writer.send("setnx", "key", "other")
    assert writer.take() == b":0\r\n"


def test_writes_during_a_sync_share_the_next_sync() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    doors = [Door(node) for _ in range(10)]
    doors[0].send("set", "first", "value")
    node.turn()
    syncs = node.disk.syncs  # type: ignore[attr-defined]
    for number, door in enumerate(doors[1:]):
        door.send("set", f"key{number}", "value")
        node.turn()
    assert node.journal.work()
    assert doors[0].take() == b"+OK\r\n"
    assert [door.take() for door in doors[1:]] == [b""] * 9
    node.work()
    assert [door.take() for door in doors[1:]] == [b"+OK\r\n"] * 9
    assert node.disk.syncs == syncs + 2  # type: ignore[attr-defined]


def test_write_is_not_acknowledged_by_an_earlier_sync_that_ends_in_its_iteration() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    first, second = Door(node), Door(node)
    first.send("set", "a", "1")
    node.turn()
    second.send("set", "b", "2")
    # The first write's sync ends before the second write's iteration does.
    assert node.journal.work()
    assert first.take() == b"+OK\r\n"
    assert second.take() == b""
    syncs = node.disk.syncs
    node.work()
    assert (second.take(), node.disk.syncs) == (b"+OK\r\n", syncs + 1)


def test_everysec_syncs_once_per_second_without_delaying_replies() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *EVERYSEC)
    door = Door(node)
    door.send("set", "key", "value")
    assert door.take() == b"+OK\r\n"
    syncs = disk.syncs
    node.turn()
    assert len(told(disk)) == 1
    node.clock.advance(0.5)
    assert not node.journal.waiting
    node.clock.advance(0.6)
    assert len(node.journal.waiting) == 1
    # Appending does not wait for the sync.
    door.send("set", "key", "other")
    node.turn()
    assert len(told(disk)) == 2
    node.work()
    assert disk.syncs == syncs + 1
    node.pass_time(1.5)
    assert disk.syncs == syncs + 2
    node.pass_time(5)
    assert disk.syncs == syncs + 2


def test_with_fsync_no_nothing_is_made_durable_until_a_segment_ends() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, "mode=log", "fsync=no", "segment=4096")
    syncs = disk.syncs
    node.store.put(b"key", b"value")
    node.settle()
    node.pass_time(10)
    assert disk.syncs == syncs
    for number in range(8):
        node.store.put(b"key%d" % number, b"v" * 1000)
        node.settle()
    assert disk.syncs > syncs
    assert len(log_files(disk)) == 3


def test_deadline_change_does_not_rewrite_a_large_value() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *ALWAYS)
    node.store.put(b"long", b"x" * 5000)
    node.store.put(b"short", b"x")
    node.settle()
    for key in (b"long", b"short"):
        node.store.set_deadline(key, node.now_ms + 5000)
    node.settle()
    changes = told(disk)[2:]
    assert sorted((record.key, record.value) for record in changes) == [(b"long", b""), (b"short", b"x")]
    again = node.again(*ALWAYS)
    assert again.held() == node.held()


def test_a_key_that_was_evicted_before_it_was_written_does_not_come_back_with_its_old_value() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    node.store.put(b"key", b"old")
    node.settle()
    node.store.put(b"key", b"new")
    node.store.table.delete(b"key")
    node.settle()
    assert node.again(*ALWAYS).held() == {}


def test_a_key_that_expired_before_its_new_deadline_was_written_does_not_come_back() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    node.keyspace.alone = True
    node.store.put(b"key", b"value")
    # The disk is busy with the value until the deadline has passed.
    node.turn()
    node.store.set_deadline(b"key", node.now_ms + 5)
    node.turn()
    node.clock.advance(0.01)
    node.settle()
    assert node.again(*ALWAYS).held() == {}


@pytest.mark.parametrize("change", ["value", "deadline"])
@pytest.mark.parametrize("is_queued", [False, True])
def test_a_key_whose_slot_was_dropped_before_it_was_written_is_not_logged_as_deleted(change: str, is_queued: bool) -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    node.store.put(b"key", b"old")
    node.turn()
    node.store.put(b"key", b"new") if change == "value" else node.store.set_deadline(b"key", node.now_ms + 5000)
    if is_queued:
        node.turn()
    moved = node.held()
    node.changes.drop_slot(node.store, slot_of(b"key"))
    node.settle()
    assert not node.again(*ALWAYS, disk=copied(node.disk)).store.tombstone(b"key")
    node.store.apply_put(b"key", *moved[b"key"])
    node.settle()
    assert node.again(*ALWAYS).held() == moved


def test_a_crash_brings_back_no_key_or_tombstone_of_a_slot_that_was_dropped_and_regained() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    node.keyspace.alone = False
    for key in (b"{t}deleted elsewhere", b"{t}buried", b"other"):
        node.store.put(key, b"v")
    older = node.held()[b"{t}buried"]
    node.store.delete(b"{t}buried")
    node.settle()
    node.changes.drop_slot(node.store, slot_of(b"t"))
    node.store.apply_put(b"{t}buried", *older)
    node.settle()
    assert not node.kept.stats()["rdb_saves"]
    assert node.again(*ALWAYS, disk=copied(node.disk)).held().keys() == {b"{t}buried", b"other"}


def test_replicated_changes_are_logged() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    stamp = (node.now_ms << 16) << 64 | 9
    node.store.apply_put(b"theirs", b"value", node.now_ms + 5000, stamp)
    node.store.apply_put(b"deleted", b"value", 0, stamp)
    node.settle()
    node.store.apply_delete(b"deleted", stamp + (1 << 64))
    node.settle()
    again = node.again(*ALWAYS)
    assert again.held() == {b"theirs": (b"value", node.now_ms + 5000, stamp)}
    assert again.store.tombstone(b"deleted") == stamp + (1 << 64)


def test_flush_is_one_record_and_flushed_keys_stay_deleted() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *ALWAYS)
    for number in range(50):
        node.store.put(b"%d" % number, b"value")
    node.settle()
    node.store.put(b"in the same turn", b"before")
    node.store.flush()
    node.store.put(b"behind", b"x")
    node.settle()
    assert len(told(disk)) == 52
    again = node.again(*ALWAYS)
    assert again.held().keys() == {b"behind"}
    assert len(again.store) == 1


@pytest.mark.medium
def test_the_reply_to_a_flush_waits_for_the_disk() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    door, other = Door(node), Door(node)
    door.send("set", "key", "value")
    node.settle()
    door.take()
    door.send("flushdb")
    other.send("flushdb")
    assert (door.take(), other.take()) == (b"", b"")
    node.settle()
    assert (door.take(), other.take()) == (b"+OK\r\n", b"+OK\r\n")
    assert node.again(*ALWAYS).held() == {}


def test_the_reply_to_a_command_that_writes_to_another_store_waits_for_the_disk() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    door = Door(node)
    door.send("set", "key", "value")
    node.settle()
    door.take()
    door.send("copy", "key", "key", "db", 3)
    assert door.take() == b""
    node.settle()
    assert door.take() == b":1\r\n"
    assert node.again(*ALWAYS).held("db3").keys() == {b"key"}


def test_full_disk_rejects_writes_serves_reads_and_recovers() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *ALWAYS)
    waiting, later, reader = Door(node), Door(node), Door(node)
    disk.full = True
    waiting.send("set", "a", "1")
    node.settle()
    # The write was applied, but may or may not become durable.
    assert waiting.take() == error(NOT_KEPT)
    assert node.kept.stats()["aof_last_write_status"] == "err"
    later.send("set", "b", "2")
    node.settle()
    assert later.take() == error(MISCONF)
    later.send("del", "a")
    node.settle()
    assert later.take() == error(MISCONF)
    # Rejected writes are not visible.
    reader.send("mget", "a", "b")
    assert reader.take() == b"*2\r\n$1\r\n1\r\n$-1\r\n"
    node.pass_time(3)
    assert node.failures == []
    disk.full = False
    node.pass_time(1.5)
    assert node.kept.stats()["aof_last_write_status"] == "ok"
    later.send("set", "c", "3")
    node.settle()
    assert later.take() == b"+OK\r\n"
    # The state in memory matches what a restart recovers.
    assert node.again(*ALWAYS).held() == node.held()


@pytest.mark.medium
def test_log_recovers_from_a_full_disk_at_segment_rollover() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, "mode=log", "fsync=always", "segment=4096")
    node.store.put(b"a", b"v" * 3000)
    node.settle()
    disk.full = True
    node.store.put(b"b", b"v" * 3000)
    node.settle()
    assert node.kept.stats()["aof_last_write_status"] == "err"
    disk.full = False
    node.pass_time(1.5)
    assert node.again("mode=log").held() == node.held()


@pytest.mark.parametrize("settings", [ALWAYS, EVERYSEC])
@pytest.mark.parametrize("command", ["save", "bgsave", "bgrewriteaof"])
def test_snapshot_request_on_a_full_disk_reports_the_error(settings: tuple[str, ...], command: str) -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *settings)
    disk.full = True
    node.store.put(b"key", b"value")
    # Request a snapshot both before and after the full disk is detected.
    told: list[str | None] = []
    node.kept.save(told.append)
    node.settle()
    assert [str(each).rpartition(": ")[2] for each in told] == ["the disk is full"]
    door = Door(node)
    door.send(command)
    assert door.take() == error(f"ERR simulated/{log_files(disk)[-1]} cannot grow: the disk is full")
    assert node.kept.stats()["rdb_bgsave_in_progress"] == 0
    disk.full = False
    node.pass_time(1.5)
    assert node.save() is None


def test_an_orderly_stop_with_a_snapshot_ends_on_a_full_disk_too() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *ALWAYS)
    disk.full = True
    node.store.put(b"key", b"value")
    node.settle()
    node.kept.shutdown(save=True)
    node.stop()
    assert node.journal.stopped


@pytest.mark.parametrize("number", [errno.EMFILE, errno.EROFS])
@pytest.mark.parametrize("settings", [ALWAYS, EVERYSEC])
def test_log_continues_in_the_current_segment_if_a_new_file_is_denied(
    settings: tuple[str, ...], number: int, log_lines: list[str]
) -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *settings, "segment=4096")
    door = Door(node)
    disk.denied = number
    for key in range(20):
        door.send("set", f"key{key}", "v" * 1000)
        node.settle()
        assert door.take() == b"+OK\r\n"
        node.pass_time(0.3)
    assert len(log_files(disk)) == 1
    figures = node.kept.stats()
    reason = f"simulated/log-0000000002.hc cannot be made: {os.strerror(number)}"
    assert (figures["aof_last_write_status"], figures["hypercache_log_fault"]) == ("err", reason)
    door.send("save")
    node.work()
    assert door.take() == error(f"ERR {reason}")
    told = f"{reason}; the log continues in the current segment; will retry"
    assert log_lines.count(told) == 1
    disk.denied = 0
    assert node.again(*settings, disk=copied(disk)).held() == node.held()
    node.pass_time(1.5)
    door.send("set", "last", "v")
    node.settle()
    assert len(log_files(disk)) == 2
    figures = node.kept.stats()
    assert (figures["aof_last_write_status"], figures["hypercache_log_fault"]) == ("ok", "")
    assert node.failures == []
    assert node.again(*settings).held() == node.held()


@pytest.mark.medium
def test_log_resumes_after_a_full_disk_even_if_new_files_are_denied() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, "mode=log", "fsync=always", "segment=4096")
    node.store.put(b"a", b"v" * 3000)
    node.settle()
    disk.full = True
    node.store.put(b"b", b"v" * 3000)
    node.settle()
    disk.full, disk.denied = False, errno.EMFILE
    node.pass_time(3)
    assert not node.kept.stats()["hypercache_log_pending_keys"]
    disk.denied = 0
    assert node.again("mode=log", disk=copied(disk)).held() == node.held()
    # A snapshot request retries the new segment.
    assert node.save() is None
    assert node.kept.stats()["aof_last_write_status"] == "ok"


@pytest.mark.parametrize("settings", [ALWAYS, EVERYSEC])
def test_failed_sync_is_fatal_and_stops_all_writes(settings: tuple[str, ...]) -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *settings)
    door = Door(node)
    disk.fail_syncs = 1
    door.send("set", "key", "value")
    node.settle()
    node.pass_time(1.5)
    assert [type(each) for each in node.failures] == [StorageError]
    writes = disk.writes
    node.store.put(b"other", b"value")
    node.settle()
    node.pass_time(1.5)
    assert disk.writes == writes
    if settings is ALWAYS:
        assert door.take() == b""


@pytest.mark.medium
@pytest.mark.parametrize("fsync", ["always", "everysec"])
def test_a_crash_leaves_all_of_a_large_transaction_or_none(fsync: str) -> None:
    node = StoreNode(SimulatedDisk(), "mode=log", f"fsync={fsync}", "segment=2mb")
    node.store.put(b"earlier", b"v")
    node.settle()
    node.pass_time(1.5)
    door = Door(node)
    door.send("mset", *(word for number in range(6) for word in (b"key%d" % number, b"v" * 500_000)))
    node.turn()
    counts = set()
    while node.journal.waiting:
        counts |= {len(node.again("mode=log", disk=deepcopy(node.disk).crash(random.Random(seed))).held()) for seed in range(2)}
        assert fsync != "always" or door.out == b""
        node.journal.work()
    assert counts <= {1, 7}
    assert door.take() == b"+OK\r\n"
    assert node.again("mode=log").held() == node.held()


@pytest.mark.medium
@pytest.mark.parametrize("first_half", ["queued key", "drained key", "flush"])
def test_the_log_has_nothing_of_a_suspended_script(first_half: str) -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    node.store.put(b"a", b"100")
    node.store.put(b"b", b"100")
    node.settle()
    before = node.held()
    if first_half == "queued key":
        node.store.put(b"a", b"100")
        node.changes.drain()
    if first_half == "flush":
        node.store.flush()
    else:
        node.store.put(b"a", b"90")
    if first_half == "drained key":
        node.changes.drain()
    node.changes.script_suspended = lambda: True
    node.settle()
    assert node.again("mode=log", disk=copied(node.disk)).held() == before
    node.store.put(b"b", b"110")
    node.changes.script_suspended = lambda: False
    node.settle()
    assert node.again("mode=log").held() == node.held()


def test_store_created_later_also_delays_replies() -> None:
    node = StoreNode(SimulatedDisk(), *ALWAYS)
    door = Door(node)
    door.send("select", 5)
    assert door.take() == b"+OK\r\n"
    door.send("set", "key", "value")
    assert door.take() == b""
    node.settle()
    assert door.take() == b"+OK\r\n"


def test_stop_writes_pending_changes_and_marks_the_log_complete() -> None:
    node = StoreNode(SimulatedDisk(), *EVERYSEC)
    node.store.put(b"key", b"value")
    node.stop()
    assert node.journal.stopped
    again = node.again(*EVERYSEC)
    assert again.held() == node.held()
    assert again.kept.complete


def test_stop_on_a_full_disk_does_not_mark_the_log_complete() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *EVERYSEC)
    disk.full = True
    node.store.put(b"key", b"value")
    node.settle()
    node.stop()
    disk.full = False
    assert not node.again(*EVERYSEC).kept.complete


@pytest.mark.parametrize("saved", [False, True])
@pytest.mark.parametrize("kind", CHANGES)
def test_small_change_to_a_large_value_is_logged_as_a_command(kind: str, saved: bool) -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *ALWAYS)
    client = client_of(node)
    make, changes = CHANGES[kind]
    client.run(*make)
    node.settle()
    before = len(told(disk))
    for number, change in enumerate(changes):
        assert not client.run(*change).startswith(b"-")
        if saved and not number:
            # The snapshot captures a state between two logged commands.
            node.save()
        if number % 2:
            node.settle()
    node.settle()
    written = told(disk) if saved else told(disk)[before:]
    assert sum(len(record.value) for record in written) < 1000
    assert node.again(*ALWAYS).held() == node.held()


@pytest.mark.medium
@pytest.mark.parametrize("fsync", ["always", "everysec", "no"])
def test_sync_reports_success_only_after_an_fsync_that_covers_the_earlier_changes(fsync: str) -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, "mode=log", f"fsync={fsync}")
    syncs, results = disk.syncs, []
    for key in (b"a", b"b"):
        node.store.put(key, b"value")
        node.kept.sync(results.append)
        node.turn()
    assert results == []
    node.journal.work()
    assert (results, disk.syncs) == ([True], syncs + 1)
    node.work()
    assert (results, disk.syncs) == ([True, True], syncs + 2)


def test_sync_fails_without_a_log() -> None:
    results: list[bool] = []
    StoreNode(SimulatedDisk(), "mode=snapshot").kept.sync(results.append)
    assert results == [False]


@pytest.mark.slow
@pytest.mark.parametrize("fsync", ["always", "everysec", "no"])
def test_sync_waits_for_a_script_that_is_suspended_in_the_same_iteration(fsync: str) -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, "mode=log", f"fsync={fsync}")
    syncs, results = disk.syncs, []
    node.store.put(b"key", b"value")
    node.kept.sync(results.append)
    node.changes.script_suspended = lambda: True
    node.settle()
    assert (results, told(disk)) == ([], [])
    node.changes.script_suspended = lambda: False
    node.settle()
    assert (results, len(told(disk)), disk.syncs) == ([True], 1, syncs + 1)


def test_reply_to_a_write_waits_for_a_script_that_is_suspended_in_the_same_iteration() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *ALWAYS)
    client = Door(node)
    client.send("SET", "key", "value")
    node.changes.script_suspended = lambda: True
    node.settle()
    assert (client.take(), told(disk)) == (b"", [])
    node.changes.script_suspended = lambda: False
    node.settle()
    assert (client.take(), len(told(disk))) == (b"+OK\r\n", 1)
