"""The replies of BF.* and CF.*. Expected values come from the documentation and the behavior of Redis 8."""

import random

import pytest

from hypercache.resp.blobs import Blob
from hypercache.resp.replies import OK
from hypercache.store import built_in_policies
from hypercache.values import encoded
from tests.changes.pipes import replay
from tests.filters.clients import COMMANDS, FilterClient, counted_calls, parsed
from tests.resp.exchange import request

WRONG_TYPE = "-WRONGTYPE Operation against a key holding the wrong kind of value"

# Each line is a request, its RESP2 reply and, if it differs, its RESP3 reply. "|" separates the lines of a reply.
SESSIONS = {
    "bloom": """
        BF.EXISTS k a => :0 => #f
        BF.CARD k => :0
        BF.INFO k => -ERR not found
        BF.INSERT k NOCREATE ITEMS a => -ERR not found
        BF.ADD k a => :1 => #t
        BF.ADD k a => :0 => #f
        BF.MADD k a b => *2|:0|:1 => *2|#f|#t
        BF.INSERT k CAPACITY 5 ERROR 0.5 NOCREATE ITEMS items => *1|:1 => *1|#t
        BF.MEXISTS k a c => *2|:1|:0 => *2|#t|#f
        BF.CARD k => :3
        BF.INFO k size => *1|:240 => %1|+Size|:240
        BF.INFO k CAPACITY => *1|:100 => %1|+Capacity|:100
        BF.INFO k EXPANSION => *1|:2 => %1|+Expansion rate|:2
        BF.INFO k colour => -Invalid information value
        BF.INFO k size size => -ERR wrong number of arguments for 'bf.info' command
        BF.DEBUG k => *2|$6|size:3|$73|bytes:144 bits:1152 hashes:8 hashwidth:64 capacity:100 size:3 ratio:0.005
        BF.RESERVE k 0.1 10 => -ERR item exists
        TYPE k => +MBbloom--
        SCAN 0 TYPE MBbloom-- => *2|$1|0|*1|$1|k
        SCAN 0 TYPE MBbloomCF => *2|$1|0|*0
    """,
    "bloom scaling": """
        BF.RESERVE fixed 0.001 2 NONSCALING => +OK
        BF.MADD fixed a b c d => *3|:1|:1|-ERR non scaling filter is full => *3|#t|#t|-ERR non scaling filter is full
        BF.ADD fixed c => -ERR non scaling filter is full
        BF.ADD fixed a => :0 => #f
        BF.INFO fixed EXPANSION => *1|$-1 => %1|+Expansion rate|_
        BF.INSERT zero EXPANSION 0 CAPACITY 1 ITEMS a => *1|:1 => *1|#t
        BF.ADD zero b => -ERR non scaling filter is full
        BF.INSERT k ERROR 1e-6 CAPACITY 1 EXPANSION 3 ITEMS a b c d e => *5|:1|:1|:1|:1|:1 => *5|#t|#t|#t|#t|#t
        BF.INFO k FILTERS => *1|:3 => %1|+Number of filters|:3
        BF.INFO k CAPACITY => *1|:13 => %1|+Capacity|:13
    """,
    "bloom errors": """
        BF.RESERVE k x 10 => -ERR bad error rate
        BF.RESERVE k nan 10 => -ERR bad error rate
        BF.RESERVE k 1 10 => -ERR error rate must be in the range (0.000000, 1.000000)
        BF.RESERVE k 0 10 => -ERR error rate must be in the range (0.000000, 1.000000)
        BF.RESERVE k 5e-324 10 => -ERR could not create filter
        BF.RESERVE k .1 1.5 => -ERR bad capacity
        BF.RESERVE k .1 0 => -ERR capacity must be in the range [1, 1073741824]
        BF.RESERVE k .1 99999999999999 => -ERR capacity must be in the range [1, 1073741824]
        BF.RESERVE k .1 10 EXPANSION => -ERR no expansion
        BF.RESERVE k .1 10 EXPANSION x => -ERR bad expansion
        BF.RESERVE k .1 10 EXPANSION -1 => -ERR expansion must be in the range [0, 32768]
        BF.RESERVE k .1 10 EXPANSION 2 NONSCALING => -Nonscaling filters cannot expand
        BF.INSERT k ERROR 2 ITEMS a => -Bad error rate
        BF.INSERT k CAPACITY 0 ITEMS a => -Bad capacity
        BF.INSERT k EXPANSION 32769 ITEMS a => -Bad expansion
        BF.INSERT k WHAT ITEMS a => -Unknown argument received
        BF.INSERT k NOCREATE ITEMS => -ERR wrong number of arguments for 'bf.insert' command
        BF.INSERT k NOCREATE CAPACITY => -ERR wrong number of arguments for 'bf.insert' command
        BF.LOADCHUNK k 2 x => -ERR not found
        BF.LOADCHUNK k 1 x => -ERR received bad data
        BF.LOADCHUNK k x x => -ERR Second argument must be numeric
        EXISTS k => :0
        BF.RESERVE k .1 10 => +OK
        BF.SCANDUMP k x => -Second argument must be numeric
        BF.SCANDUMP k -1 => *2|:0|$0|
        BF.LOADCHUNK k 1 xx => -ERR received bad data
        BF.LOADCHUNK k 99 x => -ERR invalid offset - no link found
        BF.LOADCHUNK k 10 xx => -ERR invalid chunk - Too big for current filter
    """,
    "cuckoo": """
        CF.EXISTS k a => :0 => #f
        CF.COUNT k a => :0
        CF.DEL k a => -Not found
        CF.COMPACT k => -Cuckoo filter was not found
        CF.INFO k => -ERR not found
        CF.INSERTNX k NOCREATE ITEMS a => -ERR not found
        CF.ADD k a => :1 => #t
        CF.ADD k a => :1 => #t
        CF.ADDNX k a => :0 => #f
        CF.INSERT k ITEMS a b => *2|:1|:1 => *2|#t|#t
        CF.INSERTNX k CAPACITY 10 ITEMS b c => *2|:0|:1
        CF.COUNT k a => :3
        CF.DEL k b => :1 => #t
        CF.DEL k b => :0 => #f
        CF.MEXISTS k a b => *2|:1|:0 => *2|#t|#f
        CF.DEBUG k => $79|bktsize:2 buckets:512 items:4 deletes:1 filters:1 max_iterations:20 expansion:1
        CF.RESERVE k 10 => -ERR item exists
        TYPE k => +MBbloomCF
        CF.RESERVE fixed 2 BUCKETSIZE 1 EXPANSION 0 => +OK
        CF.SCANDUMP fixed 0 => *2|:0|$-1 => *2|:0|_
        CF.INSERT fixed ITEMS item1 item1 item1 => *3|:1|:1|:-1 => *3|#t|#t|#f
        CF.INSERTNX fixed ITEMS item1 c => *2|:0|:-1
        CF.ADD fixed c => -Filter is full
    """,
    "cuckoo errors": """
        CF.RESERVE k x => -Bad capacity
        CF.RESERVE k 3 => -Capacity must be in the range [2 * BUCKETSIZE, 1073741824]
        CF.RESERVE k 1073741825 => -Capacity must be in the range [2 * BUCKETSIZE, 1073741824]
        CF.RESERVE k 10 BUCKETSIZE => -ERR wrong number of arguments for 'cf.reserve' command
        CF.RESERVE k 10 BUCKETSIZE x => -Couldn't parse BUCKETSIZE
        CF.RESERVE k 999 BUCKETSIZE 256 => -BUCKETSIZE: value must be in the range [1, 255]
        CF.RESERVE k 10 MAXITERATIONS 0 => -MAXITERATIONS: value must be in the range [1, 65535]
        CF.RESERVE k 10 EXPANSION -1 => -EXPANSION: value must be in the range [0, 32768]
        CF.INSERT k CAPACITY x ITEMS a => -Bad capacity
        CF.INSERT k CAPACITY 3 ITEMS a => -Capacity must be in the range [cf-bucket-size * 2, 1073741824]
        CF.INSERT k WHAT ITEMS a => -Unknown argument received
        CF.INSERT k CAPACITY 10 => -ERR wrong number of arguments for 'cf.insert' command
        CF.SCANDUMP k -1 => -Invalid position
        CF.LOADCHUNK k 0 x => -Invalid position
        CF.LOADCHUNK k 1 x => -Invalid header
        CF.LOADCHUNK k 1 xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx => -Couldn't create filter!
        CF.LOADCHUNK k 2 x => -ERR not found
        EXISTS k => :0
        CF.RESERVE k 8 => +OK
        CF.LOADCHUNK k 1 x => -ERR item exists
        CF.LOADCHUNK k 2 xx => -Couldn't load chunk!
        CF.LOADCHUNK k 10 xx => -Couldn't load chunk!
    """,
    "other types": f"""
        SET text x => +OK
        BF.ADD bloom a => :1 => #t
        CF.ADD cuckoo a => :1 => #t
        BF.ADD text a => {WRONG_TYPE}
        BF.ADD cuckoo a => {WRONG_TYPE}
        BF.CARD cuckoo => {WRONG_TYPE}
        CF.RESERVE bloom 10 => {WRONG_TYPE}
        CF.INFO text => {WRONG_TYPE}
        BF.EXISTS cuckoo a => :0 => #f
        CF.COUNT bloom a => :0
        CF.DEL bloom a => -Not found
        GET bloom => {WRONG_TYPE}
        APPEND bloom x => {WRONG_TYPE}
        SETBIT cuckoo 0 1 => {WRONG_TYPE}
        SETRANGE cuckoo 0 x => {WRONG_TYPE}
        PFADD bloom x => {WRONG_TYPE}
        HSET bloom f v => {WRONG_TYPE}
        OBJECT ENCODING bloom => $3|raw
        EXPIRE bloom 100 => :1
        BF.ADD bloom b => :1 => #t
        COPY bloom copy => :1
        BF.ADD copy c => :1 => #t
        TTL copy => :100
        BF.MEXISTS bloom a b c => *3|:1|:1|:0 => *3|#t|#t|#f
    """,
}


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("name", SESSIONS)
def test_replies_match_redis(name: str, resp: int) -> None:
    client = FilterClient()
    client.run("HELLO", resp)
    for line in SESSIONS[name].strip().splitlines():
        words, *replies = line.strip().split(" => ")
        assert client.run(*words.split()).decode() == replies[0 if resp == 2 else -1].replace("|", "\r\n") + "\r\n", words


