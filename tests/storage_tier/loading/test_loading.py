"""Read-through from an origin: request coalescing, TTLs, refresh and errors."""

import random
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from zope.interface import implementer

from hypercache.config import LoadingSettings, Settings, load_settings
from hypercache.errors import ConfigurationError, PluginError
from hypercache.interfaces import ILoader
from hypercache.resp import built_in_commands
from hypercache.slots import SLOTS
from hypercache.storage_tier.loading.loaders import loader_named
from hypercache.storage_tier.loading.read_through import Loaded, OriginSource
from tests.resp.exchange import NOW_MS, EngineClient, request
from tests.store.stores import NOW, POLICIES, make_keyspace

if TYPE_CHECKING:
    from collections.abc import Callable

TABLE = built_in_commands()


@implementer(ILoader)
class Origin:
    """Fake origin. Responds when the test fires its Deferred, or immediately if ``answer`` is set."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, bytes]] = []
        self.open: dict[bytes, Deferred[Any]] = {}
        self.cancelled: list[bytes] = []
        self.answer: Callable[[bytes], Any] | None = None
        self.closed = False

    def load(self, store: str, key: bytes) -> Any:
        self.calls.append((store, key))
        if self.answer is not None:
            return self.answer(key)
        self.open[key] = Deferred(lambda _: self.cancelled.append(key))
        return self.open[key]

    def close(self) -> None:
        self.closed = True

    @property
    def keys(self) -> list[bytes]:
        return [key for _, key in self.calls]


class Cache:
    """Store with an origin."""

    def __init__(self, **settings: Any) -> None:
        self.clock = Clock()
        self.keyspace = make_keyspace()
        self.origin = Origin()
        self.changes = 0
        self.loading = OriginSource(
            self.origin,
            LoadingSettings(**{"ttl": 10.0, "beta": 0.0, **settings}),
            keyspace=self.keyspace,
            clock=self.clock,
            wall=lambda: NOW / 1000 + self.clock.seconds(),
            rng=random.Random(1),
            changed=self._note,
        )
        self.loading.attach()
        store = self.keyspace.named("default")
        assert store is not None
        self.store = store

    def _note(self) -> None:
        self.changes += 1

    def ask(self, line: str) -> list[str | None]:
        """Prepare one command. Return the list that receives its outcome, immediately if nothing must be loaded."""
        self.keyspace.advance(NOW + int(self.clock.seconds() * 1000))
        request = line.encode().split()
        entry = TABLE.resolve(request)
        assert entry is not None
        outcome: list[str | None] = []
        returned = False

        def done(fault: str | None) -> None:
            assert returned, "nothing is told before the call has returned"
            outcome.append(fault)

        if not self.loading.prepare(self.store, [entry], [request], done):
            outcome.append(None)
        returned = True
        return outcome

    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)
        self.keyspace.advance(NOW + int(self.clock.seconds() * 1000))


def test_concurrent_reads_of_a_missing_key_share_one_load() -> None:
    cache = Cache()
    waiting = [cache.ask("get a"), cache.ask("mget a b"), cache.ask("strlen a")]
    assert cache.origin.calls == [("default", b"a"), ("default", b"b")]
    assert waiting == [[], [], []]
    cache.origin.open[b"a"].callback(b"value")
    assert waiting == [[None], [], [None]]
    cache.origin.open[b"b"].callback(None)
    assert waiting[1] == [None]
    assert cache.store.get(b"a") == b"value"
    assert cache.changes == 1
    assert cache.ask("get a") == [None]
    assert len(cache.origin.calls) == 2


def test_commands_that_need_no_value_do_not_load() -> None:
    cache = Cache()
    for line in ("set a v", "exists b", "del c", "setnx d v", "ttl e", "ping"):
        assert cache.ask(line) == [None]
    assert cache.origin.calls == []


def test_synchronous_loader_does_not_block_the_command() -> None:
    cache = Cache()
    cache.origin.answer = lambda key: b"now"
    assert cache.ask("mget a b") == [None]
    assert cache.store.get(b"b") == b"now"
    cache.origin.answer = lambda key: succeed(b"too")
    assert cache.ask("get c") == [None]


def test_a_coroutine_may_be_a_loader() -> None:
    cache = Cache()

    async def answer() -> bytes:
        return b"awaited"

    cache.origin.answer = lambda key: answer()
    assert cache.ask("get a") == [None]
    assert cache.store.get(b"a") == b"awaited"


def test_value_is_reloaded_after_its_ttl() -> None:
    cache = Cache()
    cache.origin.answer = lambda key: b"value" if key == b"a" else Loaded(b"value", 2.0) if key == b"b" else Loaded(b"value", 0)
    cache.ask("mget a b c")
    cache.advance(2.0)
    assert [cache.store.get(key) for key in (b"a", b"b", b"c")] == [b"value", None, b"value"]
    cache.advance(8.0)
    assert [cache.store.get(key) for key in (b"a", b"c")] == [None, b"value"]
    cache.ask("get a")
    assert cache.origin.keys == [b"a", b"b", b"c", b"a"]


@pytest.mark.parametrize("ttl", [-1e12, 1e17, float("inf"), float("nan"), "60"])
def test_value_with_an_invalid_ttl_is_not_stored(ttl: Any) -> None:
    cache = Cache()
    cache.origin.answer = lambda key: Loaded(b"value", ttl)
    outcome = cache.ask("get a")
    cache.advance(0)
    assert outcome == ["LOADERR the loader returned a TTL that is not a number of seconds, or is out of range"]
    assert len(cache.store) == 0


def test_misses_are_cached_for_the_negative_ttl() -> None:
    cache = Cache(negative_ttl=5.0)
    cache.origin.answer = lambda key: None
    assert cache.ask("get a") == cache.ask("get a") == [None]
    cache.advance(4.9)
    assert cache.ask("get a") == [None]
    assert len(cache.origin.calls) == 1
    assert cache.loading.stats()["loading_negative_hits"] == 2
    cache.advance(0.1)
    cache.ask("get a")
    assert len(cache.origin.calls) == 2


def test_deletion_clears_a_cached_miss() -> None:
    cache = Cache()
    cache.origin.answer = lambda key: None
    cache.ask("get a")
    cache.ask("del a")
    cache.ask("get a")
    assert len(cache.origin.calls) == 2


@pytest.mark.parametrize("deferred", [False, True])
def test_origin_error_is_reported_in_one_line(deferred: bool) -> None:
    cache = Cache()

    def answer(key: bytes) -> Any:
        error = ValueError("no\r\nroute " + "x" * 1000)
        if deferred:
            return fail(error)
        raise error

    cache.origin.answer = answer
    outcome = cache.ask("get a")
    cache.advance(0)
    (line,) = outcome
    assert line is not None
    assert line.startswith("LOADERR the origin failed: ValueError: no route xxx")
    assert len(line) < 300
    assert cache.store.get(b"a") is None
    cache.origin.answer = lambda key: b"back"
    assert cache.ask("get a") == [None]


def test_long_origin_outage_logs_few_lines() -> None:
    cache = Cache()
    cache.origin.answer = lambda key: fail(OSError("away"))
    with capturedLogs() as events:
        for number in range(3000):
            outcome = cache.ask(f"get {number}")
            cache.advance(0.01)
            assert outcome == ["LOADERR the origin failed: OSError: away"]
        cache.origin.answer = lambda key: succeed(b"back")
        cache.ask("get a")
    lines = [formatEvent(event) for event in events]
    assert lines == ["the origin is failing: for a key of default: OSError: away", "the origin has recovered"]


def test_multi_key_error_is_reported_after_all_loads_finish() -> None:
    cache = Cache()
    outcome = cache.ask("mget a b")
    cache.origin.open[b"a"].errback(ValueError("no"))
    assert outcome == []
    cache.origin.open[b"b"].callback(b"value")
    assert outcome == ["LOADERR the origin failed: ValueError: no"]
    assert cache.store.get(b"b") == b"value"


def test_slow_origin_times_out() -> None:
    cache = Cache(timeout=2.0)
    outcome = cache.ask("get a")
    cache.advance(1.9)
    assert outcome == []
    cache.advance(0.1)
    assert outcome == ["LOADERR the origin did not respond within 2 seconds"]
    assert cache.origin.cancelled == [b"a"]
    figures = cache.loading.stats()
    assert (figures["loading_timeouts"], figures["loading_failures"], figures["loading_running"]) == (1, 0, 0)
    again = cache.ask("get a")
    cache.origin.open[b"a"].callback(b"value")
    assert again == [None]


def test_concurrent_loads_are_limited_and_the_rest_are_queued() -> None:
    cache = Cache(concurrency=2, timeout=2.0)
    waiting = [cache.ask(f"get {key}") for key in "abcd"]
    assert cache.origin.keys == [b"a", b"b"]
    assert cache.loading.stats()["loading_waiting"] == 2
    cache.origin.open[b"b"].callback(b"value")
    assert cache.origin.keys == [b"a", b"b", b"c"]
    cache.advance(2.0)
    assert [outcome[0] is None for outcome in waiting] == [False, True, False, False]
    assert cache.origin.keys == [b"a", b"b", b"c"], "who has waited for too long is not asked for any more"
    assert cache.loading.stats()["loading_running"] == 0


@pytest.mark.slow
def test_long_queue_drains_through_a_synchronous_loader(monkeypatch: pytest.MonkeyPatch) -> None:
    cache = Cache(concurrency=1)
    first = cache.ask("get a")
    others = [cache.ask(f"get {number}") for number in range(3000)]
    cache.origin.answer = lambda key: b"value"
    cache.origin.open[b"a"].callback(b"value")
    assert first == [None]
    assert others == [[None]] * 3000
    monkeypatch.setattr("hypercache.storage_tier.loading.read_through.LOADING_WAITING_MAX_COUNT", 2)
    cache.origin.answer = None
    outcomes = [cache.ask(f"get {key}") for key in "wxyz"]
    cache.advance(0)
    assert outcomes == [[], [], [], ["LOADERR too many keys are being loaded, try again later"]]


def test_load_does_not_overwrite_a_concurrent_write() -> None:
    cache = Cache()
    outcome = cache.ask("get a")
    cache.store.put(b"a", b"written")
    cache.origin.open[b"a"].callback(b"older")
    assert outcome == [None]
    assert cache.store.get(b"a") == b"written"


def test_deletion_during_a_load_causes_a_reload() -> None:
    cache = Cache()
    outcome = cache.ask("get a")
    cache.ask("del a")
    cache.origin.open[b"a"].callback(b"before the deletion")
    assert outcome == []
    cache.origin.open[b"a"].callback(b"behind it")
    assert outcome == [None]
    assert cache.store.get(b"a") == b"behind it"
    assert len(cache.origin.calls) == 2


def test_flush_during_a_load_repeats_it() -> None:
    cache = Cache()
    outcome = cache.ask("get a")
    cache.store.flush()
    cache.origin.open[b"a"].callback(b"before the flush")
    assert (outcome, cache.store.get(b"a")) == ([], None)
    cache.origin.open[b"a"].callback(b"after it")
    assert (outcome, cache.store.get(b"a"), len(cache.store.leases)) == ([None], b"after it", 0)


def test_loader_and_clients_share_one_fill_lease_per_key() -> None:
    cache = Cache(stale=30.0)
    cache.origin.answer = lambda key: b"old"
    cache.ask("mget a b")
    cache.origin.answer = None
    cache.advance(10.0)
    cache.store.leases.grant(b"a", b"token")
    cache.ask("mget a b")
    assert list(cache.origin.open) == [b"b"]
    assert cache.store.leases.get(b"b") is not None
    cache.origin.open[b"b"].errback(ValueError("down"))
    assert cache.store.leases.get(b"b") is None


def test_load_that_finds_nothing_leaves_the_lease_of_a_client() -> None:
    cache = Cache()
    cache.origin.answer = lambda key: None
    cache.store.leases.grant(b"a", b"token")
    assert cache.ask("get a") == [None]
    assert cache.store.leases.is_held(b"a", b"token")


def test_stale_value_is_served_during_a_single_refresh() -> None:
    cache = Cache(stale=30.0)
    cache.origin.answer = lambda key: b"old"
    cache.ask("get a")
    cache.origin.answer = None
    cache.advance(9.9)
    assert cache.ask("get a") == [None]
    assert len(cache.origin.calls) == 1
    cache.advance(0.1)
    assert cache.ask("get a") == cache.ask("get a") == [None]
    assert cache.store.get(b"a") == b"old"
    assert len(cache.origin.calls) == 2
    cache.origin.open[b"a"].callback(b"new")
    assert cache.store.get(b"a") == b"new"
    cache.advance(9.9)
    cache.ask("get a")
    assert len(cache.origin.calls) == 2
    assert cache.store.deadline(b"a") == NOW + 50_000


def test_stale_value_is_served_until_it_expires_while_the_origin_is_down() -> None:
    cache = Cache(stale=30.0)
    cache.origin.answer = lambda key: b"old"
    cache.ask("get a")

    def down(key: bytes) -> Any:
        raise ConnectionError("down")

    cache.origin.answer = down
    for _ in range(29):
        cache.advance(1.0)
        for _ in range(5):
            assert cache.ask("get a") == [None]
        assert cache.store.get(b"a") == b"old"
    assert len(cache.origin.calls) < 30, "a fault is not answered by asking more often"
    cache.advance(11.0)
    outcome = cache.ask("get a")
    cache.advance(0)
    assert outcome == ["LOADERR the origin failed: ConnectionError: down"]


def test_refresh_keeps_client_writes_and_drops_keys_removed_at_the_origin() -> None:
    cache = Cache(stale=30.0)
    cache.origin.answer = lambda key: b"old"
    cache.ask("mget a b")
    cache.origin.answer = None
    cache.advance(10.0)
    cache.ask("mget a b")
    cache.store.put(b"a", b"written")
    cache.origin.open[b"a"].callback(b"new")
    cache.origin.open[b"b"].callback(None)
    assert cache.store.get(b"a") == b"written"
    assert cache.store.get(b"b") is None
    cache.advance(10.0)
    cache.ask("get a")
    assert len(cache.origin.calls) == 4


@pytest.mark.parametrize("found", [b"loaded", None])
@pytest.mark.parametrize("key", [b"refreshed", b"missing"])
def test_load_changes_nothing_after_its_slot_has_moved(key: bytes, found: bytes | None) -> None:
    cache = Cache(stale=30.0)
    cache.ask("get refreshed")
    cache.origin.open[b"refreshed"].callback(b"old")
    cache.advance(10.0)
    outcome = cache.ask(f"get {key.decode()}")
    cache.keyspace.own_slots(lambda store: bytearray(SLOTS))
    cache.origin.answer = lambda key: found
    cache.origin.open[key].callback(found)
    assert (outcome, cache.changes) == ([None], 1)
    assert (cache.store.get(b"refreshed"), cache.store.get(b"missing")) == (b"old", None)


def test_slow_loading_value_is_refreshed_early() -> None:
    cache = Cache(beta=1.0, stale=30.0, ttl=100.0, timeout=60.0)
    cache.ask("get a")
    cache.advance(10.0)
    cache.origin.open[b"a"].callback(b"value")
    asked = 0
    for second in range(100):
        cache.advance(1.0)
        cache.ask("get a")
        if len(cache.origin.calls) > 1:
            asked = second
            break
    assert 40 < asked < 99


def test_loader_must_return_bytes() -> None:
    cache = Cache()
    cache.origin.answer = lambda key: "text"
    outcome = cache.ask("get a")
    cache.advance(0)
    assert outcome == ["LOADERR the loader returned str, and must return bytes"]


def test_negative_cache_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hypercache.storage_tier.loading.read_through.LOADING_NEGATIVES_MAX_COUNT", 3)
    cache = Cache()
    cache.origin.answer = lambda key: None
    for key in "abcd":
        cache.ask(f"get {key}")
    cache.ask("mget b c d")
    assert len(cache.origin.calls) == 4
    cache.ask("get a")
    assert len(cache.origin.calls) == 5


def test_stop_fails_all_waiters_and_closes_the_loader() -> None:
    cache = Cache(concurrency=1)
    waiting = [cache.ask("get a"), cache.ask("get b")]
    cache.loading.stop()
    assert waiting == [["LOADERR the node is shutting down"]] * 2
    assert cache.origin.closed
    assert cache.origin.cancelled == [b"a"]


class Factory:
    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def loader(self, settings: Settings, reactor: Any) -> Any:
        return self._loader


def test_the_settings_name_the_loader() -> None:
    origin = Origin()
    factories = {"database": Factory(origin), "broken": Factory(object())}
    assert loader_named(Settings(), factories, None) is None
    assert loader_named(load_settings("", ["loading.loader=database"]), factories, None) is origin
    with pytest.raises(ConfigurationError, match="'x' is unknown; known are: broken, database"):
        loader_named(load_settings("", ["loading.loader=x"]), factories, None)
    with pytest.raises(PluginError, match="not return an ILoader"):
        loader_named(load_settings("", ["loading.loader=broken"]), factories, None)


def test_pipelined_clients_get_loaded_values_and_errors_in_command_order() -> None:
    client = EngineClient()
    origin, clock = Origin(), Clock()
    settings = LoadingSettings(ttl=10.0)
    wall, rng = (lambda: NOW_MS / 1000), random.Random(1)
    loading = OriginSource(origin, settings, keyspace=client.keyspace, clock=clock, wall=wall, rng=rng, changed=lambda: None)
    loading.attach()
    assert client.run("SET", "here", "v") == b"+OK\r\n"
    assert client.run("GET", "here") == b"$1\r\nv\r\n"
    assert client.raw(request("GET", "a") + request("GET", "here") + request("GET", "bad") + request("GET", "lacking")) == b""
    origin.open[b"a"].callback(b"loaded")
    origin.open[b"lacking"].callback(None)
    assert client.raw(b"") == b""
    origin.open[b"bad"].errback(ValueError("no"))
    assert client.raw(b"") == b"$6\r\nloaded\r\n$1\r\nv\r\n-LOADERR the origin failed: ValueError: no\r\n$-1\r\n"
    assert client.run("GET", "a") == b"$6\r\nloaded\r\n"
    assert client.run("INCR", "number") == b""
    origin.open[b"number"].callback(b"41")
    assert client.raw(b"") == b":42\r\n"
    assert client.failures == []


def test_s3fifo_does_not_count_the_read_that_loaded_a_key_as_a_hit() -> None:
    cache = Cache()
    cache.keyspace.policy = POLICIES["s3fifo"]
    cache.origin.answer = lambda key: b"v"
    for number in range(200):
        cache.ask(f"get {number}")
        cache.clock.advance(0)
        assert cache.store.get(b"%d" % number) == b"v"
    assert cache.store.victims(10) == [b"%d" % number for number in range(160, 170)]
