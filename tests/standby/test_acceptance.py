"""A cluster of three nodes and one of five, with TLS and a log, are each other's standby through all kinds of writes and faults."""

import time
from contextlib import ExitStack, contextmanager

import pytest

from hypercache.limits import KIB, MIB
from hypercache.slots import SLOTS
from tests.chaos.wires import Weather
from tests.conftest import wait_until
from tests.external_replicas.servers import ask, info
from tests.frameworks.installed import needs_python
from tests.frameworks.test_migration_guide import Application
from tests.harness.processes import Member
from tests.standby.loads import Banks, Ledger, Queue
from tests.standby.pair import DISTANT, OUTBOX_COUNT, SKEWED, UNSHARDED, fields, started
from tests.transfer.data import fill, write_every_type
from tests.transfer.notifications.writes import DATABASES, TTL_MAX_MS, writing

pytestmark = [pytest.mark.trial, pytest.mark.process]

both_directions = pytest.mark.parametrize("separate", [3, 5], ids=["three to five", "five to three"], indirect=True)
from_five = pytest.mark.parametrize("separate", [5], ids=["five to three"], indirect=True)
PROMOTIONS_COUNT = 10
CLOCK_STEP_SECONDS = 900
DEFINED = ("level", "maxmemory", "eviction", "ttl", "sharding")
COUNT_FIELDS = """
redis.register_function{function_name='NAME', callback=function(keys) return redis.call('HLEN', keys[1]) end, flags={'no-writes'}}
"""


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    # `Region.primary` asks each cluster for its own primary.
    with started(tmp_path_factory.mktemp("regions"), (3, 5), "persistence.mode=log", "resp.sentinel_master=local") as pair:
        yield pair


@pytest.fixture
def separate(clusters, request):
    """Two empty clusters. The parameter is the size of the future source."""
    if (len(clusters.source.running) == 3) != (getattr(request, "param", 3) == 3):
        clusters.swap()
    clusters.separate()
    return clusters


@pytest.fixture
def pair(separate):
    write_keys(separate.source, "old", 1000)
    separate.connect()
    return separate


@pytest.fixture
def fragile(tmp_path, monkeypatch, request):
    """A new pair without logs, whose clocks can be set and whose source can be partitioned. The parameter has further settings."""
    monkeypatch.setattr(Member, "twistd", SKEWED)
    with started(tmp_path, (3, 3), "persistence.mode=none", *getattr(request, "param", ()), relayed=True) as pair:
        pair.separate()
        pair.connect()
        yield pair


def write_keys(region, prefix, count, value="v"):
    for start in range(0, count, 100):
        region.run("MSET", *(word for number in range(start, start + 100) for word in (f"{prefix}:{number}", value)))


@contextmanager
def every_write(port):
    """Send every write command in random order. Their short TTLs have ended after the block."""
    with writing([port], pause_seconds=0.2) as writer:
        writer.wait(100)
        yield writer
    time.sleep(TTL_MAX_MS / 1000)


@contextmanager
def under_load(pair, *, spared=1):
    """Run transfers and all other writes, and compare the clusters afterwards. The source's node ``spared`` must stay up."""
    with every_write(pair.source.node(spared).resp_at), Banks(pair).running() as banks:
        yield banks
        pair.wait_streaming()
        banks.wait()
    pair.assert_equal()


def other_than(number):
    return number % 3 + 1


@both_directions
def test_all_types_and_sizes_arrive_in_the_first_copy_and_in_the_stream(separate):
    pair, source = separate, separate.source
    sizes = dict(zip((10, 10 * KIB, MIB), DATABASES, strict=True)) | {100 * KIB: UNSHARDED}
    fill(source.port)
    for size, database in sizes.items():
        write_every_type(source.port, "copied", size, database)
    with every_write(source.port):
        pair.connect(pair.standby.addresses[0])
        for size, database in sizes.items():
            write_every_type(source.port, "streamed", size, database)
    pair.assert_equal()
    assert len(pair.standby.run("FUNCTION", "LIST")) == 1