def test_info_has_the_fields_and_sizes_of_redis() -> None:
    client = FilterClient()
    client.run("BF.ADD", "b", "a")
    client.run("CF.RESERVE", "c", 1000, "EXPANSION", 3)
    assert client.info("BF", "b") == {
        b"Capacity": 100,
        b"Size": 240,
        b"Number of filters": 1,
        b"Number of items inserted": 1,
        b"Expansion rate": 2,
    }
    assert list(client.info("CF", "c").values()) == [1080, 512, 1, 0, 0, 2, 4, 20]


@pytest.mark.parametrize(
    ("family", "options", "header", "data"),
    [
        (
            "BF",
            ("0.1", "10"),
            (
                "0100000000000000 01000000 05000000 02000000 0800000000000000 4000000000000000 0100000000000000"
                "9a9999999999a93f 4af7d49edef01840 05000000 0a00000000000000 00"
            ),
            "0108008000042000",
        ),
        ("CF", ("8",), "0100000000000000 0400000000000000 0000000000000000 0100000000000000 0200 1400 0100", "0000000007000000"),
    ],
)
def test_dumps_equal_the_examples_in_the_redis_manual(family: str, options: tuple[str, ...], header: str, data: str) -> None:
    client = FilterClient()
    client.run(f"{family}.RESERVE", "k", *options)
    client.run(f"{family}.ADD", "k", "item1")
    assert client.chunks(family, "k") == [(1, bytes.fromhex(header)), (9, bytes.fromhex(data))]


