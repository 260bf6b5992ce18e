"""A source pauses between the steps of a copy or a comparison, so that it can serve its clients."""

from itertools import pairwise

import pytest

from hypercache import limits
from hypercache.remote import _limits
from hypercache.remote.source import copied_store
from hypercache.remote.source.copied_store import CopiedStore
from hypercache.remote.source.sender import Sender
from tests.harness.regions import LISTEN, regions
from tests.remote.pairs import ask, catch_up, fields, pair, remote

pytestmark = pytest.mark.slow

STEP_SECONDS = 0.02


@pytest.fixture
def source_and_standby():
    source, standby = regions(1, 1)
    assert ask(source, "MSET", *(word for number in range(2000) for word in (f"key:{number}", "v" * 500))) == b"OK"
    return source, standby


def test_the_pause_after_a_step_grows_with_its_duration_although_clients_write(source_and_standby, monkeypatch) -> None:
    source, standby = source_and_standby
    times, release, cut = [], CopiedStore._release, Sender._cut

    def timed_release(self, sent):
        times.append(self._now())
        release(self, sent)

    def slow_cut(self, now):
        cut(self, now - STEP_SECONDS)

    monkeypatch.setattr(CopiedStore, "_release", timed_release)
    monkeypatch.setattr(Sender, "_cut", slow_cut)
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    for number in range(200):
        ask(source, "SET", f"key:{number}", "w")
        source.run(0.005)
    catch_up(source)
    assert len(times) > 5
    assert min(later - earlier for earlier, later in pairwise(times)) >= _limits.REMOTE_STEP_PAUSE_FACTOR * STEP_SECONDS


def test_findings_that_arrive_together_are_applied_one_by_one(source_and_standby, monkeypatch) -> None:
    source, standby = source_and_standby
    times, acknowledge = [], CopiedStore.acknowledge

    def timed(self, sent, findings):
        if sent.queried:
            times.append(self._now())
        return acknowledge(self, sent, findings)

    monkeypatch.setattr(CopiedStore, "acknowledge", timed)
    monkeypatch.setattr("hypercache.remote.source.slots.REMOTE_STEP_DIGESTS_COUNT", 16)
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    source.wait(lambda: times, 5.0, 0.001)
    standby.pause(standby.first)
    source.run(0.2)
    standby.resume(standby.first)
    catch_up(source)
    assert len(times) > 50
    assert min(later - earlier for earlier, later in pairwise(times)) > _limits.REMOTE_STEP_PAUSE_MIN_SECONDS / 2
    assert standby.counts() == [2000]


@pytest.mark.parametrize(("limit", "is_split"), [(2000, False), (1999, True)])
def test_first_copy_of_an_unsharded_store_with_many_keys_has_small_steps(monkeypatch, limit, is_split) -> None:
    source, standby = regions(1, 1, settings=(LISTEN, "cluster.sharding=off"))
    assert ask(source, "MSET", *(word for number in range(2000) for word in (f"key:{number}", "v" * 500))) == b"OK"
    steps, release = [], CopiedStore._release

    def counted(self, sent):
        release(self, sent)
        steps.extend([(len(sent.keys), sent.is_partial)] if sent.keys else [])

    monkeypatch.setattr(CopiedStore, "_release", counted)
    monkeypatch.setattr("hypercache.remote.source.copied_store.REMOTE_ATOMIC_MISSING_COUNT", limit)
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    assert (max(steps)[0] < 300, steps[0][1]) == (is_split, is_split)
    assert standby.counts() == [2000]


def test_forced_promotion_reports_half_a_transaction_while_slots_are_held_back(monkeypatch) -> None:
    """An unsharded store has a backlog with large values, and a transaction spans a held slot and a streaming one."""
    for module in (limits, copied_store):
        monkeypatch.setattr(module, "REMOTE_ATOMIC_BYTES", 20_000)
    senders, cut = [], Sender._cut
    monkeypatch.setattr(Sender, "_cut", lambda sender, *args, **options: senders.append(sender) or cut(sender, *args, **options))
    source, standby = pair(1, 1, "cluster.sharding=off")
    ask(source, "MSET", "a", 0, "b", 0)
    source.run(1.0)
    sender = senders[-1]
    # As after a large value that was sent again in full, or while the link is busy.
    sender._next_cut_at = sender._clock.seconds() + 0.3
    # As in the pause after a step of another store's copy.
    sender._next_copy_at = sender._clock.seconds() + 1.0
    for key in ("{a}1", "{a}2"):
        ask(source, "RPUSH", key, *[bytes(1000)] * 60)
    source.wait(lambda: not sender._stores["default"].has_changes, 5.0, 0.001)
    ask(source, "MSET", "a", 1, "b", 1)
    store = standby.node(standby.first).keyspace.stores["default"]
    source.wait(lambda: store.peek(b"b") == b"1", 5.0, 0.001)
    source.kill(source.first)
    result = fields(remote(standby, "PROMOTE", "dr", "FORCE"))
    values = ask(standby, "MGET", "a", "b")
    assert (values, bool(result["syncing-slots"])) == ([b"0", b"1"], True)
