"""Key filters pushed between nodes: no false negatives under changes or message loss, and misses are answered locally."""

import random
from typing import Any

import pytest
from twisted.internet.task import Clock

from hypercache.changes.dispatcher import Changes
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.proxy.filtering._limits import FILTER_AGE_SECONDS, FILTER_BEAT_SECONDS
from hypercache.proxy.filtering.filtering import Filtering
from hypercache.proxy.filtering.filters import StoreFilters
from hypercache.proxy.filtering.push import FilterPusher
from hypercache.proxy.filtering.view import FilterView
from hypercache.replication.ring_view import RingView
from hypercache.ring import RingMember, SlotTable, View
from hypercache.slots import slot_of
from hypercache.store import Keyspace
from hypercache.store._limits import FILTER_LEVELS_MAX_COUNT
from hypercache.store.cuckoo import CuckooTable
from hypercache.store.filter_pages import AGAIN, DELTA, WHOLE, is_first
from hypercache.wire import Capability, NodeType
from hypercache.wire.messages import FilterUpdate, Hello
from tests.net.peers.stubs import Handler, Terms, Wire, linked, peer_factory
from tests.store.stores import NOW, make_keyspace, stamp_at

HOLDER, RECEIVER = 5, 9
CAPABILITIES = 0x79


class Pair:
    """A node that stores keys, a node that queries its filter, and a link that can lose messages."""

    def __init__(self, *, capabilities: int = CAPABILITIES) -> None:
        self.clock = Clock()
        self.version = 1
        self.unwanted: set[str] = set()
        self.lose: list[int] = []
        self.seen: list[FilterUpdate] = []
        # True while the last message was lost. The receiver cannot detect that yet; a real link loses no messages.
        self.blind = False
        # Keys that are looked up after every update.
        self.probes: list[bytes] = []
        self.denied: list[bytes] = []
        self.keyspace: Keyspace = make_keyspace()
        self.store = self.keyspace.stores["default"]
        self.changes = Changes(self.keyspace, self.clock)
        self.filters = StoreFilters(self.keyspace, clock=self.clock, wanted=lambda store: store.name not in self.unwanted)
        self.changes.add(self.filters)
        self.pusher = FilterPusher(
            self.filters,
            clock=self.clock,
            version=lambda: self.version,
            drain=self.changes.drain,
            script_suspended=lambda: self.changes.script_suspended(),
        )
        self.view = FilterView(self.clock)
        self.view.version = 1
        holder = OneWayHandler(FilterUpdate, FilterView(self.clock).on_update, self.pusher.on_update)
        receiver = OneWayHandler(FilterUpdate, self.view.on_update)
        self.ends = [
            self._end(HOLDER, holder.handle, dialled=True, capabilities=CAPABILITIES),
            self._end(RECEIVER, self._watched(receiver.handle), dialled=False, capabilities=capabilities),
        ]
        self.holder, self.origin_link = self.ends[0][0], self.ends[1][0]
        self.holder.negotiate()
        self.carry()
        self.holder.member = self.origin_link.member = True
        self.pusher.link_up(self.holder)

    def _end(self, node_id: int, handle: Any, *, dialled: bool, capabilities: int) -> tuple[Any, Wire]:
        factory = peer_factory(
            Handler(FilterUpdate.TYPE, handle, requires_auth=True),
            clock=self.clock,
            terms=Terms(node_id=node_id, capabilities=capabilities),
        )
        return linked(factory, dialled=dialled)

    def _watched(self, handle: Any) -> Any:
        def seeing(context: Any, message: FilterUpdate) -> None:
            self.seen.append(message)
            self.blind = message.kind in self.lose
            if self.blind:
                self.lose.remove(message.kind)
            else:
                handle(context, message)
            self.denied += [key for key in self.probes if not self.view.may_contain(HOLDER, "default", key)]

        return seeing

    def carry(self) -> None:
        moved = True
        while moved:
            self.clock.advance(0)
            moved = False
            for (_, wire), (other, _) in (self.ends, self.ends[::-1]):
                data = b"".join(wire.writes)
                wire.writes.clear()
                if data:
                    moved = True
                    other.dataReceived(data)

    def advance(self, seconds: float) -> None:
        """Advance time in steps of one push interval."""
        left = seconds
        while left > 0:
            step = min(left, 0.01)
            self.clock.advance(step)
            self.keyspace.advance(NOW + int(self.clock.seconds() * 1000))
            self.changes.schedule_dispatch()
            self.carry()
            left -= step

    def settle(self) -> None:
        """Wait until the filters are built and sent."""
        self.advance(FILTER_BEAT_SECONDS + 0.3)

    def may_contain(self, *keys: bytes, store: str = "default") -> list[bool]:
        return [self.view.may_contain(HOLDER, store, key) for key in keys]

    def trusts(self, store: str = "default") -> bool:
        """Return True if the receiver reports keys that never existed as absent."""
        return not all(self.may_contain(*[b"never:%d" % number for number in range(5)], store=store))

    @property
    def wrong(self) -> list[bytes]:
        if self.blind:
            return []
        keys = self.store.scan(0, len(self.store) or 1)[1]
        return [key for key in keys if not self.view.may_contain(HOLDER, "default", key)]


