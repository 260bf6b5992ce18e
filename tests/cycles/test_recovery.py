"""Reading a log leaves no reference cycle.

A node freezes the objects of its start, so a cycle would keep the recovered entries in memory until the process ends.
"""

import gc
import weakref

import pytest

from hypercache.persistence.raft.records import BadRecord
from hypercache.persistence.segments import segment_name
from hypercache.testing.sim.disk import SimulatedDisk
from tests.persistence.raft_disk import copied, entry, put, ready, reopen
from tests.persistence.stores.test_recovery import LOG, written


@pytest.fixture
def bad_records(monkeypatch):
    """Turn the garbage collector off, and yield a list with a weak reference to each new `BadRecord`."""
    references, initialize = [], BadRecord.__init__

    def track(self, *arguments, **named):
        initialize(self, *arguments, **named)
        references.append(weakref.ref(self))

    monkeypatch.setattr(BadRecord, "__init__", track)
    gc.disable()
    yield references
    gc.enable()


def after_crash(disk, torn):
    """Return a copy of a disk on which the last record is torn, or the header of a second segment."""
    disk = copied(disk)
    data = disk.read(segment_name(1), 0, disk.size(segment_name(1)))
    if torn == "header":
        put(disk, segment_name(2), data[:20])
    else:
        put(disk, segment_name(1), data.rstrip(b"\0")[:-5].ljust(len(data), b"\0"))
    return disk


@pytest.mark.parametrize("torn", ["record", "header"])
def test_recovery_of_the_raft_log_leaves_no_cycle(bad_records, torn):
    disk = SimulatedDisk()
    storage, _ = reopen(disk)
    storage.write([ready(1, entry(1, "a"), state=(1, 7, 0))])
    _, recovered = reopen(after_crash(disk, torn))
    assert recovered.entries == [entry(1, "a")]
    assert {each() for each in bad_records} == {None}


@pytest.mark.parametrize("torn", ["record", "header"])
def test_recovery_of_the_stores_leaves_no_cycle(bad_records, torn):
    node = written()
    again = node.again(*LOG, disk=after_crash(node.disk, torn))
    assert b"0:0" in again.held()
    assert {each() for each in bad_records} == {None}