def items(seed: int, count: int) -> list[bytes]:
    rng = random.Random(seed)
    return [b"%d:%d" % (seed, rng.getrandbits(rng.choice((40, 64, 200)))) for _ in range(count)]


@pytest.mark.parametrize(("seed", "rate", "capacity"), [(1, 0.01, 2000), (2, 0.05, 100), (3, 0.001, 500)])
def test_bloom_filter_has_no_false_negatives_and_keeps_its_error_rate(seed: int, rate: float, capacity: int) -> None:
    client, added, others = FilterClient(), items(seed, 2000), items(seed + 100, 10_000)
    client.run("BF.INSERT", "k", "ERROR", str(rate), "CAPACITY", capacity, "ITEMS", *added)
    assert all(client.call("BF.MEXISTS", "k", *added))
    expected = rate * len(others)
    assert sum(client.call("BF.MEXISTS", "k", *others)) <= expected + 3 * expected**0.5


@pytest.mark.parametrize(("seed", "capacity", "bucket_size", "expansion"), [(1, 4096, 2, 1), (2, 64, 4, 2), (3, 512, 1, 1)])
def test_cuckoo_filter_has_no_false_negatives_after_growing_and_shrinking(
    seed: int, capacity: int, bucket_size: int, expansion: int
) -> None:
    client, added, others = FilterClient(), items(seed, 1500), items(seed + 100, 4000)
    client.run("CF.RESERVE", "k", capacity, "BUCKETSIZE", bucket_size, "EXPANSION", expansion)
    assert client.call("CF.INSERT", "k", "ITEMS", *added) == [1] * len(added)
    sub_filters = client.info("CF", "k")[b"Number of filters"]
    assert sum(client.call("CF.MEXISTS", "k", *others)) <= len(others) * sub_filters * 2 * bucket_size / 255
    assert client.raw(b"".join(request("CF.DEL", "k", each) for each in added[20:])) == b":1\r\n" * 1480
    assert all(client.call("CF.MEXISTS", "k", *added[:20]))
    assert client.run("CF.COMPACT", "k") == OK
    assert all(client.call("CF.MEXISTS", "k", *added[:20]))
    info = client.info("CF", "k")
    assert (info[b"Number of filters"], info[b"Number of items inserted"], info[b"Number of items deleted"]) == (1, 20, 0)


