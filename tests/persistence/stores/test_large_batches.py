"""A batch of any size takes little memory when it is written and read, and is still recovered whole or not at all."""

import random
import tracemalloc
from typing import TYPE_CHECKING

import pytest

from hypercache.limits import MIB
from hypercache.persistence.disk import DirectoryDisk
from hypercache.persistence.stores import log, records
from hypercache.persistence.stores.records import StoreReader
from hypercache.releases import GROWING_TOTAL_LEVEL
from hypercache.testing.sim.disk import SimulatedDisk
from tests.core.handing_over import read_log_in_python
from tests.persistence.stores.nodes import Identity, StoreNode, client_of, copied, snapshot_files

if TYPE_CHECKING:
    from pathlib import Path

MODES = [("mode=log", f"fsync={fsync}", "segment=4096") for fsync in ("everysec", "always")]


@pytest.fixture
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(records, "PERSIST_HELD_MAX_BYTES", 4000)
    monkeypatch.setattr(records, "PERSIST_READ_BYTES", 1000)
    monkeypatch.setattr(log, "batch_of_journals", lambda *_: None)
    for module in (records, log):
        monkeypatch.setattr(module, "PERSIST_BATCH_BYTES", 2000)
    read_log_in_python(monkeypatch)


@pytest.mark.medium
def test_a_large_batch_is_never_in_memory_at_once(tmp_path: Path) -> None:
    node = StoreNode(DirectoryDisk(tmp_path), "mode=log")
    for number in range(400):
        node.store.put(b"%d" % number, bytes(100_000))
    tracemalloc.start()
    try:
        node.settle()
        node.stop()
        written_peak = tracemalloc.get_traced_memory()[1]
        again, loading = StoreNode(node.disk, "mode=log", boot=2, start=False), []
        again.kept.limit_loading(lambda _: loading.append(tracemalloc.get_traced_memory()[0]) or 0)
        again.start()
        data = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert again.store.count == 400
    again.stop()
    assert max(written_peak, max(loading) - data) < 16 * MIB


@pytest.mark.parametrize("level", [GROWING_TOTAL_LEVEL - 1, GROWING_TOTAL_LEVEL])
def test_the_chunks_of_a_value_state_its_whole_size_only_for_an_older_release(monkeypatch: pytest.MonkeyPatch, level: int) -> None:
    monkeypatch.setattr(Identity, "feature_level", level)
    node = StoreNode(SimulatedDisk(), "mode=snapshot")
    client_of(node).run("RPUSH", "k", *[bytes(1000)] * 10_000)
    assert node.save() is None
    runs = [found for _, found in StoreReader(node.disk, snapshot_files(node.disk)[0]) if isinstance(found, list)]
    totals = [each.extension.more.part.total for run in runs for each in run if each.message.key == b"k"]
    assert (totals[0] == totals[-1]) == (level < GROWING_TOTAL_LEVEL)
    assert node.again("mode=snapshot").held() == node.held()


@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize("settings", MODES)
@pytest.mark.parametrize("room", range(500, 24_000, 1500))
def test_a_disk_that_fills_up_within_a_batch_has_all_of_it_or_nothing(settings: tuple[str, ...], room: int) -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *settings)
    node.store.put(b"before", b"1")
    node.settle()
    node.pass_time(1.5)
    before = node.held()
    disk.capacity = sum(map(disk.size, disk.names())) + room
    for number in range(20):
        node.store.put(b"%d" % number, bytes(1000))
    node.settle()
    whole = node.held()
    node.store.put(b"later", b"1")
    node.settle()
    for seed in range(3):
        survivor = copied(disk).crash(random.Random(seed))
        survivor.capacity = None
        assert node.again(*settings, disk=survivor).held() in (before, whole, node.held())
    disk.capacity = None
    node.pass_time(2.5)
    assert node.again(*settings, disk=copied(disk)).held() == node.held()


@pytest.mark.usefixtures("small_parts")
def test_a_stop_on_a_full_disk_within_a_batch_leaves_a_log_that_opens() -> None:
    disk = SimulatedDisk()
    node = StoreNode(disk, *MODES[0])
    node.store.put(b"before", b"1")
    node.settle()
    before = node.held()
    disk.capacity = sum(map(disk.size, disk.names())) + 10_000
    for number in range(20):
        node.store.put(b"%d" % number, bytes(1000))
    node.settle()
    node.stop()
    disk.capacity = None
    assert node.again(*MODES[0]).held() == before