def with_keys(count: int, **options: Any) -> Pair:
    pair = Pair(**options)
    for number in range(count):
        pair.store.put(b"key:%d" % number, b"v")
    pair.settle()
    return pair


def test_full_filter_is_sent_first_and_then_deltas() -> None:
    pair = with_keys(3000)
    assert pair.trusts()
    assert pair.wrong == []
    count = len(pair.seen)
    pair.store.put(b"new", b"v")
    assert pair.may_contain(b"new") == [False]
    pair.advance(0.03)
    assert pair.may_contain(b"new") == [True]
    assert [update.kind for update in pair.seen[count:]] == [DELTA]
    assert len(pair.seen[-1].data) < 40
    assert [update.sequence for update in pair.seen] == list(range(1, len(pair.seen) + 1))


@pytest.mark.parametrize("part", ["filters._next_to_build", "pusher._drain"])
def test_exception_stops_neither_building_nor_pushing(part: str, monkeypatch: pytest.MonkeyPatch) -> None:
    pair = Pair()
    owner, name = part.split(".")

    def broken() -> None:
        raise OSError

    with monkeypatch.context() as patched:
        patched.setattr(getattr(pair, owner), name, broken)
        with pytest.raises(OSError):
            pair.clock.advance(1.0)
    pair.store.put(b"key", b"v")
    pair.settle()
    assert pair.trusts()


@pytest.mark.parametrize("seed", range(6))
def test_no_false_negatives_under_random_changes(seed: int) -> None:
    rng = random.Random(seed)
    pair = Pair()
    store = pair.store
    trusted = 0
    for step in range(150):
        what = rng.choice(["set", "set", "set", "apply", "delete", "expire", "drop", "flush", "beat", "lose", "ring"])
        names = [b"%d" % rng.randrange(4000) for _ in range(rng.randrange(60))]
        if what == "set":
            for name in names:
                store.put(name, b"v", NOW + int(pair.clock.seconds() * 1000) + 500 if rng.random() < 0.1 else 0)
        elif what == "apply":
            for name in names:
                store.apply_put(name, b"v", 0, stamp_at(step << 40 | rng.randrange(1000)))
        elif what == "delete":
            for name in names:
                store.delete(name)
        elif what == "expire":
            pair.advance(0.5)
        elif what == "drop":
            for name in names:
                store.drop_slot(slot_of(name))
        elif what == "flush" and rng.random() < 0.2:
            store.flush()
        elif what == "beat":
            pair.advance(1.0)
        elif what == "lose":
            pair.lose = [rng.choice([WHOLE, DELTA])]
        elif what == "ring":
            pair.version += 1
            pair.pusher.ring_changed()
            pair.view.version = pair.version
            pair.carry()
        pair.advance(0.02)
        assert pair.wrong == []
        trusted += pair.trusts()
    assert trusted > 15