def test_cuckoo_filter_stops_at_32_sub_filters() -> None:
    client = FilterClient()
    assert client.call("CF.INSERT", "k", "CAPACITY", 4, "ITEMS", *["item1"] * 130) == [1] * 128 + [-1] * 2
    assert client.run("CF.ADD", "k", "a") == b"-Maximum expansions reached\r\n"


@pytest.mark.parametrize(
    ("family", "options"), [("BF", ("0.01", 50)), ("BF", ("0.01", 10**6)), ("CF", (64, "EXPANSION", 2)), ("CF", (2 * 10**6,))]
)
def test_scandump_and_dump_copy_a_filter(family: str, options: tuple[str | int, ...]) -> None:
    client = FilterClient()
    client.run(f"{family}.RESERVE", "k", *options)
    client.run(f"{family}.INSERT", "k", "ITEMS", *items(1, 300))
    chunks = client.chunks(family, "k")
    assert len(chunks) > 2
    assert [client.run(f"{family}.LOADCHUNK", "loaded", *each) for each in chunks] == [OK] * len(chunks)
    store = client.session.store
    assert encoded(store.peek(b"loaded")) == encoded(store.peek(b"k"))
    if sum(len(data) for _, data in chunks) < 10_000:
        assert client.run("RESTORE", "restored", 0, client.call("DUMP", "k")) == OK
        assert client.chunks(family, "restored") == chunks


@pytest.mark.parametrize("family", ["BF", "CF"])
def test_damaged_headers_and_values_give_errors_or_usable_filters(family: str) -> None:
    client, rng = FilterClient(), random.Random(5)
    client.server.value_max_bytes = 1 << 20
    client.run(f"{family}.INSERT", "k", "CAPACITY", 4, "ITEMS", *items(1, 10))
    original = client.session.store.peek(b"k")
    assert isinstance(original, Blob)
    header = client.chunks(family, "k")[0][1]
    for attempt in range(200):
        data = bytearray(header if attempt % 2 else original.read(0, len(original)))
        data[rng.randrange(len(data))] = rng.choice((0, 1, 3, 127, 255))
        client.run("DEL", "k")
        if attempt % 2:
            client.call(f"{family}.LOADCHUNK", "k", 1, bytes(data))
        else:
            blob = Blob(original.type_name, len(data))
            blob.write(0, bytes(data))
            client.session.store.put(b"k", blob)  # type: ignore[arg-type]
        # `call` fails on an internal error.
        client.call(f"{family}.INSERT", "k", "ITEMS", *items(2, 10))
        client.call(f"{family}.INFO", "k")
        client.call(f"{family}.SCANDUMP", "k", 0)


