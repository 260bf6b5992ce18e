"""Every write command of Redis 8.8 and Valkey 9.1, in random order."""

import contextlib
import random
import threading
import time

import redis

from tests.conftest import wait_until
from tests.transfer.data import FAR, connect

# s, l, e, h, z, g, x and p are keys of one type each, and S, L, ... are others in the same slot. k and K have any type.
WRITES = """
SET {s} {n}; SET {s} {n} PX {n}; SETEX {s} 999 {n}; PSETEX {s} {n} v; SETNX {s} {n}; GETSET {s} {n}; GETDEL {s}; GETEX {s} PX {n}
GETEX {s} PERSIST; MSET {s} 1 {S} 2; MSETNX {s} 1 {S} 2; MSETEX 2 {s} 1 {S} 2 PX {n}; APPEND {s} {n}; SETRANGE {s} {i} 7; INCR {s}
DECR {s}; INCRBY {s} {n}; DECRBY {s} {n}; INCRBYFLOAT {s} 0.5; INCREX {s} PX {n}; DELEX {s}; DELIFEQ {s} 1; SETBIT {s} {n} 1
BITFIELD {s} INCRBY u8 {i} 3; BITOP OR {s} {s} {S}; PFADD {p} {n}; PFMERGE {p} {P}; PFCOUNT {p}
LPUSH {l} {i} {n}; RPUSH {l} {i} {n}; LPUSHX {l} {i}; RPUSHX {l} {i}; LPOP {l}; RPOP {l}; LSET {l} 0 {n}; LINSERT {l} AFTER {i} {n}
LREM {l} 1 {i}; LTRIM {l} 0 5; LMOVE {l} {L} LEFT RIGHT; RPOPLPUSH {l} {L}; LMPOP 1 {l} LEFT; BLPOP {l} 0.001; BRPOP {l} 0.001
BLMOVE {l} {L} LEFT LEFT 0.001; BRPOPLPUSH {l} {L} 0.001; BLMPOP 0.001 1 {l} LEFT; SORT {l} STORE {L}
SADD {e} {i} {n} m; SREM {e} {i}; SPOP {e}; SMOVE {e} {E} m; SUNIONSTORE {e} {e} {E}; SINTERSTORE {e} {e} {E}
SDIFFSTORE {e} {e} {E}
HSET {h} f{i} {n} f 1; HMSET {h} f{i} {n}; HSETNX {h} f{i} {n}; HDEL {h} f{i}; HINCRBY {h} f{i} 1; HINCRBYFLOAT {h} f{i} 0.5
HEXPIRE {h} 999 FIELDS 1 f; HPEXPIRE {h} {n} FIELDS 1 f{i}; HEXPIREAT {h} 1 FIELDS 1 f{i}; HPEXPIREAT {h} {far} FIELDS 1 f{i}
HPERSIST {h} FIELDS 1 f; HSETEX {h} PX {n} FIELDS 1 f{i} 1; HGETEX {h} EX 999 FIELDS 1 f{i}; HGETDEL {h} FIELDS 1 f{i}
ZADD {z} {n} m{i} 1 m; ZINCRBY {z} 1.5 m{i}; ZREM {z} m{i}; ZPOPMIN {z}; ZPOPMAX {z}; BZPOPMIN {z} 0.001; BZPOPMAX {z} 0.001
ZMPOP 1 {z} MIN; BZMPOP 0.001 1 {z} MAX; ZREMRANGEBYRANK {z} 5 9; ZREMRANGEBYSCORE {z} 0 {i}; ZREMRANGEBYLEX {z} [m1 [m2
ZUNIONSTORE {z} 2 {z} {Z}; ZINTERSTORE {z} 2 {z} {Z}; ZDIFFSTORE {z} 2 {z} {Z}; ZRANGESTORE {z} {Z} 0 3
GEOADD {g} {i} {i} m{i}; GEOSEARCHSTORE {g} {G} FROMLONLAT 1 1 BYRADIUS 500 km; GEORADIUS {g} 1 1 500 km STORE {G}
GEORADIUSBYMEMBER {g} m1 500 km STORE {G}
XADD {x} 1-* f {n}; XADD {x} MAXLEN 20 1-* f {n}; XDEL {x} 1-{i}; XTRIM {x} MAXLEN 9; XSETID {x} 1-{n}; XDELEX {x} IDS 1 1-{i}
XGROUP CREATE {x} g 0 MKSTREAM; XGROUP CREATE {x} h 0; XGROUP DESTROY {x} h; XGROUP SETID {x} g 0; XGROUP CREATECONSUMER {x} g c{i}
XGROUP DELCONSUMER {x} g c{i}; XREADGROUP GROUP g c{i} COUNT 2 STREAMS {x} >; XACK {x} g 1-{i}; XACKDEL {x} g IDS 1 1-{i}
XCLAIM {x} g c{i} 0 1-{i}; XAUTOCLAIM {x} g c{i} 0 0 COUNT 1; XNACK {x} g FAIL IDS 1 1-{i}
DEL {k}; UNLINK {k}; EXPIRE {k} 999; PEXPIRE {k} {n}; EXPIREAT {k} 1; PEXPIREAT {k} {far}; PERSIST {k}; RENAME {k} {K}
RENAMENX {k} {K}; COPY {k} {K} REPLACE; COPY {k} {K} DB {database} REPLACE; MOVE {k} {database}; RESTORE {s} 0 {dump} REPLACE
EVAL redis.call('incr',KEYS[1]) 1 {s}
"""
COMMANDS = [each.split() for line in WRITES.strip().splitlines() for each in line.split(";")]
DATABASES = (0, 3, 9)
TTL_MAX_MS = 300


@contextlib.contextmanager
def writing(ports, seed=1, pause_seconds=0.005):
    """Write until the block ends, or until the yielded function is called. Its ``wait`` waits for a number of further commands.

    Each command goes to all ports, so that the primary of its slot gets it.
    """
    stop, done = threading.Event(), []

    def write():
        rng, clients = random.Random(seed), [connect(each) for each in ports]
        dump = b"\x00\xc0\x01\x06\x00\xb0\x95\x8f6$T-o"
        while not stop.is_set():
            for words in rng.sample(COMMANDS, len(COMMANDS)):
                tag, kind, pair = rng.randrange(3), rng.choice("slehzgxp"), (rng.randrange(2), rng.randrange(2))
                values = {"i": rng.randrange(6), "n": rng.randrange(1, TTL_MAX_MS), "far": FAR, "database": rng.choice(DATABASES)}
                for letter in "slehzgxpk":
                    for name, number in zip((letter, letter.upper()), pair, strict=True):
                        values[name] = f"{{{tag}}}{kind if letter == 'k' else letter}{number}"
                command = [dump if word == "{dump}" else word.format(**values) for word in words]
                for client in clients:
                    with contextlib.suppress(redis.ResponseError, redis.ConnectionError):
                        if len(ports) == 1:
                            client.execute_command("SELECT", rng.choice(DATABASES))
                        elif command[0] == "MSETEX":
                            # Valkey 9.1 does not redirect it, and later aborts if it imports the slot of such a key.
                            client.execute_command("EXISTS", command[2])
                        client.execute_command(*command)
                done.append(None)
            time.sleep(pause_seconds)
        for each in clients:
            each.close()

    def end():
        stop.set()
        thread.join()

    def wait(count=300):
        goal = len(done) + count
        wait_until(lambda: len(done) >= goal)

    end.wait = wait
    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield end
    finally:
        end()
