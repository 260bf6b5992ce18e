"""Collections that grow large and shrink again: both engines match redis-server and each other."""

import random
from typing import TYPE_CHECKING, Final

import pytest

from hypercache.values import decoded
from tests.conftest import seeds
from tests.resp.exchange import EngineClient, SocketClient, request, with_current_scores
from tests.resp.execution.test_engine_parity import PythonClient, everything_of

if TYPE_CHECKING:
    from collections.abc import Callable


COMMANDS_COUNT: Final = 500


def _member(rng: random.Random) -> bytes:
    return rng.choice([b"%d" % rng.randrange(400), b"m%d" % rng.randrange(400), b"m%d" % rng.randrange(30), b""])


def _score(rng: random.Random) -> bytes:
    return rng.choice([b"%d" % rng.randrange(-50, 300), b"%.2f" % rng.uniform(-9, 99), b"0", b"inf", b"-inf", b"1e20"])


def _degrees(rng: random.Random) -> bytes:
    return rng.choice([b"%.6f" % rng.uniform(10, 14), b"%.6f" % rng.uniform(-80, 80)])


def _value(rng: random.Random) -> bytes:
    return rng.choice([_member(rng), b"%d" % rng.randrange(1000), b"x" * rng.choice([0, 200, 254, 255, 256, 3000, 9000])])


