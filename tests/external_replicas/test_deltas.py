"""Small changes of large values reach real servers in few bytes, and have the same effect there."""

from collections import Counter
from contextlib import closing
from itertools import count

import pytest

from hypercache.external_replicas.deltas import REPLAYED
from hypercache.limits import DELTA_VALUE_MIN_BYTES
from hypercache.resp.built_in import built_in_commands
from tests.conftest import wait_until
from tests.external_replicas.servers import Listener, ask, info, quiet_client, replica_servers
from tests.harness.processes import ProcessCluster
from tests.transfer.data import FAR

SIZE = 300
PAD = "x" * 100
FEW_BYTES = DELTA_VALUE_MIN_BYTES // 4

# The commands that create a large value K. Its first elements have short names.
NAMES = [f"m{i}" if i < 20 else f"m{i}{PAD}" for i in range(SIZE)]
HASH = [["HSET", "K", *(word for i, name in enumerate(NAMES) for word in (name, i))]]
VALUES = {
    "string": [["SET", "K", "ab" * 40_000]],
    "hyperloglog": [["PFADD", "K", *range(4000)], ["PFADD", "K", "last"]],
    "list": [["RPUSH", "K", *NAMES, *NAMES[:20]]],
    "set": [["SADD", "K", *NAMES]],
    "integers": [["SADD", "K", *range(10**12, 10**12 + 3000)]],
    "zset": [["ZADD", "K", *(word for i, name in enumerate(NAMES) for word in (i, name))]],
    "lexical": [["ZADD", "K", *(word for name in NAMES for word in (0, name))]],
    "hash": HASH,
    "expiring": [*HASH, ["HPEXPIREAT", "K", FAR, "FIELDS", 3, "m1", "m2", "m3"]],
    "stream": [
        ["EVAL", "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], i .. '-0', 'f', ARGV[2]) end", 1, "K", SIZE, PAD],
        *map(str.split, ("XGROUP CREATE K g 0", "XREADGROUP GROUP g a COUNT 5 STREAMS K >")),
        *map(str.split, ("XGROUP CREATE K h 0", "XREADGROUP GROUP h a COUNT 2 STREAMS K >")),
    ],
}

