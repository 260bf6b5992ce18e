"""Warm-up while the storage tier is unavailable."""

import gc
import random
import weakref
from types import SimpleNamespace

from twisted.internet.defer import fail, succeed
from twisted.internet.task import Clock

from hypercache.errors import BackendUnavailableError
from hypercache.limits import STORAGE_RETRY_SECONDS
from hypercache.storage_tier.warm_up import WarmUp
from hypercache.store import Keyspace


def test_failed_scan_is_retried_and_leaves_no_cycle():
    clock, keyspace, errors = Clock(), Keyspace(origin=1, rng=random.Random(1)), [BackendUnavailableError("starting")]
    error = weakref.ref(errors[0])
    reading = SimpleNamespace(scan=lambda *arguments: fail(errors.pop()) if errors else succeed(([], 7)))
    warm_up = WarmUp(reading, keyspace, rate=1, clock=clock)
    gc.disable()
    try:
        warm_up.add({keyspace.by_index(0).name: [0]})
        clock.advance(STORAGE_RETRY_SECONDS)
        assert (warm_up.keys, error()) == (7, None)
    finally:
        gc.enable()
