"""The background work that makes the snapshot of a backup cheap."""

from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from hypercache.resp.snapshots import Snapshots


def test_preparation_continues_in_the_background_until_it_is_complete():
    clock, store = Clock(), Mock(prepare_freeze=Mock(side_effect=[False, False, False, True]))
    assert not Snapshots(clock).prepare([store])
    clock.pump([1] * 10)
    assert (store.prepare_freeze.call_count, clock.getDelayedCalls()) == (4, [])


def test_preparation_ends_at_an_exception():
    clock, store = Clock(), Mock(prepare_freeze=Mock(side_effect=[False, *[MemoryError()] * 10]))
    assert not Snapshots(clock).prepare([store])
    with pytest.raises(MemoryError):
        clock.advance(1)
    clock.pump([1] * 10)
    assert (store.prepare_freeze.call_count, clock.getDelayedCalls()) == (2, [])
