"""Scripts and transactions on large values in raft stores: same results as on copies, at a cost that the size does not affect."""

import random
import tracemalloc
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.raft_stores.batches import batch_entry, encode_unit
from hypercache.raft_stores.read_sets import ReadSetCheck, log_mark
from hypercache.resp.execution.batch import batch_request
from hypercache.resp.lua.optimistic_run import Draft
from hypercache.resp.replies import OK, bulk, integer
from hypercache.store import Store
from hypercache.values import encoded
from tests.raft_stores.test_scripts import interfere, started, write
from tests.resp.exchange import NOW_MS, EngineClient, request
from tests.resp.levels import TABLE, outcome, prepare, sample

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.raft_stores.raft_log import RaftNode

NEVER = 1 << 62
RUN_ALL = "for _, line in ipairs(ARGV) do local a = {} for w in line:gmatch('%S+') do a[#a + 1] = w end redis.call(unpack(a)) end"
ADD_TO_FIELD = "local n = redis.call('hget', 'k', 'm0') + 1 redis.call('hset', 'k', 'm0', n) return n"


def fill(run: Callable[..., object], kind: str, count: int) -> None:
    members = [f"m{i}" for i in range(count)]
    if kind == "string":
        run("set", "k", "abcdefghijklmnopqrstuvwxyz" * 2 * count)
    elif kind in ("list", "set"):
        run("rpush" if kind == "list" else "sadd", "k", *members)
    elif kind == "zset":
        run("zadd", "k", *[each for i, member in enumerate(members) for each in (i // 3, member)])
    elif kind == "stream":
        for i in range(count):
            run("xadd", "k", f"{i + 1}-0", "f", "v")
        run("xgroup", "create", "k", "g", 0)
        run("xreadgroup", "group", "g", "c", "count", count // 2, "streams", "k", ">")
    else:
        run("hset", "k", *[each for member in members for each in (member, 0)])
        if kind == "expiring":
            run("hpexpireat", "k", NOW_MS + 10**6, "fields", count // 2, *members[: count // 2])


HASH_LINES = (
    "hset k M N|hdel k M M|hincrby k M 1|hget k M|hlen k|hexists k M|hgetall k|hpexpire k 5000 fields 1 M|hpersist k fields 1 M"
    "|hpttl k fields 2 M M|hsetex k keepttl fields 1 M N|hgetdel k fields 1 M|hrandfield k 999|hscan k 0 count 999"
)
LINES = {
    "string": "setbit k N0 1|getbit k N0|append k M|setrange k N0 M|setrange k N9 M|getrange k N0 N9|strlen k"
    "|bitfield k incrby u8 N N",
    "list": "lpush k M M|rpush k M|lpop k N|rpop k|lset k I M|lindex k I|lrange k I I|lrem k I M|lrem k 0 M|linsert k before M M"
    "|linsert k after M M|lmove k k left right|lpos k M rank -1|ltrim k 1 -2|llen k|lmovem k k left left count 3 obo",
    "set": "sadd k M M|srem k M M|sismember k M|scard k|smembers k|srandmember k 999|sscan k 0 count 999|sinter k k",
    "zset": "zadd k N M|zincrby k I M|zrem k M M|zrank k M|zrange k I I withscores|zrange k N N byscore limit 1 3|zpopmin k"
    "|zpopmax k 2|zcount k (N N|zremrangebyrank k N 9|zscore k M|zrevrange k 0 3|zscan k 0 count 999",
    "stream": "xadd k N99-* f M|xdel k N-0|xtrim k minid N|xack k g N-0 N-0|xreadgroup group g c count 2 streams k >|xlen k"
    "|xreadgroup group g M count 1 streams k >|xreadgroup group g c count 2 streams k N|xclaim k g d 0 N-0|xpending k g"
    "|xautoclaim k g e 0 N count 2|xpending k g - + 99|xpending k g - + 99 c|xgroup delconsumer k g d|xrange k N N"
    "|xinfo stream k full|xreadgroup group g f claim 0 count 3 streams k >",
    "hash": HASH_LINES,
    "expiring": HASH_LINES,
}
UNORDERED = (b"hgetall", b"smembers", b"sinter", b"hrandfield", b"srandmember", b"hscan", b"sscan", b"zscan")


def random_request(rng: random.Random, kind: str) -> list[bytes]:
    def word(text: str) -> str:
        number = rng.randrange(50)
        return f"m{number}" if text == "M" else str(number - 25) if text == "I" else text.replace("N", str(number))

    return [word(each).encode() for each in rng.choice(LINES[kind].split("|")).split()]


@pytest.fixture
def all_are_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Store, "is_large", Store.contains)


@pytest.mark.usefixtures("all_are_large")
@pytest.mark.parametrize("kind", LINES)
def test_a_draft_replies_like_the_store_and_leaves_it_unchanged(kind: str) -> None:
    for seed in range(6):
        rng, count = random.Random(seed), (40, 200)[seed % 2]
        reference, client = EngineClient(table=TABLE), EngineClient(table=TABLE)
        fill(reference.run, kind, count)
        fill(client.run, kind, count)
        base = client.session.store
        before = encoded(base.peek(b"k"))
        draft = Draft(base, (), NOW_MS)
        for line in [*(random_request(rng, kind) for _ in range(150)), [b"copy", b"k", b"other"], [b"type", b"other"]]:
            entry = TABLE.resolve(line)
            assert entry is not None
            expected, reply = reference.run(*line), draft.call(client.session, entry, line) or b""
            assert sorted(reply.split()) == sorted(expected.split()) if line[0] in UNORDERED else reply == expected, line
        assert not client.failures
        assert encoded(base.peek(b"k")) == before


@pytest.mark.medium
@pytest.mark.usefixtures("all_are_large")
def test_every_command_gives_the_same_result_on_an_overlay(monkeypatch: pytest.MonkeyPatch) -> None:
    node = started()

    def outcomes() -> list[Any]:
        found = []
        for case in sample(random.Random(1), 1):
            prepare(node, case)
            found.append((str(case), outcome(node, case, "script") if case.name not in ("memory|usage", "lolwut") else None))
        node.run("flushall")
        return found

    on_overlays = outcomes()
    monkeypatch.setattr(Store, "is_large", lambda *_: False)
    assert on_overlays == outcomes()
    assert not node.client.failures


SMALL_CHANGES = {
    "string": "setbit k 8 1|setrange k 99 x|getrange k 0 9|bitfield k incrby u8 0 1",
    "list": "lpush k x|lrem k 1 x|rpoplpush k k|lset k 9 x|rpop k|lrange k 0 9",
    "set": "sadd k x|spop k|srem k x|srandmember k",
    "zset": "zadd k 50 x|zpopmin k|zrangebyscore k 9 +inf limit 0 2|zrank k x|zrem k x",
    "stream": "xadd k * f v|xreadgroup group g c count 1 streams k >|xack k g 9-0|xautoclaim k g d 0 0 count 1",
    "hash": "hset k x 1|hincrby k m1 1|hdel k x|hlen k|expire k 999",
    "expiring": "hset k x 1|hexpire k 99 fields 1 x|hpersist k fields 1 x|hdel k x",
}


def peak_bytes(work: Callable[[], object]) -> int:
    """Return the most memory that some work has in use, in bytes. A copy or digest of a value needs the value's size."""
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("kind", SMALL_CHANGES)
def test_work_does_not_grow_with_the_value(kind: str) -> None:
    def cost(count: int) -> int:
        node, lines = started(), SMALL_CHANGES[kind].split("|")
        commands: list[list[bytes]] = []
        fill(lambda *args: commands.append([str(each).encode() for each in args]), kind, count)
        node.log.commit(batch_entry([encode_unit(1, 2, commands)]))

        def work() -> None:
            assert node.run("eval", RUN_ALL, 0, *lines) == b"$-1\r\n"
            node.run("watch", "k")
            assert b"QUEUED\r\n*1" in node.raw(request("multi") + request(*lines[0].split()) + request("exec"))

        work()
        return peak_bytes(work)

    assert cost(8000) < cost(1000) + 10_000


def with_large_hash(**options: int) -> RaftNode:
    node = started(**options)
    fill(node.run, "hash", 1000)
    return node


@pytest.mark.parametrize(
    ("change", "reply"),
    [
        (("hset", "k", "m0", 10), 11),
        (("hypercache.at", NOW_MS, "hset", "k", "m0", 10), 11),
        (("hypercache.batch", 1, "k", 0, 4, "hset", "k", "m0", 10), 11),
        (("rename", "other", "k"), 21),
        (("hsetnx", "k", "m0", 10), 1),
        (("hset", "other", "m0", 10), 1),
    ],
)
def test_script_sees_a_write_that_precedes_it_in_the_log(change: tuple[str | int, ...], reply: int) -> None:
    node = with_large_hash(others=1)
    node.run("hset", "other", "m0", 20)
    interfere(node, lambda: write(node, *change))
    assert node.run("eval", ADD_TO_FIELD, 0) == integer(reply)
    assert node.run("hget", "k", "m0") == bulk(b"%d" % reply)
    assert not any(b"log-mark" in entry for entry in node.log.entries)


@pytest.mark.parametrize("removal", ["flushall", "del k", "pexpire k 50", "hpexpire k 50 fields 1 m0"])
def test_script_does_not_commit_on_a_value_that_is_gone(removal: str) -> None:
    node = with_large_hash()
    if "expire" in removal:
        node.run(*removal.split())
        interfere(node, lambda: setattr(node.client, "now_ms", NOW_MS + 50))
    else:
        interfere(node, lambda: write(node, *removal.split()))
    script = "local n = redis.call('hexists', 'k', 'm0') redis.call('set', 'seen', n) return n"
    assert node.run("eval", script, 0) == integer(0)
    assert node.run("get", "seen") == bulk(b"0")


def test_scripts_in_one_proposal_conflict_with_each_other() -> None:
    node = with_large_hash()
    marks = {b"k": log_mark(len(node.log.entries), NEVER)}
    unit = encode_unit(1, 2, [batch_request(marks, (), [[b"hincrby", b"k", b"m0", b"1"]])])
    node.log.commit(batch_entry([unit, unit]))
    assert node.run("hget", "k", "m0") == bulk(b"1")


@pytest.mark.parametrize("is_late", [False, True])
def test_watch_detects_a_write_to_a_large_value(is_late: bool) -> None:
    node = with_large_hash()
    assert node.run("watch", "k") == OK
    if is_late:
        interfere(node, lambda: write(node, "hset", "k", "m0", 5))
    else:
        write(node, "hset", "k", "m0", 5)
    assert node.raw(request("multi") + request("set", "x", 1) + request("exec")).endswith(b"*-1\r\n")


def test_a_mark_of_one_member_does_not_hold_on_another() -> None:
    node = with_large_hash(others=1)
    assert len({machine.stores.stores["accounts"].mark(b"k") for machine in node.log.machines}) == 2


@pytest.mark.parametrize("leader", ["compacted", "older"])
def test_script_commits_once_if_the_leader_cannot_check_it(leader: str) -> None:
    node = with_large_hash(others=1)
    node.machine.read_sets = ReadSetCheck(lambda *_: None)
    if leader == "older":
        node.machine.read_sets.resolved = lambda data: data  # type: ignore[method-assign]
    assert node.run("eval", ADD_TO_FIELD, 0) == integer(1)
    assert node.run("hget", "k", "m0") == bulk(b"1")
    assert len({machine.stores.digest() for machine in node.log.machines}) == 1


def test_a_suspended_script_restarts_if_the_base_of_an_overlay_changes() -> None:
    node = with_large_hash()
    changes = [("hset", "k", "m1", 7)]
    node.client.server.scripting.environment.write_log = lambda *_: write(node, *changes.pop()) if changes else None
    script = "redis.call('hset', 'k', 'x', 1) redis.log(3, '') while redis.pcall('hget', 'k', 'm1') ~= '7' do end return 1"
    assert node.run("eval", script, 0) == integer(1)
    assert node.run("hlen", "k") == integer(1001)