def _many(count: int, *parts: Callable[[random.Random], bytes]) -> Callable[[random.Random], list[bytes]]:
    return lambda rng: [part(rng) for _ in range(rng.randrange(count // 2, count)) for part in parts]


# Generators for the placeholders, which expand to one or more arguments.
POOLS: Final[dict[str, Callable[[random.Random], bytes | list[bytes]]]] = {
    "m": _member,
    "v": _value,
    "f": _score,
    "n": lambda rng: b"%d" % rng.choice([0, 1, -1, 2, 5, rng.randrange(-300, 300), rng.randrange(-9, 9)]),
    "p": lambda rng: b"%d" % rng.choice([1, 2, 10, 150, 400]),
    "b": lambda rng: rng.choice([b"", b"("]) + _score(rng),
    "y": lambda rng: rng.choice([b"-", b"+", b"[m1", b"(m2", b"[%d" % rng.randrange(400), b"(", b"["]),
    "M": _many(200, _member),
    "V": _many(80, _value),
    "P": _many(200, _member, _value),
    "S": _many(200, _score, _member),
    "d": _degrees,
    "G": _many(200, _degrees, _degrees, _member),
    "E": _many(200, lambda _: b"0", _member),
}
FORMS: Final[dict[str, str]] = {
    "hash": "hset h P|hset h P|hset h m v|hmset h m v m v|hsetnx h m v|hget h m|hget h m|hmget h m m m|hgetall h|hkeys h|hvals h|"
    "hlen h|hexists h m|hstrlen h m|hdel h m|hdel h m m m|hdel h M|hdel h M|hincrby h m n|hincrby h m n|hincrbyfloat h m 0.5|"
    "hincrbyfloat h m x|hincrby h m 9223372036854775807|object encoding h|copy h o replace|hset o m v|expire h 100|persist h|"
    "hget h|hset h m|hget s m|del h|dump h",
    "set": "sadd s M|sadd s M|sadd s m|sadd s m m|srem s m|srem s m m|srem s M|srem s M|sismember s m|smismember s m m m|"
    "smembers s|"
    "scard s|sinter s o|sunion s o|sdiff s o|sinterstore o s o|sunionstore o s o|smove s o m|smove s o m|smove o s m|sadd o M|"
    "sintercard 2 s o|sort s alpha|sadd i n n n|smembers i|object encoding i|del s|sadd s|srem s|scard h",
    "list": "rpush l V|lpush l V|rpush l M|lpush l M|rpush l v|lpush l v v|rpushx l v|lpushx l v|lpop l|rpop l|lpop l p|rpop l p|"
    "lpop l 0|llen l|lindex l n|lindex l n|lrange l n n|lrange l 0 -1|lrange l -10 -1|lset l n v|lset l n m|linsert l before m v|"
    "linsert l after m v|linsert l after m m|lrem l n m|lrem l 0 m|lrem l -1 m|lrem l 1 m|ltrim l n n|ltrim l 0 -3|ltrim l 2 -1|"
    "lpos l m|lpos l m rank -1|lpos l m count 0|blpop l 0|brpop none l 0|lmpop 1 l left count p|lmpop 2 none l right|"
    "blmpop 0 1 l left|lmove l o left right|lmove l o right left|lmove l l left right|lmove o l right right|rpoplpush l o|"
    "rpoplpush l l|blmove o l left left 0|brpoplpush o o 0|rpush o v|rpush o M|sort l alpha limit 0 9|object encoding l|del l|"
    "lpop s",
    "zset": "zadd z S|zadd z S|zadd z f m|zadd z f m f m|zadd z nx f m|zadd z xx ch f m f m|zadd z gt ch f m|zadd z lt f m f m|"
    "zadd z incr f m|zadd z xx incr f m|zadd z gt incr f m|zadd z x m f m|zincrby z f m|zincrby z 1.5 m|zscore z m|zmscore z m m m|"
    "zcard z|zrank z m|zrevrank z m|zcount z b b|zrange z n n|zrange z 0 -1 withscores|zrange z n n rev|"
    "zrange z b b byscore|zrange z b b byscore rev limit n n withscores|zrevrange z n n withscores|zrangebyscore z b b|"
    "zrangebyscore z b b withscores limit n p|zrevrangebyscore z b b limit 1 p|zrem z m|zrem z m m|zrem z M|zrem z M|"
    "zremrangebyscore z b b|zremrangebyrank z n n|zremrangebyrank z 0 p|zpopmin z|zpopmax z|zpopmin z p|zpopmax z p|bzpopmin z 0|"
    "bzpopmax none z 0|zmpop 1 z min count p|bzmpop 0 1 z max|zunion 2 z o withscores|zinterstore o 2 z o|zrangestore o z n n|"
    "zadd o S|zdiff 2 z o|zadd e E|zadd e E|zrangebylex e y y|zrevrangebylex e y y limit n p|zlexcount e y y|zremrangebylex e y y|"
    "zrange e y y bylex|zrem e M|zadd e 0 m|object encoding z|sort z alpha limit 0 9|del z|del e|zscore l m",
    "places": "geoadd g G|geoadd g d d m|zrem g M|geosearch g fromlonlat d d byradius p km asc withdist withhash|"
    "geosearch g fromlonlat d d byradius 9000 km desc|geosearch g frommember m bybox p p km count p withcoord|"
    "geosearch g fromlonlat d d byradius p mi count 3 any|georadius g d d p km|georadiusbymember_ro g m p km asc count 5|"
    "geosearchstore o g fromlonlat 12 12 byradius p km|zrange o 0 -1 withscores|del g",
}
# Hash table order is arbitrary.
UNORDERED: Final = {b"hgetall", b"hkeys", b"hvals", b"smembers", b"sinter", b"sunion", b"sdiff"}
# Redis' encoding depends on the value's history, so these replies differ.
OURS: Final = {b"dump", b"object"}
# Compared between the engines only, which share the RNG and scan order. The others are newer than the server or depend on its
# encoding.
CHANCE: Final = (
    "spop s|spop s p|srandmember s|srandmember s n|hrandfield h|hrandfield h n|hrandfield h n withvalues|sscan s 0|"
    "sscan s p count p|"
    "hscan h 0|hscan h p count p|hscan h 0 match m1*|zscan z 0|zscan z p count p|zrandmember z|zrandmember z n|"
    "zrandmember z n withscores|"
    "zrank z m withscore|zadd z -0 m|geoadd z 13 38 m|geopos z m|geosearch z fromlonlat 13 38 byradius 90 km|"
    "hexpire h 100 fields 1 m|hpersist h fields 1 m"
)


def command(rng: random.Random, forms: str, pools=POOLS) -> list[bytes]:
    """Return a random command."""
    words: list[bytes] = []
    for word in rng.choice(forms.split("|")).split():
        given = pools[word](rng) if words and word in pools else word.encode()
        words += given if isinstance(given, list) else [given]
    return words


def shown(words: list[bytes], reply: bytes) -> bytes | list[bytes]:
    """Normalize a reply for comparison."""
    return sorted(reply.split(b"\r\n")) if words[0] in UNORDERED else reply


@pytest.mark.parametrize("family", FORMS)
@pytest.mark.parametrize("seed", seeds(6, 24))
def test_random_commands_match_redis(redis_port: int, family: str, seed: int) -> None:
    rng = random.Random(seed)
    redis, ours = SocketClient(redis_port), EngineClient()
    redis.run("flushall")
    for client in (redis, ours):
        client.run("hello", 2 + seed % 2)
    answered = []
    for _ in range(COMMANDS_COUNT):
        words = command(rng, FORMS[family])
        # It would block on missing keys.
        if words[0] in OURS or (words[0].startswith(b"b") and ours.run("exists", words[1], words[-2]) == b":0\r\n"):
            continue
        answered.append((words, ours.run(*words)))
    redis.socket.sendall(b"".join(request(*words) for words, _ in answered))
    for words, got in answered:
        assert shown(words, got) == shown(words, with_current_scores(words[0], redis.reply())), words
    assert not ours.failures
    redis.close()


@pytest.mark.parametrize("family", FORMS)
@pytest.mark.parametrize("seed", seeds(12, 48, pytest.mark.slow))
def test_both_engines_give_the_same_replies_and_state(family: str, seed: int) -> None:
    rng = random.Random(seed)
    clients = [PythonClient(), EngineClient()]
    for client in clients:
        # Also compare the change journals.
        if seed % 3:
            client.keyspace.start_journals(lambda _: None)
            client.keyspace.alone = seed % 3 == 1
    frozen = None
    for _ in range(COMMANDS_COUNT):
        words = command(rng, FORMS[family] if rng.random() < 0.8 else CHANCE)
        if words[0] == b"zadd" and b"inf" in b"".join(words):
            continue
        expected, got = (client.run(*words) for client in clients)
        assert got == expected, words
        if rng.random() < 0.02:
            # While a store is frozen, no value is modified in place.
            frozen = None if frozen else [client.session.store.freeze() for client in clients]
    del frozen
    python, compiled = map(everything_of, clients)
    assert compiled == python


@pytest.mark.medium
@pytest.mark.parametrize("family", FORMS)
def test_replicated_deltas_reproduce_the_value(family: str) -> None:
    rng = random.Random(5)
    ours, other = EngineClient(), PythonClient()
    ours.keyspace.start_journals(lambda _: None)
    ours.keyspace.alone = False
    store = ours.session.store
    told = 0
    for _ in range(2 * COMMANDS_COUNT):
        before = {key: store.table.stamp_of(key) for key in [*store.keys()]}
        ours.run(*command(rng, FORMS[family] if rng.random() < 0.8 else CHANCE))
        assert store.dirty is not None
        for key in [*store.dirty]:
            record = store.record(key)
            steps = None if record is None or key not in before else store.operation_log.since(key, before[key], record.stamp)
            if record is None or steps is None:
                other.run("del", key)
                if record is not None:
                    other.session.store.put(key, decoded(record.value))
                continue
            told += 1
            for step in steps:
                other.run(*step)
            assert other.session.store.record(key).value == record.value, steps
        store.dirty.clear()
    assert told > 20


@pytest.mark.parametrize("size", [60_000, 100_000])
@pytest.mark.parametrize("command", ["lset", "linsert", "lrem"])
def test_list_memory_follows_its_elements(command: str, size: int) -> None:
    ours = EngineClient()
    for digit in range(10):
        # At the smaller size, each element shares a chunk with the next one.
        ours.run("rpush", "l", b"%d" % digit * size, "next")
    before = ours.keyspace.used_bytes()
    for digit in range(10):
        long = b"%d" % digit * size
        if command == "lset":
            ours.run("lset", "l", 2 * digit, "x")
        elif command == "linsert":
            ours.run("linsert", "l", "before", long, "x")
        else:
            ours.run("lrem", "l", 1, long)
    expected = {"lset": b"x next", "linsert": b"x %b next", "lrem": b"next"}[command]
    elements = [part for digit in range(10) for part in expected.replace(b"%b", b"%d" % digit * size).split()]
    assert [*ours.session.store.get(b"l")] == elements
    assert ours.keyspace.used_bytes() < (before if command == "linsert" else 0) + 100_000


def test_list_releases_memory_after_mass_removal() -> None:
    ours = EngineClient()
    ours.run("rpush", "l", *(["gone"] * 49 + ["stays"]) * 400)
    before = ours.keyspace.used_bytes()
    assert ours.run("lrem", "l", 0, "gone") == b":19600\r\n"
    assert [*ours.session.store.get(b"l")] == [b"stays"] * 400
    assert ours.keyspace.used_bytes() < before / 4


@pytest.mark.medium
@pytest.mark.parametrize("count", [10, 1000])
@pytest.mark.parametrize(
    "words",
    ["lrem l -9223372036854775808 a", "lpos l a rank 2 count 9223372036854775807", "lpos l a rank -3 count 9223372036854775807"],
)
def test_64_bit_extreme_counts_match_redis(redis_port: int, words: str, count: int) -> None:
    redis, ours = SocketClient(redis_port), EngineClient()
    redis.run("flushall")
    for command in (["rpush", "l", *["a", "b"] * (count // 2)], words.split(), ["lrange", "l", 0, -1]):
        assert ours.run(*command) == redis.run(*command)
    redis.close()
