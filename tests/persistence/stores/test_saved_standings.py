"""The standings are saved with the data, and never get ahead of it (docs/internals/replication.md, "Elections")."""

from typing import TYPE_CHECKING

import pytest

from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.stores.nodes import StoreNode, copied, log_files

if TYPE_CHECKING:
    from hypercache.persistence.disk import Disk

SNAPSHOT = ("mode=snapshot", "snapshot_after=")
LOG = ("mode=log", "fsync=always", "segment=65536")


def write(node: StoreNode, name: bytes) -> None:
    """Write a key, and then standings that claim it."""
    node.store.put(name, b"1")
    node.kept.save_standings(name)
    node.settle()


def loaded(node: StoreNode, settings: tuple[str, ...], disk: Disk | None = None) -> tuple[bytes, set[bytes]]:
    again = node.again(*settings, disk=disk or copied(node.disk))
    return again.kept.saved_standings(), set(again.held())


def test_the_log_has_the_last_standings() -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    assert loaded(node, LOG) == (b"", set())
    write(node, b"first")
    write(node, b"\r\nsecond\r\n")
    assert loaded(node, LOG) == (b"\r\nsecond\r\n", {b"first", b"\r\nsecond\r\n"})


def test_a_snapshot_has_the_standings_of_its_start() -> None:
    node = StoreNode(SimulatedDisk(), *SNAPSHOT)
    write(node, b"first")
    node.kept.save()
    write(node, b"second")
    assert loaded(node, SNAPSHOT) == (b"first", {b"first"})


@pytest.mark.parametrize("settings", [LOG, SNAPSHOT])
def test_a_later_boot_keeps_the_standings_in_its_snapshots(settings: tuple[str, ...]) -> None:
    node = StoreNode(SimulatedDisk(), *settings)
    write(node, b"first")
    assert node.save() is None
    node.stop()
    node = node.again(*settings)
    node.store.put(b"other", b"1")
    assert node.save() is None
    assert node.again(*settings, boot=3, disk=copied(node.disk)).kept.saved_standings() == b"first"


@pytest.mark.medium
def test_a_log_that_is_cut_off_claims_no_data_that_it_lacks() -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    for name in (b"a", b"b", b"c"):
        write(node, name)
    (name,) = log_files(node.disk)
    content = node.disk.read(name, 0, node.disk.size(name)).rstrip(b"\0")
    claims = set()
    for length in range(content.index(b"default"), len(content) + 8, 7):
        disk = copied(node.disk)
        disk.remove(name)
        disk.create(name).append(content[:length].ljust(node.disk.size(name), b"\0"))
        claim, keys = loaded(node, LOG, disk)
        assert not claim or claim in keys
        claims.add(claim)
    assert claims == {b"", b"a", b"b", b"c"}


def test_standings_wait_for_a_suspended_script() -> None:
    node = StoreNode(SimulatedDisk(), *LOG)
    node.changes.script_suspended = lambda: True
    write(node, b"first")
    assert loaded(node, LOG) == (b"", set())
    node.changes.script_suspended = lambda: False
    node.pass_time(1)
    node.settle()
    assert loaded(node, LOG) == (b"first", {b"first"})


@pytest.mark.parametrize("settings", [LOG, SNAPSHOT])
def test_boots_without_writes_do_not_make_the_files_look_newer(settings: tuple[str, ...]) -> None:
    node = StoreNode(SimulatedDisk(), *settings)
    write(node, b"first")
    written = node.store.table.stamp_of(b"first")
    for boot in (2, 3):
        node.clock.advance(10)
        assert node.save() is None
        node.stop()
        node = node.again(*settings, boot=boot)
        assert node.kept.last_loaded_change() == written