@pytest.mark.medium
def test_stale_filter_is_rebuilt_without_losing_concurrent_keys() -> None:
    pair = with_keys(6000)
    rebuilt = pair.filters.rebuilt
    for number in range(3000):
        pair.store.delete(b"key:%d" % number)
    for number in range(200):
        pair.store.put(b"while:%d" % number, b"v")
        pair.advance(0.01)
        assert number < 2 or pair.may_contain(b"while:%d" % (number - 2)) == [True]
    pair.settle()
    assert pair.filters.rebuilt > rebuilt
    assert pair.filters.all["default"].count <= len(pair.store)
    assert pair.wrong == []
    denied = pair.view.missing(HOLDER, "default", [b"key:%d" % number for number in range(3000)])
    assert len(denied) > 2990


@pytest.mark.slow
def test_filter_grows_with_the_store_and_keeps_few_levels() -> None:
    pair = with_keys(10)
    for number in range(20_000):
        pair.store.put(b"more:%d" % number, b"v")
        if not number % 1000:
            pair.advance(0.05)
            assert pair.wrong == []
    for _ in range(3):
        pair.settle()
    assert len(pair.filters.all["default"].levels) <= 2
    assert pair.wrong == []
    assert pair.trusts()
    for number in range(20_000):
        pair.store.delete(b"more:%d" % number)
    for _ in range(2):
        pair.settle()
    assert pair.filters.used_bytes() < 4096


@pytest.mark.medium
def test_relocated_keys_stay_present_between_updates_of_one_push() -> None:
    pair = with_keys(20_000)
    pair.probes = [b"key:%d" % number for number in range(0, 20_000, 3)]
    for number in range(9000):
        pair.store.put(b"more:%d" % number, b"v")
    count = len(pair.seen)
    pair.advance(0.03)
    assert len(pair.seen) - count >= 2
    assert pair.denied == []
    assert pair.trusts()
    assert pair.wrong == []


@pytest.mark.medium
def test_full_transfer_is_not_restarted_by_concurrent_changes() -> None:
    pair = with_keys(1)
    for number in range(60_000):
        pair.store.put(b"key:%d" % number, b"v")
    pair.filters.deactivate()
    pair.filters.activate()
    pair.advance(1.0)
    begun = len(pair.seen)
    pair.pusher.on_update(pair.holder, FilterUpdate(0, AGAIN, "default", b""))
    for number in range(90):
        pair.store.put(b"more:%d" % number, b"v")
        pair.advance(0.02)
    assert sum(is_first(update.kind, update.data) for update in pair.seen[begun:]) == 1
    assert sum(update.kind == WHOLE for update in pair.seen[begun:]) > 4
    assert pair.trusts()
    assert pair.wrong == []


def test_filter_from_another_ring_version_is_not_trusted() -> None:
    pair = with_keys(100)
    pair.view.version = 2
    assert not pair.trusts()
    pair.version = 2
    pair.pusher.ring_changed()
    pair.carry()
    assert pair.trusts()
    pair.version = 3
    pair.pusher.ring_changed()
    pair.carry()
    assert not pair.trusts()


def test_key_received_just_before_a_ring_change_is_in_the_next_update() -> None:
    pair = with_keys(100)
    pair.store.apply_put(b"moved", b"v", 0, stamp_at(1))
    pair.version = pair.view.version = 2
    pair.pusher.ring_changed()
    pair.carry()
    assert pair.trusts()
    assert pair.may_contain(b"moved") == [True]


@pytest.mark.medium
@pytest.mark.all_slots
@pytest.mark.parametrize("kind", [WHOLE, DELTA])
def test_filter_is_untrusted_after_a_gap_until_it_is_resent_in_full(kind: int) -> None:
    pair = with_keys(20_000) if kind == DELTA else Pair()
    pair.lose = [kind]
    if kind == WHOLE:
        for number in range(20_000):
            pair.store.put(b"key:%d" % number, b"v")
        pair.settle()
    pair.store.put(b"lost", b"v")
    pair.advance(0.02)
    assert pair.lose == []
    pair.store.put(b"next", b"v")
    pair.advance(0.02)
    assert not pair.trusts()
    pair.settle()
    assert pair.trusts()
    assert pair.wrong == []


def test_filter_of_a_silent_node_expires() -> None:
    pair = with_keys(100)
    pair.advance(5 * FILTER_AGE_SECONDS)
    assert pair.trusts(), "where nothing changes, beats keep it alive"
    pair.pusher.stop()
    pair.advance(FILTER_AGE_SECONDS + 0.1)
    assert not pair.trusts()


