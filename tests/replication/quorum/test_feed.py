"""What a primary of a store of level quorum tells a replica, and when it may."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from hypercache.changes.outbox import COPIED
from hypercache.limits import QUORUM_BATCH_BYTES, QUORUM_BATCH_COUNT
from hypercache.replication.quorum.feed import QuorumFeed, SentChange
from hypercache.replication.quorum.model.takeover import SETTLED, Epoch, Phase
from hypercache.replication.quorum.model.views import Acting
from hypercache.replication.quorum.records import told
from hypercache.slots import slot_of
from hypercache.testing.quorum.simulation import simulate_data
from tests.resp.exchange import EngineClient


@pytest.mark.parametrize("phase", list(Phase))
def test_what_waits_from_a_former_epoch_is_not_told_before_the_slot_is_taken_over(phase: Phase) -> None:
    store = EngineClient().session.store
    store.put(b"key", b"never acknowledged")
    epoch = Epoch(1, Acting(6, 6, 1, (1, 2, 3), ()), level=2, until=0.0, now=0.0)
    epoch.phase = phase
    sent: list[Any] = []

    def ask(node_id: int, message: Any, sink: Any) -> bool:
        sent.extend(record.key for record in message.records)
        return True

    primary: Any = SimpleNamespace(epochs={slot_of(b"key"): epoch}, store=store, view=6, ask=ask)
    primary.told = lambda slot, key, epoch: (SentChange(slot, key, 1, epoch), told(store, key))
    feed = QuorumFeed(2, primary, limit=10)
    feed.add(slot_of(b"key"), {b"key": COPIED})
    feed.send(0.0)
    assert (sent, len(feed.outbox)) == ([b"key"] if phase in SETTLED else [], 0)


def test_a_primary_that_returns_brings_back_no_write_that_others_have_overwritten() -> None:
    assert simulate_data(15194521).answered


def told_in_messages(values: dict[bytes, bytes]) -> list[list[bytes]]:
    """Return the keys of each message that tells of these records."""
    store = EngineClient().session.store
    epoch = Epoch(1, Acting(6, 6, 1, (1, 2, 3), ()), level=2, until=0.0, now=0.0)
    epoch.phase = Phase.SERVING
    sent: list[list[bytes]] = []
    primary: Any = SimpleNamespace(epochs=dict.fromkeys(map(slot_of, values), epoch), store=store, view=6)
    primary.ask = lambda node_id, message, sink: not sent.append([record.key for record in message.records])
    primary.told = lambda slot, key, epoch: (SentChange(slot, key, 1, epoch), told(store, key))
    feed = QuorumFeed(2, primary, limit=10_000)
    for key, value in values.items():
        store.put(key, value)
        feed.add(slot_of(key), {key: COPIED})
    feed.send(0.0)
    return sent


def test_all_that_waits_of_a_slot_is_in_one_message_however_much_that_is() -> None:
    one_slot = [b"{a}%d" % number for number in range(2 * QUORUM_BATCH_COUNT)]
    assert told_in_messages(dict.fromkeys([one_slot[0], b"{b}", *one_slot], b"")) == [one_slot, [b"{b}"]]


def test_short_values_do_not_wait_for_a_long_one_of_another_slot() -> None:
    values = {b"{a}": b"", b"{b}1": b"", b"{b}2": bytes(2 * QUORUM_BATCH_BYTES), b"{c}": b""}
    assert told_in_messages(values) == [[b"{a}"], [b"{b}1", b"{b}2"], [b"{c}"]]


def test_a_change_whose_answer_was_lost_with_its_link_is_told_again() -> None:
    assert simulate_data(900832).answered