# One case per line, on a value of its own. L is a key that does not exist yet.
HASH_CASES = f"""
    HSET K m1 a new b m1 c; HMSET K m2 a; HSETNX K other 1; HSETNX K m3 1
    HDEL K m1 m4 none; HSET K m1 again
    HINCRBY K m1 5; HINCRBY K new -5; HINCRBYFLOAT K m2 0.1; HINCRBYFLOAT K m2 1e-17; HINCRBYFLOAT K m5 1e17
    HEXPIRE K 9999 NX FIELDS 2 m1 m5; HPEXPIRE K 99999999 GT FIELDS 2 m2 m6; HEXPIRE K 999 LT FIELDS 1 m3
    HEXPIREAT K 1 FIELDS 2 m1 m5; HPEXPIREAT K {FAR + 1} FIELDS 2 m2 m6; HPEXPIRE K 0 FIELDS 1 m7
    HPEXPIRE K 1 FIELDS 2 m1 m5
    HPEXPIREAT K {FAR} FIELDS 1 m5; HPERSIST K FIELDS 4 m1 m2 m3 m5
    HSETEX K PXAT {FAR} FIELDS 2 m1 a FIELDS b; HSETEX K KEEPTTL FIELDS 1 m2 a; HSETEX K FXX FIELDS 1 m3 a
    HSETEX K FNX EX 999 FIELDS 1 new a; HSETEX K PXAT 1 FIELDS 1 m1 a
    HGETEX K EX 999 FIELDS 2 m1 m5; HGETEX K PERSIST FIELDS 1 m2; HGETEX K PXAT 1 FIELDS 1 m3
    HGETDEL K FIELDS 2 m1 m5
    PEXPIREAT K {FAR}; HSET K m1 a
"""
DELTAS = {
    "string": f"""
        APPEND K tail; SETRANGE K 5 middle; SETRANGE K 90000 beyond
        SETBIT K 7 0; SETBIT K 800000 1
        BITFIELD K OVERFLOW SAT INCRBY u8 0 999 OVERFLOW FAIL INCRBY i8 8 999 OVERFLOW WRAP INCRBY i5 #9 77 GET u4 0
        BITFIELD K SET i64 3 -9223372036854775808 INCRBY i64 3 -1 SET u63 70 -1 OVERFLOW SAT SET u4 200 -1 SET i4 204 99
        BITFIELD K OVERFLOW FAIL INCRBY u2 700000 9
        BITFIELD K OVERFLOW FAIL INCRBY u2 700000 9 SET u8 0 1 GET u8 900000
        PEXPIREAT K {FAR}; APPEND K tail
        GETEX K EX 999; APPEND K tail; PERSIST K
    """,
    "hyperloglog": """
        PFADD K a b c d e f g h i j k l m n o p; PFCOUNT K; PFADD K q r s t u v w x y z
    """,
    "list": """
        LPUSH K a b; RPUSH K c 7; LPUSHX K d; RPUSHX K e f
        LPOP K; RPOP K; LPOP K 3; RPOP K 2; LPOP K 0
        BLPOP K 1; BRPOP K 1; LMPOP 2 L K RIGHT COUNT 2; BLMPOP 1 1 K LEFT
        LMOVE K K LEFT RIGHT; LMOVE K K right left; RPOPLPUSH K K; BLMOVE K K LEFT LEFT 1
        LMOVE K L LEFT RIGHT; BRPOPLPUSH K L 1; RPOPLPUSH L K; BLMOVE L K LEFT RIGHT 1
        LSET K 0 a; LSET K -2 b; LINSERT K BEFORE m3 c; LINSERT K after m3 d; LINSERT K AFTER none e
        LREM K 1 m1; LREM K -1 m2; LREM K 0 m3; LREM K -9223372036854775807 m4
        LREM K -9223372036854775808 m1; LREM K 9223372036854775807 m2; LTRIM K -9223372036854775808 9223372036854775807
        LTRIM K 2 -3; LTRIM K -9999 9999; LTRIM K 0 250
    """,
    "set": """
        SADD K a m1 7; SREM K m2 none; SPOP K; SPOP K 2
        SMOVE K L m1; SMOVE L K m1; SMOVE K K m2
    """,
    "integers": """
        SADD K 1 -1; SREM K 1000000000001; SADD K text
    """,
    "zset": """
        ZADD K 1.5 a 0.1 m1; ZADD K NX 5 m2 5 b; ZADD K XX CH 6 m3 6 c; ZADD K GT 0 m4 99 m5; ZADD K LT INCR -0.3 m6
        ZADD K inf a -inf b +inf m1 -0 m2 Infinity c; ZINCRBY K inf m3; ZINCRBY K 1 a; ZINCRBY K -inf new
        ZADD K 5e-324 a 1.7976931348623157e308 b 9007199254740993 c .5 d 5. e 0x10 f; ZINCRBY K 1e308 b
        ZINCRBY K 0.1 m1; ZINCRBY K 0.2 m1; ZINCRBY K 0x1p-2 m2; ZINCRBY K 1e-320 new
        ZREM K m1 none; ZPOPMIN K 2; ZPOPMAX K; BZPOPMIN K 1; BZPOPMAX K 1; ZMPOP 1 K MIN COUNT 2; BZMPOP 1 1 K MAX
        ZREMRANGEBYRANK K 0 1; ZREMRANGEBYRANK K -2 -1
        ZREMRANGEBYSCORE K -inf (2; ZREMRANGEBYSCORE K (297 +inf; ZREMRANGEBYSCORE K 5.5 7e0
        ZREMRANGEBYSCORE K -1.5E-99 003; ZREMRANGEBYSCORE K (2.98e+2 +Inf
        GEOADD K 13.361389 38.115556 a -180 -85.05112878 b 180 85.05112878 c
        GEOADD K NX 1 1 m1 2 2 a; GEOADD K XX CH 3 3 m2 4 4 b
    """,
    "hash": HASH_CASES,
    "expiring": HASH_CASES,
    "stream": """
        XADD K 400-* f v; XADD K 400-* f v g w; XADD K 500 f v; XADD K NOMKSTREAM * f v
        XADD K MAXLEN 290 * f v; XADD K MAXLEN ~ 150 * f v; XADD K MINID = 180 * f v
        XADD K MINID ~ 150 LIMIT 120 * f v; XADD K MAXLEN ~ 9999 * f v; XADD K KEEPREF MAXLEN 150 * f v
        XTRIM K MAXLEN 295; XTRIM K MINID 20; XTRIM K MAXLEN ~ 150 LIMIT 0; XTRIM K MAXLEN = 140 KEEPREF
        XDEL K 1 7-0 300 999; XREADGROUP GROUP g b COUNT 3 STREAMS K >; XREADGROUP GROUP g a STREAMS K 0
        XACK K g 1 02-0 99; XREADGROUP GROUP g a COUNT 1 STREAMS K 3; XREADGROUP GROUP g new STREAMS K 0
        XREADGROUP GROUP g b COUNT 3 NOACK STREAMS K >; XREADGROUP GROUP h b BLOCK 1 STREAMS K >; XREADGROUP GROUP h c STREAMS K >
        XREADGROUP GROUP g b CLAIM 0 COUNT 2 STREAMS K >; XDEL K 3; XREADGROUP GROUP g new CLAIM 0 COUNT 7 NOACK STREAMS K >
        XGROUP CREATE K i $; XGROUP CREATE K j 7 MKSTREAM ENTRIESREAD 7; XREADGROUP GROUP j a COUNT 1 STREAMS K >
        XGROUP CREATE K i 0 ENTRIESREAD 9999; XGROUP SETID K h $ ENTRIESREAD -1; XGROUP DESTROY K g
        XGROUP SETID K g 2; XREADGROUP GROUP g b COUNT 2 STREAMS K >; XGROUP SETID K h + ENTRIESREAD 3; XGROUP SETID K g -
        XGROUP CREATECONSUMER K g b; XGROUP DELCONSUMER K g a
        XCLAIM K g b 0 1 2; XCLAIM K g c 0 2 3 JUSTID; XCLAIM K g d 99999999 4; XGROUP DELCONSUMER K g b
        XCLAIM K g b 0 1 IDLE 500000; XCLAIM K g c 400000 1 2 1; XCLAIM K g b 0 3 TIME 5 RETRYCOUNT 7; XCLAIM K g c 400000 3 4
        XCLAIM K g b 0 9 FORCE RETRYCOUNT 1 LASTID 9; XCLAIM K g b 99999999 1 LASTID 12; XREADGROUP GROUP g b COUNT 1 STREAMS K >
        XCLAIM K g b 0 8 9 FORCE; XCLAIM K g b 0 7 FORCE JUSTID; XCLAIM K g b 0 6 6 FORCE RETRYCOUNT -1; XCLAIM K g c 0 1 8 FORCE
        XCLAIM K g b 0 1 RETRYCOUNT 9223372036854775807 IDLE -9223372036854775808; XCLAIM K g b 0 2 TIME 9223372036854775807
        XADD K 400-0 f v; XADD K 400-18446744073709551615 f v; XADD K 18446744073709551615-18446744073709551615 f v
        XDEL K 2; XCLAIM K g b 99999999 1 2
        XAUTOCLAIM K g b 0 2 COUNT 2; XAUTOCLAIM K g c 0 - COUNT 1 JUSTID; XAUTOCLAIM K g d 99999999 0
        XDEL K 2; XCLAIM K g a 0 4 IDLE 500000; XAUTOCLAIM K g b 400000 0
        XDELEX K IDS 2 1 999; XDELEX K KEEPREF IDS 1 2; XDELEX K DELREF IDS 1 50
        XACK K g 1 2; XACK K h 1; XDELEX K ACKED IDS 3 1 2 9
        XACKDEL K g IDS 3 1 1 9; XACKDEL K g DELREF IDS 1 5
        XACK K h 1; XACKDEL K g ACKED IDS 3 1 2 3; XREADGROUP GROUP h a COUNT 2 STREAMS K >
    """,
}
IN_FULL = {
    "string": """
        BITOP NOT K K
        BITFIELD K OVERFLOW SAT SET i8 0 -9223372036854775808
    """,
    "hyperloglog": "PFADD L a b c; PFMERGE K L",
    "zset": "ZREMRANGEBYSCORE K 0x10 0x11; ZREMRANGEBYSCORE K -1e-320 3; ZREMRANGEBYSCORE K 298 Infinity",
    "lexical": "ZREMRANGEBYLEX K [m1 (m11",
    "stream": f"""
        XSETID K 999 ENTRIESADDED 500 MAXDELETEDID 7; XADD K 999-* f v
        XCLAIM K g a 0 1; XCLAIM K g b 0 1 9 FORCE
        XDEL K {2:0127}
        XACK K g {2:0100}-{0:0100}
        XGROUP SETID K g (2
        XGROUP SETID K g 2 ENTRIESREAD 1 ENTRIESREAD 2
        XGROUP CREATE K i 2 MKSTREAM MKSTREAM ENTRIESREAD 2
        XREADGROUP GROUP g a STREAMS K 18446744073709551615-18446744073709551615
        XDELEX K DELREF IDS 2 1 4
        XACKDEL K g DELREF IDS 2 1 4
        XTRIM K MAXLEN 297 DELREF
        XACK K g 1; XACK K h 1; XTRIM K MINID 9 ACKED
        XADD K DELREF MAXLEN 297 * f v
        XACK K g 1; XACK K h 1; XADD K ACKED MAXLEN ~ 200 * f v
    """,
}

