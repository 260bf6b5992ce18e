"""Parity of the engines for changes to part of a value, field TTLs, key commands on objects, and combinations of sorted sets."""

import random
import struct

import pytest
from sortedcontainers import SortedList

from hypercache.resp.replies import double
from hypercache.values import decoded, encoded
from hypercache.values.streams import Stream
from hypercache.values.tags import without_tags
from tests.conftest import seeds
from tests.resp.commands.types import test_large_collections as large
from tests.resp.exchange import NOW_MS, EngineClient
from tests.resp.execution.test_engine_parity import PythonClient, everything_of

COMMANDS_COUNT = 300


def one_of(*choices):
    return lambda rng: str(rng.choice(choices)).encode()


def counted(most, width=1):
    """Return a generator of ``numfields field …``, with a value after each field if ``width`` is 2."""

    def generate(rng):
        fields = [b"f%d" % rng.randrange(4 * most) for _ in range(rng.randrange(most // 2, most) + 1)]
        return [b"%d" % len(fields), *(word for field in fields for word in (field, b"%d" % rng.randrange(99))[:width])]

    return generate


POOLS = large.POOLS | {
    "k": one_of("a", "a", "a", "b", "c"),
    # Around the sizes from which on changes are deltas and strings are objects.
    "O": lambda rng: b"%d" % (rng.choice([0, 0, 100, 8180, 20_000, 262_130, 300_000]) + rng.randrange(24)),
    "B": lambda rng: b"%d" % (8 * rng.choice([0, 100, 8180, 20_000, 262_130, 300_000]) + rng.randrange(200)),
    "T": one_of("u8", "i5", "i64", "u63"),
    "F": lambda rng: b"f%d" % rng.randrange(12),
    "N": counted(3),
    "Q": counted(3, 2),
    "W": counted(250, 2),
    "X": counted(250),
    "t": one_of(5, 20, 50, 100_000, 100_000, 200_000, 0, -1, 1 << 46),
    "A": one_of(NOW_MS + 30, NOW_MS + 10**6, NOW_MS // 1000 + 100, 1),
    "C": one_of("nx", "XX", "gt", "lt"),
    "U": one_of("ex", "PX", "px"),
    "I": lambda rng: rng.choice([b"", b"("]) + one_of("-", "+", "0-0", 0, NOW_MS + 9, NOW_MS + 300, f"{NOW_MS + 40}-1")(rng),
    "w": one_of(0, 1, -1, 2.5, "1e2", "inf"),
    "g": one_of("sum", "MIN", "max"),
}
KEY_FORMS = "rename k k|renamenx k k|copy k k|copy k k replace|pexpire k 100000|persist k|hypercache.tag add k t|del b"
FORMS = {
    "strings": "append k v|append k v|append k m|setrange k O v|setrange k O m|setrange k O m|setbit k B 1|setbit k B 0|"
    "getbit k B|bitfield k incrby T B n|bitfield k set T B n get T B|bitfield k overflow fail incrby T B 9999|"
    "bitfield_ro k get T B|strlen k|getrange k O O|getrange k n n|bitcount k|bitcount k O n|bitpos k 1|bitpos k 0|bitpos k 1 O|"
    "bitpos k 0 n|bitpos k 0 n n|bitpos k 1 n O|bitop or c k k|bitop not b k|set k m|set k m ifeq m|set k m ifne m get|"
    "set k m ifeq m nx|set k ex ifne ex px 9999|delifeq k m|delex k ifne m|delex k ifeq m|getset b v|rpush c m",
    "counters": "pfadd k m|pfadd k m|pfadd k v F|pfadd k M|pfadd k|pfcount k|pfcount k|pfcount k k|pfmerge k k|pfdebug todense k|"
    "pfdebug todense k|setbit k 70 1|setbit k 9000 1|append c m",
    "fields": "hscan k 0|hscan k p count p match *1|hrandfield k|"
    "hsetex k U t fields Q|hsetex k px 100000 fields W|hsetex k fields W|hsetex k fnx U t fields Q|hsetex k fields Q|"
    "hsetex k fxx keepttl fields Q|hsetex k keepttl fields Q|hsetex k pxat A fields Q|hexpire k t fields N|"
    "hpexpire k t C fields N|hpexpire k t fields N|hpexpire k t fields X|hexpireat k A fields N|hpexpireat k A C fields N|"
    "hpersist k fields N|hpersist k fields X|httl k fields N|hpttl k fields N|hexpiretime k fields N|hpexpiretime k fields X|"
    "hgetex k fields N|hgetex k U t fields N|hgetex k persist fields N|hgetdel k fields N|hgetdel k fields X|hget k F|hmget k F F|"
    "hexists k F|hstrlen k F|hlen k|hgetall k|hkeys k|hvals k|hset k F v|hmset k F m F m|hsetnx k F m|hdel k F F|hincrby k F n|"
    "hincrbyfloat k F 1|hexpire k t fields 2 F|httl k fields 0 F|hsetex k fields 1 F|hset k F m F|set c m",
    "sorted sets": "zadd k S|zadd k f m f m|zadd k f m|sadd c M|sadd c m m|zunion 2 k k withscores|"
    "zunion 3 k k k weights w w w withscores|zinter 2 k k aggregate g withscores|zinter 2 k k weights w w aggregate g withscores|"
    "zunionstore k 2 k k weights w w aggregate g|zinterstore b 2 k k|zdiff 2 k k withscores|zdiffstore b 3 k k k|"
    "zdiff 2 k k weights 1 1|zintercard 2 k k limit p|zrangestore b k n n|zrangestore k k b b byscore|zrandmember k|"
    "zrandmember k p withscores|zrandmember k n|zrank k m withscore|zrevrank k m withscore|zpopmin k p|zpopmax k n|zscan k 0|"
    "srandmember c p|spop c p|sinterstore b c c|xadd b * m m",
    "sorting": "rpush k M|rpush k n n|sadd k M|sadd k m|sadd b n n|zadd k S|"
    "set 1 n|set m1 v|hset 2 f n|sort k alpha|sort k desc|sort k alpha desc limit n p|"
    "sort k by *->f get # get *|sort k by * alpha desc|sort k by none limit 3 p desc|sort k alpha store k|"
    "sort k alpha get * store b|smove k k m|smove k k m|smove k k m|object encoding k|del k",
    "streams": "xread streams k $|xtrim k maxlen 9|xgroup destroy k g|"
    "xadd k * m m|xadd k * m m|xadd k * m m|xrange k I I|xrevrange k I I count p|xgroup create k g 0|"
    "xreadgroup group g me streams k >|xpending k g I I p",
}


def state_of(client):
    """Return `everything_of`, and the stamps, tags and memory use of the keys."""
    store = client.session.store
    keys = {key: (store.table.stamp_of(key), store.tags(key)) for key in list(store.keys())}
    sizes = {key: store.memory_of(key) for key in keys if type(store.peek(key)) in (bytes, Stream)}
    return everything_of(client), keys, sizes


def next_command(rng, family):
    return large.command(rng, FORMS[family] if rng.random() < 0.9 else KEY_FORMS, POOLS)


@pytest.mark.medium
@pytest.mark.parametrize("family", FORMS)
@pytest.mark.parametrize("seed", seeds(2, 30))
def test_both_engines_give_the_same_replies_state_and_snapshots(family, seed):
    rng, clients, frozen = random.Random(seed), [PythonClient(), EngineClient()], None
    for client in clients:
        client.run("hello", 2 + seed % 2)
        client.server.packing.stream_node_max_entries = 3
        client.session.store.ttl_ms = 100_000 if seed % 5 == 4 else 0
        if seed % 3:
            client.keyspace.start_journals(lambda _: None)
            client.keyspace.alone = seed % 3 == 1
    for _ in range(COMMANDS_COUNT):
        words, pause_ms = next_command(rng, family), rng.choice([0, 0, 0, 1, 10])
        expected, got = (client.run(*words) for client in clients)
        assert got == expected, words
        for client in clients:
            client.now_ms += pause_ms
        if rng.random() < 0.03:
            if frozen:
                assert {key: encoded(without_tags(value)) for key, value, _ in frozen[1].records()}.items() >= frozen[2].items()
            stores = [client.session.store for client in clients]
            values = {key: encoded(stores[1].table.get(key)) for key in list(stores[1].keys())}
            frozen = None if frozen else (stores[0].freeze(), stores[1].freeze(), values)
    assert state_of(clients[1]) == state_of(clients[0])


@pytest.mark.parametrize("family", ["strings", "counters", "fields"])
def test_deltas_reproduce_the_value(family):
    rng, ours, replica, deltas = random.Random(5), EngineClient(), PythonClient(), 0
    ours.keyspace.start_journals(lambda _: None)
    ours.keyspace.alone = False
    store = ours.session.store
    for _ in range(COMMANDS_COUNT):
        before = {key: (store.table.stamp_of(key), store.record(key).value) for key in list(store.keys())}
        ours.run(*next_command(rng, family))
        for key, (stamp, value) in before.items():
            new = store.record(key)
            steps = new and new.stamp != stamp and not store.tags(key) and store.operation_log.since(key, stamp, new.stamp)
            if steps:
                deltas += 1
                replica.session.store.put(key, decoded(value))
                for step in steps:
                    replica.run(*step)
                assert replica.session.store.record(key).value == new.value, steps
    assert deltas > 5


@pytest.mark.parametrize("size", [100_000, 1_000_000])
@pytest.mark.parametrize("command", ["setbit k 9 1", "setrange k 5 abc", "bitfield k incrby u8 0 1", "append k abc"])
def test_a_small_change_of_a_long_string_is_a_delta_and_has_the_same_memory_use(command, size):
    client, other = EngineClient(), EngineClient()
    client.keyspace.start_journals(lambda _: None)
    store = client.session.store
    client.run("set", "k", bytes(size), "px", 5000)
    stamp = store.table.stamp_of(b"k")
    client.run(*command.split())
    assert store.operation_log.since(b"k", stamp, store.table.stamp_of(b"k")) == [tuple(command.encode().split())]
    for _ in range(3000 if command.startswith("append") else 0):
        client.run(*command.split())
    other.run("set", "k", store.peek(b"k"), "px", 5000)
    assert (store.table.used_bytes, store.deadline(b"k")) == (other.session.store.table.used_bytes, NOW_MS + 5000)


def test_a_string_that_is_being_sent_does_not_change():
    client = EngineClient()
    client.run("set", "k", bytes(1_000_000))
    held = client.session.store.peek(b"k")
    client.run("setbit", "k", 0, 1)
    assert (held[0], client.run("getbit", "k", 0)) == (0, b":1\r\n")


@pytest.mark.parametrize("count", [2, 300])
@pytest.mark.parametrize("command", ["ping", "rename h new", "copy h new", "hpexpire h 5 fields 1 1"])
def test_fields_expire_without_an_access(command, count):
    client = EngineClient()
    client.run("hsetex", "h", "px", 10_000, "fields", count, *(word for field in range(count) for word in (field, "v")))
    client.run("hpexpire", "h", 5, "fields", 1, 0)
    client.run(*command.split())
    client.keyspace.advance(NOW_MS + 10)
    client.session.store.expire_fields()
    assert client.session.store.expired_fields == (2 if command.startswith(("copy", "hpexpire")) else 1)


def test_the_order_of_deadlines_is_that_of_a_sorted_list():
    from hypercache.core._compiled import DeadlineOrder

    rng = random.Random(1)
    deadlines = {b"%d" % field: NOW_MS + rng.randrange(50) for field in range(700)}
    orders = [kind((deadline, field) for field, deadline in deadlines.items()) for kind in (SortedList, DeadlineOrder)]
    for field in rng.sample(sorted(deadlines), 300):
        new, probe = NOW_MS + rng.randrange(50), (NOW_MS + rng.randrange(52), rng.choice([b"", field]))
        for order in orders:
            order.remove((deadlines[field], field))
            order.add((new, field))
        assert len({(order[0], order[-1], order.bisect_left(probe)) for order in orders}) == 1
    for order in orders:
        del order[:400]
    assert orders[1][:] == orders[0][:]


def test_scores_are_parsed_and_formatted_as_python_does():
    rng, client = random.Random(1), EngineClient()
    scores = [0.001, 0.5, 0.1 + 0.2, 1e17, 1e17 - 16, 2.0**52 - 0.5, 1 - 2.0**-53, 10 - 2.0**-49, 99999999999999.99, 1 + 2.0**-17]
    scores += [rng.uniform(-1, 1) * 10 ** rng.randrange(-6, 20) for _ in range(1500)]
    # These have few bits, so that many are halfway between two results.
    scores += [struct.unpack("f", struct.pack("f", score))[0] for score in scores]
    for score in scores:
        assert client.run("zadd", "z", "incr", rng.choice([repr(score), f"{score:.17e}"]), "m") == double(2, score)
        client.run("del", "z")


@pytest.mark.parametrize("options", ["", "count 1", "count 700 match *1*", "count 9000 type HASH", "count 50 type string match 1*"])
def test_scans_return_the_same_pages(options):
    clients, cursor = [PythonClient(), EngineClient()], b"0"
    for client in clients:
        client.run("mset", *range(3000))
        for key in range(1, 200, 2):
            client.run("hset", key, "f", "v")
            client.run("pexpire", key - 1, 1)
        client.now_ms += 5
    for _ in range(20):
        expected, got = (client.run("scan", cursor, *options.split()) for client in clients)
        assert got == expected
        cursor = got.split()[2]


def test_a_copy_of_a_stream_is_equal_and_independent():
    client = EngineClient()
    for command in ("xadd s 1 f v", "xadd s 2 f v", "xgroup create s g 0", "xreadgroup group g me count 1 streams s >"):
        client.run(*command.split())
    client.now_ms += 5
    client.run("xautoclaim", "s", "g", "me", 99, 0)
    before = client.session.store.record(b"s").value
    client.run("copy", "s", "t")
    assert client.session.store.record(b"t").value == before
    assert client.run("memory", "usage", "t") == client.run("memory", "usage", "s")
    for command in ("xclaim t g me 0 1-0", "xreadgroup group g you streams t >", "xdel t 2-0", "xadd t 3 f v"):
        client.run(*command.split())
    assert client.session.store.record(b"s").value == before
