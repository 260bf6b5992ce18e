"""Replication feed from the primary of a quorum store to one replica."""

from types import SimpleNamespace
from typing import Any

import pytest

from hypercache.changes.outbox import COPIED
from hypercache.limits import QUORUM_BATCH_BYTES, QUORUM_WINDOW_COUNT
from hypercache.replication.quorum._limits import QUORUM_BATCH_COUNT
from hypercache.replication.quorum.feed import QuorumFeed, SentChange
from hypercache.replication.quorum.model.takeover import SETTLED, Epoch, Phase
from hypercache.replication.quorum.model.views import Acting
from hypercache.replication.quorum.records import current_record, sendable_record
from hypercache.slots import slot_of
from tests.harness.frozen import Encodings
from tests.resp.exchange import EngineClient


@pytest.mark.parametrize("phase", list(Phase))
def test_changes_from_a_former_epoch_are_not_sent_before_takeover(phase: Phase) -> None:
    store = EngineClient().session.store
    store.put(b"key", b"never acknowledged")
    epoch = Epoch(1, Acting(6, 6, 1, (1, 2, 3), ()), synced_epoch=2, until=0.0, now=0.0)
    epoch.phase = phase
    sent: list[Any] = []

    def request(node_id: int, message: Any, sink: Any) -> bool:
        sent.extend(record.key for record in message.records)
        return True

    primary: Any = SimpleNamespace(epochs={slot_of(b"key"): epoch}, store=store, view=6, request=request)
    primary.current_record = lambda slot, key, epoch: (SentChange(slot, key, 1, epoch), current_record(store, key))
    feed = QuorumFeed(2, primary, limit=10)
    feed.add(slot_of(b"key"), {b"key": COPIED})
    feed.send(0.0)
    assert (sent, len(feed.outbox)) == ([b"key"] if phase in SETTLED else [], 0)


def keys_per_message(values: dict[bytes, bytes]) -> list[list[bytes]]:
    """Replicate the records and return the keys of each message sent."""
    store = EngineClient().session.store
    epoch = Epoch(1, Acting(6, 6, 1, (1, 2, 3), ()), synced_epoch=2, until=0.0, now=0.0)
    epoch.phase = Phase.SERVING
    sent: list[list[bytes]] = []
    primary: Any = SimpleNamespace(epochs=dict.fromkeys(map(slot_of, values), epoch), store=store, view=6)
    primary.request = lambda node_id, message, sink: not sent.append([record.key for record in message.records])
    primary.current_record = lambda slot, key, epoch: (SentChange(slot, key, 1, epoch), current_record(store, key))
    feed = QuorumFeed(2, primary, limit=10_000)
    for key, value in values.items():
        store.put(key, value)
        feed.add(slot_of(key), {key: COPIED})
    feed.send(0.0)
    return sent


def test_all_pending_changes_of_a_slot_share_one_message() -> None:
    one_slot = [b"{a}%d" % number for number in range(2 * QUORUM_BATCH_COUNT)]
    assert keys_per_message(dict.fromkeys([one_slot[0], b"{b}", *one_slot], b"")) == [one_slot, [b"{b}"]]


def test_small_values_do_not_wait_for_a_large_value_of_another_slot() -> None:
    values = {b"{a}": b"", b"{b}1": b"", b"{b}2": bytes(2 * QUORUM_BATCH_BYTES), b"{c}": b""}
    assert keys_per_message(values) == [[b"{a}"], [b"{b}1", b"{b}2"], [b"{c}"]]


def test_change_is_resent_if_its_ack_was_lost_with_the_link() -> None:
    store, slot = EngineClient().session.store, slot_of(b"key")
    store.put(b"key", b"value")
    epoch = Epoch(1, Acting(6, 6, 1, (1, 2, 3), ()), synced_epoch=2, until=0.0, now=0.0)
    epoch.phase = Phase.SERVING
    sinks: list[Any] = []
    primary: Any = SimpleNamespace(epochs={slot: epoch}, store=store, view=6, now=lambda: 0.0)
    primary.epoch_groups = SimpleNamespace(is_in=lambda slot, epoch: True)
    primary.request = lambda node_id, message, sink: not sinks.append(sink)
    primary.current_record = lambda slot, key, epoch: (SentChange(slot, key, 1, epoch), current_record(store, key))
    feed = QuorumFeed(2, primary, limit=10)
    feed.add(slot, {b"key": COPIED})
    # More failures than the window has room for.
    for attempt in range(QUORUM_WINDOW_COUNT + 1):
        feed.send(1.0)
        assert len(sinks) == attempt + 1
        sinks[-1](None)


@pytest.mark.parametrize(("view", "is_same_epoch", "outcome"), [(6, True, (1, 0)), (7, True, (0, 1)), (6, False, (0, 0))])
def test_a_frozen_record_is_sent_only_in_its_view_and_epoch(
    monkeypatch: pytest.MonkeyPatch, view: int, is_same_epoch: bool, outcome: tuple[int, int]
) -> None:
    Encodings(monkeypatch)
    client = EngineClient()
    client.run("RPUSH", "key", *range(10_000))
    store, epoch = client.session.store, Epoch(1, Acting(6, 6, 1, (1, 2, 3), ()), synced_epoch=2, until=0.0, now=0.0)
    epoch.phase = Phase.SERVING
    sent: list[Any] = []
    encoded: list[Any] = []
    primary: Any = SimpleNamespace(epochs={slot_of(b"key"): epoch}, store=store, view=6, now=float, schedule_send=tuple)
    primary.request = lambda node_id, message, sink: not sent.append(message)
    primary.encode = lambda records, done: encoded.append(done)
    primary.current_record = lambda slot, key, epoch: (SentChange(slot, key, 1, epoch), sendable_record(store, key))
    feed = QuorumFeed(2, primary, limit=10)
    feed.add(slot_of(b"key"), {b"key": COPIED})
    feed.send(0.0)
    primary.view, primary.epoch_groups = view, SimpleNamespace(is_in=lambda slot, epoch: is_same_epoch)
    encoded.pop()()
    assert (len(sent), len(feed.outbox)) == outcome
    assert len(feed.large) == len(sent)