# What the frameworks send for each job, repeated with a pause for the feed. N is the number of the job.
QUEUES = [
    ("list", "LPUSH K N; BRPOP K 1; RPOPLPUSH K L; LREM L -1 N; LMOVE K K RIGHT LEFT; EXPIRE K 999"),
    ("zset", "ZADD K N N; ZPOPMIN K; ZADD K XX N N; ZREMRANGEBYSCORE K -inf 2; ZREMRANGEBYRANK K 0 -290"),
    ("hash", "HSET K N payload; HINCRBY K m1 1; HDEL K N; PEXPIRE K 999999"),
    ("stream", "XADD K MAXLEN ~ 200 * event completed; XTRIM K MAXLEN ~ 200"),
    ("stream", "XADD K * f N; XREADGROUP GROUP g N COUNT 1 BLOCK 1 STREAMS K >; XAUTOCLAIM K g b 0 0 COUNT 2; XACK K g N"),
    ("stream", "XADD K * f N; XREADGROUP GROUP g a COUNT 1 STREAMS K >; XCLAIM K g b 0 N; XACKDEL K g ACKED IDS 1 N"),
]

_serial = count()


def cases_of(table):
    return [(kind, line.strip()) for kind, lines in table.items() for line in lines.strip().splitlines()]


def test_every_replayed_command_and_every_hash_command_has_a_case():
    tested = {command.split()[0] for _, line in cases_of(DELTAS) for command in line.split(";")}
    of_hashes = {
        each.name.upper() for each in built_in_commands().commands.values() if each.group == "hash" and "write" in each.flags
    }
    assert len(of_hashes) > 10
    assert not ({name.decode() for name in REPLAYED} | of_hashes) - tested


