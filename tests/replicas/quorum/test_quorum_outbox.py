"""What a primary of a store of level quorum tells a replica, and when it may."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from hypercache.replicas.quorum.outbox import QuorumOutbox
from hypercache.replication.takeover import SETTLED, Phase, Tenure
from hypercache.replication.views import Acting
from hypercache.slots import slot_of
from hypercache.testing.dataplane import simulate_data
from tests.resp.exchange import EngineClient


@pytest.mark.parametrize("phase", list(Phase))
def test_what_waits_from_a_former_tenure_is_not_told_before_the_slot_is_taken_over(phase: Phase) -> None:
    store = EngineClient().session.store
    store.put(b"key", b"never acknowledged")
    tenure = Tenure(1, Acting(6, 6, 1, (1, 2, 3), ()), level=2, until=0.0, now=0.0)
    tenure.phase = phase
    sent: list[Any] = []

    def ask(node_id: int, message: Any, sink: Any) -> bool:
        sent.extend(record.key for record in message.records)
        return True

    primary: Any = SimpleNamespace(tenures={slot_of(b"key"): tenure}, store=store, view=6, ask=ask)
    outbox = QuorumOutbox(2, primary, limit=10)
    outbox.add(b"key")
    outbox.send(0.0)
    assert (sent, len(outbox)) == ([b"key"] if phase in SETTLED else [], 0)


def test_a_primary_that_returns_brings_back_no_write_that_others_have_overwritten() -> None:
    assert simulate_data(15194521).answered