@pytest.mark.parametrize(
    ("words", "maxmemory", "policy", "reason"),
    [
        ("BF.RESERVE k 0.0001 1000000000", 0, "none", "a value in this store has at most 536870912"),
        ("CF.RESERVE k 1000000000", 0, "none", "a value in this store has at most 536870912"),
        ("BF.INSERT k CAPACITY 10000000 ITEMS a", 10**6, "lru", "maxmemory leaves 1000000"),
        ("CF.INSERT k CAPACITY 500000 ITEMS a", 10**6, "none", "maxmemory leaves 3"),
    ],
)
def test_filter_over_a_memory_limit_is_refused_without_evicting(words: str, maxmemory: int, policy: str, reason: str) -> None:
    client = FilterClient()
    client.keyspace.policy, client.keyspace.maxmemory = built_in_policies()[policy], maxmemory
    client.run("SET", "other", "x" * 600_000)
    reply = client.run(*words.split()).decode()
    assert reply.startswith("-ERR Insufficient memory to create filter: ")
    assert reason in reply
    assert client.call("KEYS", "*") == [b"other"]


def test_filter_that_may_not_expand_keeps_its_items() -> None:
    client = FilterClient()
    client.keyspace.maxmemory = 100_000
    first, refusal = client.call("BF.INSERT", "b", "CAPACITY", 1, "EXPANSION", 32768, "ERROR", "1e-9", "ITEMS", "a", "b", "c")
    assert (first, str(refusal).partition(":")[0]) == (1, "ERR Insufficient memory to expand filter")
    client.run("CF.RESERVE", "c", 4, "EXPANSION", 32768)
    assert client.call("CF.INSERT", "c", "ITEMS", *["item1"] * 5) == [1, 1, 1, 1, -1]
    assert client.run("CF.ADD", "c", "item1").startswith(b"-ERR Insufficient memory to expand filter")
    assert (client.call("BF.CARD", "b"), client.call("CF.COUNT", "c", "item1")) == (1, 4)


@pytest.mark.parametrize(("family", "options"), [("BF", ("0.01", 10**7)), ("CF", (10**7,))])
def test_add_to_a_large_filter_is_a_small_delta_that_needs_no_plugin(family: str, options: tuple[str | int, ...]) -> None:
    client = FilterClient()
    store = client.keyspace.by_index(0)
    assert store is not None
    store.dirty = {}
    client.run(f"{family}.RESERVE", "k", *options)
    replica, stamp = store.peek(b"k").copy(), store.stamp
    assert parsed(client.run(f"{family}.ADD", "k", "a")) == 1
    (command,) = store.operation_log.since(b"k", stamp, store.stamp) or ()
    assert sum(map(len, command)) < 150
    assert encoded(replay(b"k", replica, request(*command))) == encoded(store.peek(b"k"))


def test_acl_categories_select_each_family() -> None:
    client = FilterClient()
    assert client.call("ACL", "CAT")[-2:] == [b"bloom", b"cuckoo"]
    assert {*client.call("ACL", "CAT", "cuckoo")} == {each.name.encode() for each in COMMANDS if each.group == "cf"}
    assert client.run("ACL", "SETUSER", "u", "on", "nopass", "~*", "+@bloom", "-@write") == OK
    client.run("AUTH", "u", "x")
    assert client.run("BF.EXISTS", "k", "a") == b":0\r\n"
    assert client.run("BF.ADD", "k", "a").startswith(b"-NOPERM")
    assert client.run("CF.EXISTS", "k", "a").startswith(b"-NOPERM")


def test_commands_have_the_acl_categories_of_redis() -> None:
    reads = {"exists", "mexists", "card", "count", "info", "debug", "scandump"}
    for each in COMMANDS:
        family, name = each.name.split(".")
        expected = {"read" if name in reads else "write", {"bf": "bloom", "cf": "cuckoo"}[family]}
        assert {*each.categories} - {"fast", "slow"} == expected, each.name


@pytest.mark.parametrize(
    "words", ["BF.MADD k", "BF.INSERT k ITEMS", "BF.MEXISTS k", "CF.INSERT k ITEMS", "CF.INSERTNX k ITEMS", "CF.MEXISTS k"]
)
def test_work_is_linear_in_the_number_of_items(words: str) -> None:
    def work(count: int) -> int:
        client = FilterClient()
        assert client.call(*("BF.RESERVE k 0.01 2000" if words.startswith("BF") else "CF.RESERVE k 4000").split()) == b"OK"
        reply, calls = counted_calls(lambda: client.call(*words.split(), *range(count)))
        assert len(reply) == count
        return calls

    assert work(1000) <= 12 * work(100)
