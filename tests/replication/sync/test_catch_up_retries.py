"""A catch-up whose source refuses its records, because it is no longer the primary."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from hypercache.listeners import Listeners
from hypercache.replication.sync.catch_up import CatchUp
from hypercache.ring import RingMember, SlotTable, View


@pytest.mark.parametrize("is_refused", [True, False])
@pytest.mark.parametrize("is_replaced", [True, False])
def test_a_job_is_aborted_only_if_a_former_primary_refuses_it(is_refused: bool, is_replaced: bool) -> None:
    table = SlotTable.of([RingMember(each, 16) for each in (1, 2, 3)], 3).anchored_at(0, 3)
    primary, successor, own = table.replicas(0, 3)
    ring: Any = SimpleNamespace(view=View(table, own, (primary, successor), syncing=(own,)), changed=Listeners())
    jobs: dict[int, Mock] = {}

    def sync(source: int, slots: int, *_: object, **__: object) -> Mock:
        return jobs.setdefault(source, Mock(slot_set=slots, has_retried=is_refused))

    clock = Clock()
    CatchUp(ring, Mock(sync=sync), clock=clock, stores=lambda: ["default"]).start()
    if is_replaced:
        old, ring.view = ring.view, View(table, own, (successor,), syncing=(own, primary), version=1)
        ring.changed(old, ring.view)
    clock.advance(1)
    assert jobs[primary].abort.called is (is_refused and is_replaced)