def test_locally_written_key_counts_as_present_while_its_update_is_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    pair = with_keys(100)
    assert pair.may_contain(b"mine") == [False]
    pair.view.wrote("default", [b"mine"])
    assert pair.may_contain(b"mine") == [True]
    assert pair.view.missing(HOLDER, "default", [b"mine", b"other"]) == [b"other"]
    pair.advance(FILTER_AGE_SECONDS - 0.1)
    pair.view.wrote("default", [b"another"])
    assert pair.may_contain(b"mine") == [True]
    for _ in range(3):
        pair.advance(FILTER_AGE_SECONDS + 0.1)
        pair.view.wrote("default", [b"another"])
    assert pair.may_contain(b"mine") == [False]
    monkeypatch.setattr("hypercache.proxy.filtering.view.FILTER_RECENT_MAX_COUNT", 10)
    pair = with_keys(100)
    pair.view.wrote("default", [b"%d" % number for number in range(10)])
    assert pair.trusts()
    pair.view.wrote("default", [b"one more"])
    assert not pair.trusts()
    pair.advance(FILTER_AGE_SECONDS)
    assert not pair.trusts()
    pair.advance(FILTER_AGE_SECONDS + FILTER_BEAT_SECONDS + 0.1)
    assert pair.trusts()


def test_filter_is_dropped_for_a_store_that_no_longer_qualifies() -> None:
    pair = with_keys(100)
    pair.keyspace.by_name("other", create=True)
    pair.settle()
    assert pair.trusts("other")
    pair.unwanted.add("other")
    pair.settle()
    assert not pair.trusts("other")
    assert pair.trusts()
    assert "other" not in pair.filters.all
    pair.unwanted.clear()
    pair.advance(3)
    assert pair.trusts("other")


def test_no_filters_are_built_or_sent_for_peers_without_support() -> None:
    pair = with_keys(100, capabilities=0x78)
    assert pair.seen == []
    assert pair.filters.all == {}


def test_filters_are_freed_when_the_last_peer_disconnects() -> None:
    pair = with_keys(100)
    pair.pusher.link_down(pair.holder)
    pair.view.link_down(pair.origin_link)
    assert pair.filters.used_bytes() == pair.view.used_bytes() == 0
    pair.settle()
    assert pair.filters.all == {}
    assert not pair.trusts()
    pair.pusher.link_up(pair.holder)
    pair.settle()
    assert pair.trusts()
    assert pair.wrong == []


def test_slow_peer_gets_the_full_filter_once_it_reads_again() -> None:
    pair = with_keys(100)
    wire = pair.ends[0][1]
    wire.full = True
    pair.store.put(b"a", b"v")
    pair.advance(0.02)
    assert not pair.holder.writable
    sent = pair.pusher.sent
    for number in range(50):
        pair.store.put(b"more:%d" % number, b"v")
        pair.advance(0.02)
    assert pair.pusher.sent <= sent + 1
    wire.drain()
    pair.settle()
    assert pair.trusts()
    assert pair.wrong == []


def test_malformed_filter_is_dropped_and_requested_again_without_closing_the_link() -> None:
    pair = with_keys(100)
    for data in (b"", b"\xff" * 50):
        pair.holder.send(FilterUpdate(pair.seen[-1].sequence + 1, DELTA, "default", data))
        pair.carry()
        assert not pair.trusts()
        pair.advance(2.5)
        assert pair.trusts()
    assert pair.origin_link.connected_now
    assert pair.wrong == []


def test_filters_that_take_too_much_memory_are_not_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.proxy.filtering.view.FILTERS_HELD_MAX_BYTES", 10_000)
    pair = with_keys(20_000)
    assert not pair.trusts()
    assert pair.view.used_bytes() == 0
    count = len(pair.seen)
    pair.advance(3.0)
    assert len(pair.seen) - count < 10, "it is not asked for again"