class Following:
    """A node, its replicas, and a listener that measures the stream."""

    def __init__(self, port, replicas, listener):
        self.port, self.replicas, self._listener = port, replicas, listener

    def run(self, cases):
        """Run each list of commands on its key. Return the bytes that were sent for each key."""
        with quiet_client(self.port) as client, client.pipeline(transaction=False) as pipeline:
            for key, commands in cases.items():
                for words in commands:
                    pipeline.execute_command(*({"K": key, "L": f"{key}:other"}.get(word, word) for word in words))
            assert not [str(each) for each in pipeline.execute(raise_on_error=False) if isinstance(each, Exception)]
        sizes = Counter()
        for command in self._listener.commands():
            for key in cases.keys() & {word.decode(errors="replace") for word in command[:12] if len(word) < 30}:
                sizes[key] += sum(map(len, command))
        return sizes

    def create(self, cases):
        """Create the value of each case, and return the cases' lines by key."""
        keys = [f"{kind}:{next(_serial)}" for kind, _ in cases]
        sizes = self.run({key: VALUES[kind] for key, (kind, _) in zip(keys, cases, strict=True)})
        assert min(sizes[key] for key in keys) > FEW_BYTES
        return {key: line for key, (_, line) in zip(keys, cases, strict=True)}

    def assert_equal(self):
        self.replicas.assert_equal(self.port)
        for key in ask(self.port, "KEYS", "stream:*"):
            for each in self.replicas:
                assert groups_of(each.port, key) == groups_of(self.port, key), (each.name, key)