def test_definitions_arrive_and_work_after_a_promotion(separate):
    pair, source, standby = separate, separate.source, separate.standby

    def define(name, number):
        source.run("HYPERCACHE.STORE", "CREATE", name, "MAXMEMORY", "8mb", "EVICTION", "s3fifo", "TTL", 3_600_000)
        source.run("HYPERCACHE.STORE", "MAP", number, name)
        source.run("FUNCTION", "LOAD", f"#!lua name={name}\n{COUNT_FIELDS.replace('NAME', name)}")
        source.run("FT.CREATE", name, "SCHEMA", "colour", "TAG", database=number)
        for key in range(30):
            source.run("HSET", key, "colour", ("red", "blue", "green")[key % 3], database=number)

    def assert_defined(name, number, reds):
        def count_reds(node):
            return ask(node.resp_at, "FT.SEARCH", name, "@colour:{red}", "LIMIT", 0, 0, database=number)

        copy, original = (fields(each.run("HYPERCACHE.STORE", "INFO", name)) for each in (standby, source))
        assert [copy[each] for each in DEFINED] == [original[each] for each in DEFINED]
        assert standby.run("FCALL_RO", name, 1, 0, database=number) == 1
        wait_until(lambda: all(count_reds(each) == [reds] for each in standby.running), what="the index")

    define("earlier", 6)
    pair.connect()
    define("later", 7)
    source.run("DEL", 3, database=6)
    pair.assert_equal()
    assert_defined("earlier", 6, 9)
    assert_defined("later", 7, 10)

    pair.promote()
    standby.run("HSET", "new", "colour", "red", database=7)
    assert_defined("later", 7, 11)
    standby.run("HYPERCACHE.STORE", "UNMAP", 6)
    standby.run("HYPERCACHE.STORE", "DROP", "earlier")
    standby.run("FUNCTION", "DELETE", "earlier")
    standby.run("FT.DROPINDEX", "later", database=7)
    wait_until(lambda: source.run("FT._LIST", database=7) == [], what="the removal of the index")
    assert (source.run("HYPERCACHE.STORE", "LIST"), len(source.run("FUNCTION", "LIST"))) == ([b"later", UNSHARDED.encode()], 1)
    pair.assert_equal()


@from_five
def test_flush_under_load_reaches_the_standby(pair):
    for command in ("FLUSHDB", "FLUSHALL ASYNC"):
        write_keys(pair.source, "flushed", 1000)
        with every_write(pair.source.port) as writer:
            pair.source.run(*command.split())
            writer.wait(100)
        pair.assert_equal()
        assert pair.standby.run("KEYS", "flushed:*") == []