def test_store_that_overflows_its_filter_has_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.store.cuckoo.FILTER_LEVELS_MAX_COUNT", 1)
    pair = with_keys(100)
    monkeypatch.setattr(CuckooTable, "is_full", property(lambda table: table.count >= 200))
    monkeypatch.setattr(CuckooTable, "add", _add_up_to(200))
    for number in range(400):
        pair.store.put(b"more:%d" % number, b"v")
    pair.advance(0.02)
    assert not pair.trusts()
    pair.settle()
    rebuilt = pair.filters.rebuilt
    assert "default" not in pair.filters.all
    pair.advance(3.0)
    assert pair.filters.rebuilt == rebuilt
    for number in range(400):
        pair.store.delete(b"more:%d" % number)
    pair.advance(3.0)
    assert pair.trusts()
    assert pair.wrong == []
    assert FILTER_LEVELS_MAX_COUNT > 1


def _add_up_to(count: int) -> Any:
    add = CuckooTable.add

    def limited(table: CuckooTable, key_hash: int) -> bool:
        return table.count < count and add(table, key_hash)

    return limited


def test_false_positives_are_counted() -> None:
    pair = with_keys(100)
    pair.may_contain(b"never")
    pair.view.missed(HOLDER, "default")
    pair.view.missed(77, "default")
    stats = pair.view.stats()
    assert stats["filters_false_positives"] == 1
    assert stats["filters_spared"] == 1
    assert stats["filters_trusted"] == stats["filters_held"] == 1


def test_replacement_link_gets_the_full_filter() -> None:
    pair = with_keys(100)
    new = Pair()
    pair.pusher.link_moved(pair.holder, new.holder)
    count = len(new.seen)
    pair.clock.advance(0.02)
    new.carry()
    assert new.seen[count:][0].kind == WHOLE


class Greeted:
    """Fake link with the fields that decide whether a peer gets filters."""

    capabilities = Capability.CUCKOO_FILTERS
    usable = writable = True

    def __init__(self, node_type: int) -> None:
        self.greeting = Hello(1, 2, 1, 3, 1, 0, node_type, 0, bytes(32), 1 << 20, 0, "", "n", "", "")
        self.updates: list[FilterUpdate] = []

    def send(self, update: FilterUpdate) -> None:
        self.updates.append(update)


def test_proxy_without_filter_support_enables_no_change_tracking() -> None:
    clock, keyspace = Clock(), make_keyspace()
    changes, proxy = Changes(keyspace, clock), Greeted(NodeType.PROXY)
    proxy.capabilities = Capability(0)
    Filtering(RingView(1, 1), clock=clock, keyspace=keyspace, changes=changes).link_up(proxy)  # type: ignore[arg-type]
    assert not changes.active


def test_only_proxies_get_filters_and_only_of_stores_without_a_source() -> None:
    clock, keyspace = Clock(), make_keyspace()
    for name in ("plain", "quorum", "loaded"):
        keyspace.by_name(name, create=True)
    keyspace.stores["quorum"].level = "quorum"
    keyspace.stores["loaded"].source = object()
    changes = Changes(keyspace, clock)
    filtering = Filtering(RingView(1, 1), clock=clock, keyspace=keyspace, changes=changes)
    proxy, node = Greeted(NodeType.PROXY), Greeted(NodeType.CACHE)
    for link in (proxy, node):
        filtering.link_up(link)  # type: ignore[arg-type]
    for _ in range(400):
        clock.advance(0.01)
    assert {update.store for update in proxy.updates} == {"default", "plain", "quorum"}
    assert node.updates == []
    assert filtering.stats()["filters_rebuilt"] == 3
    count = len(proxy.updates)
    filtering.stop()
    clock.advance(5)
    assert len(proxy.updates) == count
    assert clock.getDelayedCalls() == []


def test_proxy_trusts_filters_by_its_ring_version() -> None:
    ring = RingView(1, 1)
    filtering = Filtering(ring, clock=Clock())
    new = View(SlotTable.of((RingMember(2, 16),), 1), 1, (2,), version=9)
    for callback in ring.changing:
        callback(ring.view, new)
    assert filtering.view.version == 9


def test_a_filter_push_does_not_report_half_of_a_suspended_script() -> None:
    pair = Pair()
    pair.settle()
    pair.changes.script_suspended = lambda: True
    pair.store.put(b"first half", b"1")
    pair.advance(1.5)
    assert b"first half" in pair.store.dirty
    pair.changes.script_suspended = lambda: False
    pair.advance(0.1)
    assert not pair.store.dirty
    assert pair.view.may_contain(HOLDER, "default", b"first half")