def groups_of(port, key):
    """Return the consumers and the delivery counts, which `hypercache compare` ignores."""
    with quiet_client(port) as client:
        run = client.execute_command
        return [
            (
                name,
                [row[1] for row in run("XINFO", "CONSUMERS", key, name)],
                [row[3] for row in run("XPENDING", key, name, "-", "+", 9)],
            )
            for _, name, *_ in run("XINFO", "GROUPS", key)
        ]


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    directory = tmp_path_factory.mktemp("deltas")
    # `make deterministic` installs only Redis 7.0.
    with (
        ProcessCluster(directory, "resp.replica_exclude=field-ttls") as cluster,
        replica_servers(directory, needs_newer=False) as replicas,
    ):
        port = cluster.add().resp_at
        cluster.wait_ready(1)
        replicas.follow(port)
        with closing(Listener(port)) as listener:
            yield Following(port, replicas, listener)


@pytest.fixture(params=["compiled", "python"])
def following(request, servers):
    ask(servers.port, "FLUSHALL")
    ask(servers.port, "CONFIG", "SET", "slowlog-log-slower-than", 10_000 if request.param == "compiled" else 0)
    wait_until(lambda: (info(servers.port, "everything")["compiled_commands"] == "yes") == (request.param == "compiled"))
    yield servers
    assert set(servers.replicas.full_copies) == {1}


def commands_of(line):
    return [each.split() for each in line.split(";")]


@pytest.mark.process
@pytest.mark.slow
def test_small_changes_are_sent_in_few_bytes_and_all_changes_end_equal(following):
    small, others = following.create(cases_of(DELTAS)), following.create(cases_of(IN_FULL))
    sizes = following.run({key: commands_of(line) for key, line in (small | others).items()})
    following.assert_equal()
    assert not [line for key, line in small.items() if not 0 < sizes[key] < FEW_BYTES]


@pytest.mark.process
@pytest.mark.slow
def test_job_queues_never_send_a_value_again(following):
    lines = following.create(QUEUES)
    for number in range(1, 9):
        jobs = {
            key: [[number if word == "N" else word for word in each] for each in commands_of(line)] for key, line in lines.items()
        }
        sizes = following.run(jobs)
        assert not [line for key, line in lines.items() if not 0 < sizes[key] < FEW_BYTES]
    following.assert_equal()