def test_expired_and_evicted_keys_leave_the_standby(pair):
    source, standby = pair.source, pair.standby
    source.run("HSETEX", "fields", "PX", 1000, "FIELDS", 1, "f", "v")
    source.run("SET", "expiring", "v", "PX", 1000)
    wait_until(lambda: source.run("EXISTS", "fields", "expiring") == 0)
    try:
        source.run("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 4 * MIB)
        for number in range(300):
            source.run("SET", number, bytes(40 * KIB))
    finally:
        source.run("CONFIG", "SET", "maxmemory", 0)
    pair.assert_equal()
    assert 0 < standby.run("EXISTS", *range(300)) < 300


@both_directions
@pytest.mark.parametrize("side", ["source", "standby"])
def test_transfers_keep_their_sum_while_a_primary_fails_and_returns(pair, side):
    region = getattr(pair, side)
    primary = region.primary()
    with under_load(pair, spared=other_than(primary)) as banks, region.killed(primary):
        wait_until(lambda: region.primary() != primary, what="the failover")
        pair.wait_streaming()
        banks.wait()


@pytest.mark.parametrize(("separate", "side"), [(5, "source"), (3, "standby")], indirect=["separate"])
def test_stream_continues_while_slots_move(pair, side):
    region = getattr(pair, side)
    with under_load(pair) as banks:
        newcomer = region.add()
        region.settle()
        banks.wait()
        assert region.ask(newcomer.number, "HYPERCACHE.NODE", "LEAVE") == b"OK"
        region.wait(lambda: not newcomer.is_alive)
        region.settle()


@pytest.mark.parametrize("fragile", [["replication.lease=3"]], ids=["a lease that outlasts the stale writes"], indirect=True)
def test_writes_that_the_source_has_discarded_leave_the_standby(fragile):
    pair, source, standby = fragile, fragile.source, fragile.standby
    keys = ("added", "changed", "deleted")
    # An uncommitted write to any quorum store would hold back the whole change set.
    for store in (UNSHARDED, *DATABASES):
        source.run("HYPERCACHE.STORE", "SET", store, "LEVEL", "async")
    source.run("MSET", "changed", "kept", "deleted", "kept", database=UNSHARDED)
    pair.assert_equal()
    primary = source.primary()
    with under_load(pair, spared=other_than(primary)):
        client = source.client(primary)
        client.ask("SELECT", UNSHARDED)
        source.partition([primary], {1, 2, 3} - {primary})
        assert (client.ask("MSET", "added", "stale", "changed", "stale"), client.ask("DEL", "deleted")) == (b"OK", 1)
        wait_until(lambda: standby.run("MGET", *keys, database=UNSHARDED) == [b"stale", b"stale", None], what="the stale writes")
        with source.killed(primary):
            wait_until(lambda: source.primary() != primary, what="the failover")
            wait_until(lambda: standby.run("MGET", *keys, database=UNSHARDED) == [None, b"kept", b"kept"], what="their removal")
            source.heal()
    assert standby.run("MGET", *keys, database=UNSHARDED) == [None, b"kept", b"kept"]


def test_standby_catches_up_after_an_outage_that_overflows_the_outboxes(pair):
    source, standby = pair.source, pair.standby

    def overflow():
        """Keys count against the limit only once the silent link is closed."""
        write_keys(source, "new", 2 * OUTBOX_COUNT * len(source.running))
        return any(row["syncing-slots"] == SLOTS for row in source.status())

    with under_load(pair), pair.cut():
        source.run("DEL", *(f"old:{number}" for number in range(500)))
        wait_until(overflow, what="the overflow")
        source.run("DEL", *(f"old:{number}" for number in range(500, 900)))
        assert max(row["lag-ms"] for row in source.wait_for_status({"state": "offline"})) > 0
        standby.wait_for_status({"state": "offline"})
        assert (len(standby.run("KEYS", "old:*")), standby.run("KEYS", "new:*")) == (1000, [])
    assert len(standby.run("KEYS", "old:*")) == 100


def test_stream_continues_over_connections_that_keep_breaking(pair):
    with under_load(pair) as banks:
        pair.set_link(Weather(delay=DISTANT.delay, jitter=0.05, stall_share=0.02, break_share=0.01))
        for _ in range(10):
            banks.wait()
        pair.set_link(DISTANT)


def test_standby_without_memory_is_full_and_nobody_evicts(pair):
    source, standby = pair.source, pair.standby

    def evictions():
        return [info(each.resp_at, "stats")["evicted_keys"] for each in (*source.running, *standby.running)]

    def set_limits(*settings):
        # A single full node would only leave its slots to the others.
        for each in standby.running:
            ask(each.resp_at, "CONFIG", "SET", *settings)

    before = evictions()
    with under_load(pair):
        try:
            set_limits("maxmemory-policy", "allkeys-lru", "maxmemory", 4 * MIB)
            # These exceed the limit even if no replica at the standby takes any.
            write_keys(source, "large", 700, bytes(40 * KIB))
            rows = source.wait_for_status({"state": "full"}, any)
            lag = max(row["lag-ms"] for row in rows)
            wait_until(lambda: max(row["lag-ms"] for row in source.status()) > lag + 1000, what="a growing lag")
            assert len(standby.run("KEYS", "large:*")) < len(source.run("KEYS", "large:*")) == 700
            assert len(standby.run("KEYS", "old:*")) == 1000
        finally:
            set_limits("maxmemory", 0)
    assert evictions() == before


def test_standby_is_held_while_its_clock_differs(fragile):
    pair, source, standby = fragile, fragile.source, fragile.standby
    source.run("SET", "old", "v")
    with under_load(pair) as banks:
        for seconds in (-CLOCK_STEP_SECONDS, CLOCK_STEP_SECONDS):
            source.run("SET", "expires at the standby", "v", "EX", CLOCK_STEP_SECONDS - 1)
            banks.wait()
            standby.set_clocks(seconds)
            assert all("clock" in row["reason"] for row in source.wait_for_status({"state": "held"}))
            source.run("SET", f"during{seconds}", "v")
            standby.wait_for_status({"state": "held"})
            assert standby.run("EXISTS", f"during{seconds}", "old") == 1
            standby.set_clocks(0)
            pair.wait_streaming()


@pytest.mark.parametrize("sides", ["source", "standby", "source and standby"])
def test_clusters_that_restart_from_their_logs_continue(pair, sides):
    with Banks(pair).running() as banks:
        with ExitStack() as stack:
            for side in sides.split(" and "):
                stack.enter_context(getattr(pair, side).killed())
            for each in (pair.source, pair.standby):
                if each.running:
                    each.wait_for_status({"state": "offline"})
        pair.wait_streaming()
        banks.wait()
    pair.assert_equal()
    assert len(pair.standby.run("KEYS", "old:*")) == 1000


def test_source_that_has_lost_its_data_is_held_until_the_operator_resumes_or_promotes(fragile):
    pair = fragile

    def lose_data(prefix):
        write_keys(pair.source, prefix, 1000)
        pair.assert_equal()
        with Banks(pair).running(), pair.source.killed():
            pass
        write_keys(pair.source, "later", 100)
        for each in (pair.source, pair.standby):
            each.wait_for_status({"state": "held"})
        assert (len(pair.standby.run("KEYS", f"{prefix}:*")), pair.standby.run("KEYS", "later:*")) == (1000, [])

    lose_data("first")
    pair.source.remote("RESUME")
    pair.assert_equal()
    assert pair.standby.run("KEYS", "first:*") == []
    pair.source.run("FLUSHALL")

    lose_data("second")
    pair.standby.remote("PROMOTE", "FORCE")
    pair.swap()
    wait_until(pair.standby.is_read_only)
    pair.standby.remote("RESUME")
    pair.assert_equal()
    assert (len(pair.standby.run("KEYS", "second:*")), pair.standby.run("KEYS", "later:*")) == (1000, [])


@from_five
def test_forced_promotion_has_all_writes_up_to_the_reported_time_and_the_old_source_returns(pair):
    old, new, ledger = pair.source, pair.standby, Ledger()
    with every_write(old.port), ledger.running(old), Banks(pair).running() as banks:
        ledger.wait()
        mark = time.time() * 1000
        wait_until(lambda: all(row["complete-ms"] > mark for row in new.status()), what="a later complete-ms")
        with pair.cut():
            ledger.wait()
            promotion = fields(new.remote("PROMOTE", "FORCE"))
            banks.assert_whole(new)
            new.run("SET", "old:0", "after the promotion")
            old.run("MSET", "old:0", "unsent", "old:1", "unsent")
            old.run("DEL", "old:2")
        old.wait_for_status({"state": "held"})
        wait_until(old.is_read_only)
    kept = ledger.keys_at(new)
    assert (promotion["complete-ms"] > mark, promotion["syncing-slots"]) == (True, 0)
    assert {key for key, at in ledger.acknowledged.items() if at <= promotion["complete-ms"]} <= kept
    assert kept < ledger.keys_at(old) >= ledger.acknowledged.keys()

    pair.swap()
    old.remote("RESUME")
    pair.wait_streaming()
    with under_load(pair):
        assert ledger.keys_at(old) == kept
    assert old.run("MGET", "old:0", "old:1", "old:2") == [b"after the promotion", b"v", b"v"]


def test_planned_promotion_without_a_link_changes_nothing(pair):
    with under_load(pair), pair.cut():
        assert "source" in str(pair.standby.ask(1, "HYPERCACHE.REMOTE", "PROMOTE", "pair"))
        assert pair.standby.is_read_only()
        assert pair.source.run("SET", "still", "writable") == b"OK"


def test_planned_promotions_lose_no_acknowledged_write_and_deliver_each_job_once(pair):
    ledger, queue, regions = Ledger(), Queue(), (pair.source, pair.standby)
    with ledger.running(*regions), queue.running(*regions):
        for _ in range(PROMOTIONS_COUNT):
            ledger.wait()
            pair.promote()
            assert set(ledger.acknowledged.copy()) <= ledger.keys_at(pair.source)
            assert pair.standby.is_read_only()
            pair.wait_streaming()
        ledger.wait()
    pair.assert_equal()
    # The former source closes the connection of a writer after its first refusal.
    assert (ledger.keys_at(pair.source), ledger.errors - {"the connection is closed"}) == (ledger.acknowledged.keys(), set())
    waiting, done = (pair.source.run("LRANGE", key, 0, -1, database=UNSHARDED) for key in ("waiting", "done"))
    assert len(done) > PROMOTIONS_COUNT
    assert (sorted(done), sorted(waiting + done)) == (sorted(queue.taken), sorted(queue.sent))


@pytest.mark.ecosystem
@needs_python
def test_planned_promotions_lose_no_celery_job(pair, tmp_path, monkeypatch):
    # Jobs pile up while workers start, and the last ones must finish them all.
    monkeypatch.setenv("PAUSE_SECONDS", "0.25")
    pair.source.run("HYPERCACHE.STORE", "MAP", 5, UNSHARDED)
    names = {pair.source: "east", pair.standby: "west"}
    brokers = {region: f"redis://127.0.0.1:{region.port}/5" for region in names}
    pair.source.run("SET", "mapped", "", database=UNSHARDED)
    wait_until(lambda: pair.standby.run("EXISTS", "mapped", database=5), what="the mapping")
    with ExitStack() as stack:
        application = Application(stack, tmp_path)
        for region, name in names.items():
            application.start_producer(name, brokers[region])
        for number in range(PROMOTIONS_COUNT):
            application.start_workers(f"round{number}", brokers[pair.source])
            application.wait_for_more("done")
            application.stop_workers()
            pair.promote()
            application.wait_for_more("sent", names[pair.source])
            application.wait_for_more("failed", names[pair.standby], 1)
        application.start_workers("last", brokers[pair.source])
        application.assert_no_job_is_lost()
    pair.assert_equal()
