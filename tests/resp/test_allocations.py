"""Every data command declares the memory that it needs, or needs little (docs/internals/memory.md#commands)."""

import json
import tracemalloc
from functools import cache

import pytest

from hypercache.core.dumps import crc64
from hypercache.limits import KIB, MIB
from hypercache.plugin_loader.commands import checked_command
from hypercache.plugins import bundled_bloom, bundled_cuckoo, bundled_json, bundled_search
from hypercache.resp import built_in_commands
from hypercache.resp.execution.call import call
from hypercache.resp.metadata.allocations import LITTLE
from hypercache.resp.metadata.traits import IS_SHARE_QUERY
from hypercache.resp.replies import OK
from hypercache.resp.state._command_memory import COMMAND_DOES_NOT_FIT
from hypercache.resp.table import Command, command
from hypercache.values.rdb import encode_length, with_footer
from tests.resp.exchange import EngineClient, request

PLUGINS = (bundled_bloom, bundled_cuckoo, bundled_json, bundled_search)
TABLE = built_in_commands(
    checked_command(each) for module in PLUGINS for each in vars(module).values() if isinstance(each, Command)
)
REFUSED = b"-%b\r\n" % COMMAND_DOES_NOT_FIT.encode()
LITTLE_BYTES = 100 * KIB

REQUESTS = """
del unlink exists type touch ttl pttl expiretime pexpiretime persist watch hypercache.tag|list memory|usage: hash
object|encoding object|refcount object|idletime object|freq: set
copy dump: string, hash, list, set, zset, stream, json
rename renamenx: hash new
move: hash 2
expire pexpire expireat pexpireat: hash 99999999999999
hypercache.tag|add: hash tag
hypercache.tag|invalidate: tag
dbsize randomkey lolwut:
restore: new 0 @string, new 0 @hash, new 0 @list, new 0 @set, new 0 @zset, new 0 @stream
sort sort_ro: list ALPHA, zset ALPHA DESC, set BY x* GET # GET x*
sort: list ALPHA STORE new
get getex getdel strlen digest bitcount delex incr decr: string
mget: string string2
set getset setnx delifeq mset msetnx incrby decrby incrbyfloat hypercache.release: string 1
setex psetex: string 100 x
msetex: 1 string x
hypercache.fetch: new 100
getrange substr: string 0 -1, string 5 9
setrange: new 500000 x, string 5 x, string 1000000 x
setbit: new 4000000 1, string 5 1
getbit bitpos: string 1
bitop: OR new string string2, NOT new string
bitfield: new SET u8 #500000 1, string SET u8 0 1 GET u8 #300000
bitfield_ro: string GET u8 0 GET u8 #300000
lcs: short short, short short IDX
append: new x
hgetall hkeys hvals hlen: hash
hget hmget hexists hstrlen hdel: hash 1
hset hmset hsetnx hincrby hincrbyfloat: hash new 1
hexpire hpexpire hexpireat hpexpireat: hash 99999999999 FIELDS 1 1
httl hpttl hexpiretime hpexpiretime hpersist hgetdel hgetex: hash FIELDS 1 1
hsetex: hash FIELDS 1 1 1
hscan: hash 0 COUNT 100000, hash 0
hrandfield: hash 100000 WITHVALUES, hash 3, hash -3
llen: list
lpush rpush lpushx rpushx lindex: list 1
lpop rpop: list, list 100000
lrange ltrim: list 0 -1, list 1 2
lset lrem: list 0 x, list -1 x
linsert: list AFTER x y
lpos: list x COUNT 0
lmove: list new LEFT LEFT
lmovem: list new LEFT LEFT, list new LEFT LEFT COUNT 100000 BULK
blmove: list new LEFT LEFT 0
rpoplpush: list new
brpoplpush: list new 0
blpop brpop: list 0
lmpop: 1 list LEFT COUNT 100000
blmpop: 0 1 list LEFT COUNT 100000
scard smembers: set
sadd srem sismember smismember: set 1
sscan: set 0 COUNT 100000
spop srandmember: set, set 3, set 100000
srandmember: set -3
smove: set new 1
sinter sunion: set set
sdiff: set new
sinterstore sunionstore: new set set
sdiffstore: new set new
sintercard: 2 set set
zcard: zset
zadd zincrby: zset 1 new
zrem zscore zmscore zrank zrevrank geopos geohash: zset 1
zscan: zset 0 COUNT 100000
zrandmember: zset 100000 WITHSCORES, zset 3, zset -3
zrange zrevrange: zset 0 -1 WITHSCORES, zset 0 9
zrangebyscore: zset -inf +inf WITHSCORES, zset -inf +inf LIMIT 0 9
zrevrangebyscore: zset +inf -inf WITHSCORES
zrangebylex zlexcount zremrangebylex: zset - +
zrevrangebylex: zset + -
zcount zremrangebyscore: zset -inf +inf
zremrangebyrank: zset 0 -1
zrangestore: new zset 0 -1, new zset 0 9
zpopmin zpopmax: zset, zset 100000
bzpopmin bzpopmax: zset 0
zmpop: 1 zset MIN COUNT 100000
bzmpop: 0 1 zset MIN COUNT 100000
zunion zinter: 2 zset set WITHSCORES, 2 zset zset WEIGHTS 2 3
zdiff: 2 zset new WITHSCORES
zintercard: 2 zset set
zunionstore zinterstore: new 2 zset set, new 2 zset zset WEIGHTS 2 3
zdiffstore: new 2 zset new
geoadd: zset 1 1 new
geodist: zset 1 2
geosearch: zset FROMLONLAT 0 0 BYRADIUS 30000 km WITHCOORD WITHDIST, zset FROMLONLAT 0 0 BYRADIUS 1 km
geosearchstore: new zset FROMLONLAT 0 0 BYRADIUS 30000 km
georadius georadius_ro: zset 0 0 30000 km WITHCOORD
georadius: zset 0 0 30000 km STORE new
georadiusbymember georadiusbymember_ro: zset 1 30000 km WITHCOORD
xlen xinfo|groups: stream
xadd: stream * a b, stream MAXLEN 0 * a b
xtrim: stream MAXLEN 0, stream MAXLEN 0 DELREF
xdel: stream 1-1
xdelex: stream IDS 1 1-1
xsetid: stream 9-9
xrange: stream - +, stream - + COUNT 3
xrevrange: stream + -
xread: STREAMS stream 0
xreadgroup: GROUP fresh c STREAMS stream >, GROUP read c STREAMS stream 0
xgroup|create: stream new 0
xgroup|setid: stream read 0
xgroup|destroy xinfo|consumers: stream read
xgroup|createconsumer xgroup|delconsumer: stream read c
xack: stream read 1-1
xackdel: stream read IDS 1 1-1
xpending: stream read, stream read - + 100000
xclaim: stream read d 0 1-1
xautoclaim: stream read d 0 0 COUNT 100000
xinfo|stream: stream FULL COUNT 0, stream
json.get json.resp json.type json.arrlen json.objlen json.objkeys json.strlen json.clear json.del json.forget: json $, json $..*
json.get json.del json.clear: json $[0:2]
json.mget json.toggle json.arrpop: json $..*
json.debug: MEMORY json $..*
json.set json.merge json.mset: new $ @text, json $[0] 1, json $..a 1, json $[0:2] 1
json.arrappend json.arrindex json.numincrby json.nummultby json.numpowby: json $ 1, json $..* 1
json.strappend: json $..* "x"
json.arrinsert json.arrtrim: json $ 0 1
bf.add bf.exists bf.madd bf.mexists: bloom x
bf.card bf.info bf.debug: bloom
bf.insert: bloom ITEMS x
cf.add cf.addnx cf.count cf.del cf.exists cf.mexists: cuckoo x
cf.info cf.debug cf.compact: cuckoo
cf.insert cf.insertnx: cuckoo ITEMS x
"""
"""Each line has commands and their arguments. ``@key`` stands for a dump of that key."""

CHECKED_WHILE_RUNNING = """
eval eval_ro evalsha evalsha_ro fcall fcall_ro keys scan hypercache.dumpslots ft.search ft.aggregate bf.reserve cf.reserve
"""
WITHOUT_VALUES = """
flushdb flushall swapdb ssubscribe sunsubscribe spublish ft.create ft.dropindex ft.info ft._list
"""
OF_BOUNDED_SIZE = "pfadd pfcount pfmerge pfdebug bf.scandump bf.loadchunk cf.scandump cf.loadchunk ft.cursor"
DECLARED_BUT_NOT_MEASURED = "migrate hypercache.restoreparts"


def cases() -> list[str]:
    lines = [line.partition(":") for line in REQUESTS.strip().splitlines()]
    found = [(name, each.strip()) for names, _, given in lines for name in names.split() for each in given.split(",")]
    return [f"{name} {each} new" if name == "copy" else f"{name} {each}".strip() for name, each in found]


def test_no_data_command_is_forgotten() -> None:
    entries = [each for entry in TABLE.commands.values() for each in entry.subcommands.values() or [entry]]
    on_data = [each for each in entries if each.has_keys or each.flags & {"readonly", "write"}]
    names = {each.name for each in on_data if not each.between_nodes and IS_SHARE_QUERY not in each.traits}
    listed = f"{CHECKED_WHILE_RUNNING} {WITHOUT_VALUES} {OF_BOUNDED_SIZE} {DECLARED_BUT_NOT_MEASURED}".split()
    assert names - {case.split()[0] for case in cases()} - set(listed) == set(), "add the most expensive request to REQUESTS"
    assert all(TABLE.commands[name].allocates for name in DECLARED_BUT_NOT_MEASURED.split())


@cache
def dumps(count: int, size: int) -> dict[str, bytes]:
    """Return the dumps of a value of each type, with ``count`` elements of at least ``size`` bytes."""
    client, members = EngineClient(table=TABLE), [b"%*d" % (size, number) for number in range(count)]
    text = json.dumps([{"a": [], "b": each.decode()} for each in members[: count // 4]]).encode()
    for name in ("string", "string2"):
        client.run("SET", name, b"\1" * 400_000)
    client.run("SET", "short", b"".join(members)[:2000])
    client.run("HSET", "hash", 1, 1, *(word for each in members for word in (each, each)))
    client.run("RPUSH", "list", *members)
    client.run("SADD", "set", *members)
    client.run("ZADD", "zset", 1, 1, 2, 2, *(word for number, each in enumerate(members) for word in (number << 38, each)))
    client.raw(b"".join(request("XADD", "stream", f"1-{number + 1}", "a", each) for number, each in enumerate(members)))
    for group in ("fresh", "read"):
        client.run("XGROUP", "CREATE", "stream", group, 0)
    client.run("XREADGROUP", "GROUP", "read", "c", "STREAMS", "stream", ">")
    client.run("JSON.SET", "json", "$", text)
    client.run("BF.RESERVE", "bloom", "0.01", 400_000)
    client.run("CF.RESERVE", "cuckoo", 400_000)
    return {key.decode(): client.run("DUMP", key).partition(b"\n")[2][:-2] for key in list(client.session.store.keys())} | {
        "text": text
    }


def prepared(case: str, count: int = 4000, size: int = 1) -> tuple[EngineClient, list[bytes]]:
    """Return a client that has the keys of a request, and that request."""
    client, known, words = EngineClient(table=TABLE), dumps(count, size), case.replace("|", " ").split()
    for key in known.keys() & words[1:]:
        assert client.run("RESTORE", key, 0, known[key]) == OK
    return client, [known[each[1:]] if each[0] == "@" else each.encode() for each in words]


@pytest.mark.slow
@pytest.mark.parametrize(("count", "size"), [(4000, 1), (400, 1000)])
def test_no_command_allocates_more_than_it_declares(count: int, size: int) -> None:
    """Measure the Python functions. The compiled ones need less, and `tests/process/test_command_memory.py` runs them."""
    excesses = {}
    for case in cases():
        client, args = prepared(case, count, size)
        store, entry = client.session.store, TABLE.resolve(args)
        assert entry is not None
        assert entry.accepts(len(args)), case
        declared, used = (entry.allocates or LITTLE).estimate(store, args), store.used_bytes()
        tracemalloc.start()
        try:
            reply = call(client.session, entry, args) or b""
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert not client.failures, case
        assert reply[:11] not in (b"-ERR syntax", b"-WRONGTYPE "), case
        # The blocks of large collections are not traced.
        if (needed := max(peak, store.used_bytes() - used)) > declared + LITTLE_BYTES:
            excesses[case] = needed // KIB, declared // KIB
    assert not excesses, "\n".join(map(str, excesses.items()))


def limit(client: EngineClient, free: int) -> None:
    """Give a client's server a budget, of which only the growth of the keys takes something."""
    keyspace, top = client.keyspace, client.keyspace.used_bytes() + free
    client.server.admission.reply_limits.update(MIB, max(MIB, free // 3))
    client.server.admission.memory.checked(keyspace, free, lambda size: keyspace.used_bytes() + size <= top)


@pytest.mark.medium
@pytest.mark.parametrize("form", ["alone", "transaction", "script"])
@pytest.mark.parametrize("case", ["copy hash new", "sunionstore new set set", "lpop list 100000", "json.get json $..*"])
def test_a_command_that_does_not_fit_is_refused_and_changes_nothing(case: str, form: str) -> None:
    client, args = prepared(case, 4000, 1000)
    used = client.keyspace.used_bytes()
    limit(client, 2 * MIB)
    if form == "script":
        reply = client.run("EVAL", "return redis.pcall(unpack(ARGV))", 0, *args)
    else:
        reply = client.raw(request(*args) if form == "alone" else request("MULTI") + request(*args) + request("EXEC"))
    assert reply.endswith(REFUSED)
    assert client.keyspace.used_bytes() == used


@pytest.mark.medium
def test_a_full_node_still_reads_and_removes_parts_of_large_values() -> None:
    for case in (
        *("lpop list", "lpop list 3", "lrange list 0 9", "ltrim list 0 9", "zrange zset 0 9", "zremrangebyrank zset 0 -1"),
        *("xrange stream - + COUNT 3", "geosearch zset FROMLONLAT 0 0 BYRADIUS 1 km", "sinter set new", "mget hash"),
        *("json.del json $", "del hash", "bf.exists bloom x"),
    ):
        client, args = prepared(case, 4000, 1000)
        limit(client, 0)
        assert client.run(*args)[:1] != b"-", case


def test_small_copies_between_two_checks_count_together() -> None:
    client, _ = prepared("copy list")
    used = client.keyspace.used_bytes()
    limit(client, 4 * MIB)
    assert client.raw(b"".join(request("COPY", "list", number) for number in range(1000))).endswith(REFUSED)
    assert 2 * MIB < client.keyspace.used_bytes() - used < 7 * MIB


def test_restore_counts_a_compressed_payload_by_its_content() -> None:
    client, count = EngineClient(), 40_000
    packed = b"\0a" + b"\xe0\xff\0" * count
    payload = with_footer([b"\0\xc3", encode_length(len(packed)), encode_length(1 + 264 * count), packed], crc64)
    limit(client, 8 * MIB)
    assert client.run("RESTORE", "k", 0, payload) == REFUSED
    limit(client, 80 * MIB)
    assert client.run("RESTORE", "k", 0, payload) == OK


@pytest.mark.parametrize(
    ("path", "is_short"),
    [
        *((path, True) for path in ("$[0:2]", "$[:10]", "$[5000:5010]", "$[-10:]", "$[-20:-10]")),
        *((path, False) for path in ("$[:]", "$[1:]", "$[0:-1]", "$[-9000:9000]", "$[0:5000]", "$[0:9][0:9]", "$[0:2].*")),
    ],
)
def test_a_short_slice_of_a_json_array_counts_as_one_element(path: str, is_short: bool) -> None:
    client = EngineClient(table=TABLE)
    client.run("JSON.SET", "k", "$", json.dumps([1] * 20_000))
    limit(client, 8 * MIB)
    assert (client.run("JSON.GET", "k", path) != REFUSED) == is_short


def test_sort_counts_the_values_of_its_patterns() -> None:
    client = EngineClient()
    for number in range(100):
        client.raw(request("RPUSH", "list", number) + request("SET", f"x{number}", bytes(100_000)))
    limit(client, 8 * MIB)
    assert client.run("SORT", "list", "GET", "x*", "STORE", "new") == REFUSED
    assert client.run("SORT", "list", "STORE", "new") == b":100\r\n"


def test_keys_stops_at_the_free_memory() -> None:
    client = EngineClient()
    client.run("MSET", *(word for number in range(11_000) for word in (b"%300d" % number, 1)))
    limit(client, 3 * MIB)
    assert client.run("KEYS", "*").startswith(b"-OOM")


@pytest.mark.parametrize("is_paused", [False, True])
def test_one_step_of_a_script_stays_within_the_free_memory(is_paused: bool) -> None:
    client = EngineClient()
    limit(client, 20 * MIB)
    client.server.core.paused = is_paused
    assert b"not enough memory" in client.run("EVAL", "return #string.rep('x', 3e7)", 0)
    assert client.run("EVAL", "return #string.rep('x', 1e6)", 0) == b":1000000\r\n"


@pytest.mark.parametrize(("flags", "allocates", "reply"), [("", None, REFUSED), ("fast", None, OK), ("", LITTLE, OK)])
def test_a_plugin_command_counts_its_keys_unless_it_declares_less(flags: str, allocates: None, reply: bytes) -> None:
    entry = command("x.read", 2, f"readonly {flags}", keys=(1, 1, 1), group="x", allocates=allocates)(lambda session, args: OK)
    client = EngineClient(table=built_in_commands([checked_command(entry)]))
    client.run("SET", "k", bytes(2 * MIB))
    limit(client, 4 * MIB)
    assert client.run("X.READ", "k") == reply


def test_a_filter_is_not_reserved_beyond_the_free_memory() -> None:
    client = EngineClient(table=TABLE)
    limit(client, 4 * MIB)
    assert b"memory.limit" in client.run("BF.RESERVE", "k", "0.01", 10_000_000)
