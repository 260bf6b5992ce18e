"""Changes to large values: the core edits, logs and replays them as Python does, at a cost that does not depend on the size."""

import random
from typing import Any, Final

import pytest

from hypercache.errors import LogDamagedError
from hypercache.persistence.stores.records import Batch
from hypercache.persistence.stores.segments import StoreSegments
from hypercache.resp.replies import bulks
from hypercache.store import Store
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.values import encoded
from hypercache.values.tags import Tagged, pack_tags
from tests.changes.pipes import replay
from tests.core.handing_over import read_log_in_python, replay_in_python, write_log_in_python
from tests.filters.clients import TABLE
from tests.persistence.stores.nodes import NODE, StoreNode, client_of, copied
from tests.persistence.stores.test_log import told
from tests.resp.exchange import EngineClient
from tests.resp.execution.test_engine_parity import PythonClient, everything_of

LOG: Final = ("mode=log", "fsync=everysec", "segment=256kb")
NUMBERS: Final = " ".join(map(str, range(1000)))
EDITS: Final = (
    "APPEND k #|SETRANGE k # #|SETRANGE k @ ab|SETBIT k # 1|SETBIT k # 0|SETBIT k @ 1|SETBIT k @ 0"
    "|BITFIELD k INCRBY u8 # # GET i5 @|BITFIELD k OVERFLOW FAIL SET u4 @ # INCRBY i3 # 1"
)
# The command that makes a value large, and commands whose deltas the core runs. `%`, `#` and `@` are small to large random numbers.
VALUES: Final = {
    "list": (f"RPUSH k {NUMBERS} {'v' * 9000} 0 {NUMBERS}", "RPUSH k #|LPUSHX k #|LPOP k|RPOP k 2|LSET k -1 #|LINSERT k AFTER # #"),
    "set": (f"SADD k {NUMBERS}", "SADD k # x#|SREM k # #|SPOP k"),
    "hash": (f"HSET k {NUMBERS}", "HSET k # #|HSETNX k x# #|HDEL k # #|HINCRBY k # -#|HINCRBYFLOAT k f# 0.#"),
    "sorted set": (
        f"ZADD k {NUMBERS}",
        "ZADD k #.5 #|ZINCRBY k # #|ZREM k #|ZPOPMIN k|GEOADD k 1.# 2.# g#|ZREMRANGEBYSCORE k 5# 5#",
    ),
    "stream": (
        f"XADD k 1 f {'v' * 9000}|XGROUP CREATE k g 1",
        "XADD k 2-* f #|XADD k 2-* f #|XREADGROUP GROUP g c COUNT 2 STREAMS k >|XACK k g 2-% 2-%|XDEL k 2-%",
    ),
    "hash with field TTLs": (
        f"HSET k {NUMBERS}|HEXPIRE k 5000 FIELDS 5 990 992 994 996 998",
        "HSET k # #|HSETNX k # #|HINCRBY k # 1|HDEL k #|HEXPIRE k # FIELDS 2 # #|HSETEX k EX 1# FIELDS 1 # #|HPERSIST k FIELDS 1 #",
    ),
    "blob": ("BF.RESERVE k 0.001 20000", "BF.ADD k #"),
    "inline string": (f"SET k {'v' * 9000}", EDITS),
    "growing string": (f"SET k {'v' * (256 * 1024 - 20)}", EDITS),
    "string object": (f"SET k {'v' * 300_000}", EDITS),
    "hyperloglog": (f"PFADD k {NUMBERS}|PFDEBUG TODENSE k", "PFADD k #|PFADD k a# b# c#"),
}
REFUSED: Final = (
    "SETBIT k -1 1|SETBIT k 1 2|SETBIT k 4294967296 1|SETRANGE k -1 a|SETRANGE k 536870912 a|SETRANGE k x a|PFADD k a|APPEND k"
    "|BITFIELD k SET u64 0 1|BITFIELD_RO k SET u8 0 1|BITFIELD k GET u8 @|GETBIT k @|BITPOS k 1|SETRANGE k 7000000 a"
)
DEADLINES: Final = "EXPIRE k 1000#|PERSIST k"
KINDS = pytest.mark.parametrize("kind", VALUES)


def drawn(rng: random.Random, forms: str) -> list[str]:
    form = rng.choice(forms.split("|"))
    limits = {"#": 900, "%": 30, "@": 100_000}
    return "".join(str(rng.randrange(1, limits[each])) if each in limits else each for each in form).split()


def create(client: EngineClient, kind: str) -> None:
    for each in VALUES[kind][0].split("|"):
        assert not client.run(*each.split()).startswith(b"-")


def written_since(node: StoreNode, count: int) -> list[Any]:
    return told(node.disk)[count:]


def pass_on(primary: Store, other: Store, run: Any = replay) -> None:
    """Apply the primary's changes to a replica as one delta."""
    base, record = other.table.stamp_of(b"k"), primary.record(b"k")
    if base != record.stamp:
        commands = primary.operation_log.commands_since(b"k", base, record.stamp)
        assert other.apply_commands(b"k", commands, record.deadline, record.stamp, base, run) is True


def logging_node(kind: str) -> tuple[StoreNode, EngineClient]:
    """Return a node whose log has a version of a large value on which deltas can build."""
    node = StoreNode(SimulatedDisk(), *LOG)
    client = client_of(node, TABLE if kind == "blob" else None)
    create(client, kind)
    rng = random.Random(0)
    while not node.store.operation_log.leads_to(b"k", node.store.table.stamp_of(b"k")):
        client.run(*drawn(rng, VALUES[kind][1]))
    node.settle()
    return node, client


def replica_of(node: StoreNode) -> StoreNode:
    other, record = StoreNode(SimulatedDisk(), *LOG, node_id=NODE, clock=node.clock), node.store.record(b"k")
    other.store.apply_put(b"k", record.value, record.deadline, record.stamp)
    other.settle()
    return other


@pytest.fixture
def in_python(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function that makes a call without the core's log format and replay."""

    def call(function: Any, *arguments: Any) -> Any:
        with monkeypatch.context() as patched:
            for hand_over in (write_log_in_python, read_log_in_python, replay_in_python):
                hand_over(patched)
            return function(*arguments)

    return call


@pytest.mark.parametrize("kind", ["inline string", "growing string", "string object", "hyperloglog"])
@pytest.mark.parametrize("is_tagged", [False, True])
def test_both_engines_make_the_same_edits_to_a_large_string_and_keep_its_snapshot(kind: str, is_tagged: bool) -> None:
    rng = random.Random(is_tagged)
    clients = [PythonClient(), EngineClient()]
    stores = [client.session.store for client in clients]
    for client, store in zip(clients, stores, strict=True):
        client.keyspace.start_journals(lambda _: None)
        create(client, kind)
        if is_tagged:
            store.table.put(b"k", Tagged(store.peek(b"k"), pack_tags([b"tag"])), 0, store.table.stamp_of(b"k") + 1)
    first, frozen, expected = stores[0].table.stamp_of(b"k"), None, b""
    for number in range(120):
        words = drawn(rng, VALUES[kind][1] if rng.random() < 0.85 else DEADLINES if number < 100 else REFUSED)
        assert clients[0].run(*words) == clients[1].run(*words), words
        if number == 40:
            frozen, expected = [store.freeze() for store in stores], bytes(bytearray(stores[0].record(b"k").value))
        elif number == 50:
            assert [encoded(each.take(10)[0][1]) for each in frozen] == [expected, expected]
            frozen = None
    assert everything_of(clients[1]) == everything_of(clients[0])
    assert stores[1].table.size_of(b"k") == stores[0].table.size_of(b"k")
    python, compiled = (store.operation_log.since(b"k", first, store.table.stamp_of(b"k")) for store in stores)
    assert compiled == python


def test_an_edit_does_not_change_a_string_that_a_reply_shares() -> None:
    client = EngineClient()
    create(client, "string object")
    shared = client.session.store.peek(b"k")
    client.run("SETRANGE", "k", 0, "x")
    assert (shared[:1], client.session.store.peek(b"k")[:1]) == (b"v", b"x")


@KINDS
def test_the_core_replays_deltas_as_python_does(kind: str, in_python: Any) -> None:
    rng = random.Random(1)
    node, client = logging_node(kind)
    compiled, python = replica_of(node), replica_of(node)
    for _ in range(25):
        for _ in range(rng.randrange(1, 6)):
            client.run(*drawn(rng, VALUES[kind][1] if rng.random() < 0.9 else DEADLINES))
        pass_on(node.store, compiled.store, lambda *arguments: pytest.fail(repr(arguments[2])))
        in_python(pass_on, node.store, python.store)
        assert compiled.held() == python.held() == node.held()
        assert compiled.store.unchanged_until(b"k") == python.store.unchanged_until(b"k")


@KINDS
def test_the_core_writes_the_same_log_as_python(kind: str, in_python: Any) -> None:
    def log_of(settle: Any) -> list[Any]:
        rng = random.Random(2)
        node, client = logging_node(kind)
        node.keyspace.alone, before = False, len(told(node.disk))
        for number in range(20):
            for _ in range(rng.randrange(1, 6)):
                client.run(*drawn(rng, VALUES[kind][1] if rng.random() < 0.9 else DEADLINES))
                if rng.random() < 0.1:
                    node.store.freeze()
            client.run(*(("DEL", "small") if number % 2 else ("SET", "small", "v")))
            settle(node)
        assert sum(len(each.value) for each in written_since(node, before)) < 8000
        return [node.disk.read(name, 0, node.disk.size(name)) for name in sorted(node.disk.names()) if name.startswith("log")]

    assert log_of(StoreNode.settle) == log_of(lambda node: in_python(node.settle))


@KINDS
def test_the_core_recovers_deltas_without_python(kind: str, in_python: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(3)
    node, client = logging_node(kind)
    for _ in range(60):
        client.run(*drawn(rng, VALUES[kind][1]))
        if rng.random() < 0.5:
            node.settle()
    node.settle()
    assert in_python(lambda: node.again(*LOG, disk=copied(node.disk))).held() == node.held()
    monkeypatch.setattr(Store, "apply_commands", lambda *arguments: pytest.fail(repr(arguments[2])))
    assert node.again(*LOG).held() == node.held()


@KINDS
@pytest.mark.parametrize("is_compiled", [False, True])
def test_a_replica_logs_deltas_and_deadlines_instead_of_the_value(kind: str, is_compiled: bool, in_python: Any) -> None:
    rng = random.Random(4)
    node, client = logging_node(kind)
    other, before = replica_of(node), 0
    for number in range(30):
        if number == 10:
            # The first change to an inline string is logged in full.
            before = len(told(other.disk))
        client.run(*drawn(rng, VALUES[kind][1]))
        pass_on(node.store, other.store) if is_compiled else in_python(pass_on, node.store, other.store)
        if number % 3 == 0:
            base = node.store.table.stamp_of(b"k")
            client.run("EXPIRE", "k", 1000 + number)
            record = node.store.record(b"k")
            assert other.store.apply_deadline(b"k", record.deadline, record.stamp, base)
        other.settle()
    assert sum(len(each.value) for each in written_since(other, before)) < 4000
    assert other.again(*LOG).held() == node.held()


@pytest.mark.parametrize("kind", ["list", "inline string"])
def test_a_snapshot_between_two_commands_of_a_batch_is_recovered(kind: str) -> None:
    node, client = logging_node(kind)
    change = ("RPUSH" if kind == "list" else "APPEND", "k", "a")
    saved: list[Any] = []
    # The segment is being created, so the commands wait for one batch. The snapshot is taken before that.
    node.kept.save(saved.append, hurried=True)
    client.run(*change)
    node.turn()
    freeze = Store.freeze

    def freeze_and_write(store: Store, **options: bool) -> Any:
        frozen = freeze(store, **options)
        client.run(*change)
        return frozen

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(Store, "freeze", freeze_and_write)
        node.pass_time(1)
    node.settle()
    assert saved == [None]
    assert node.again(*LOG).held() == node.held()


@pytest.mark.parametrize("is_compiled", [False, True])
def test_a_replica_recovers_a_value_that_was_small_between_two_deltas(is_compiled: bool, in_python: Any) -> None:
    node, _ = logging_node("list")
    other = replica_of(node)
    stamp = other.store.table.stamp_of(b"k")
    for command in ([b"LTRIM", b"k", b"0", b"1"], [b"RPUSH", b"k", *[b"v" * 50] * 500], [b"LPOP", b"k"]):
        assert other.store.apply_commands(b"k", bulks(command), 0, stamp + (1 << 64), stamp, replay)
        stamp += 1 << 64
        other.settle() if is_compiled else in_python(other.settle)
        assert other.again(*LOG, disk=copied(other.disk)).held() == other.held()


def test_a_value_that_returns_after_its_slot_was_dropped_is_logged_in_full() -> None:
    node, client = logging_node("list")
    other, record = replica_of(node), node.store.record(b"k")
    value = record.value
    other.changes.drop_slot(other.store, next(iter(other.store.slots_in_use())))
    assert other.save() is None
    other.store.apply_put(b"k", value, 0, record.stamp)
    client.run("RPUSH", "k", "a")
    pass_on(node.store, other.store)
    other.settle()
    assert other.again(*LOG).held() == node.held()


def test_python_continues_a_delta_where_the_core_has_stopped() -> None:
    node, client = logging_node("hash")
    other = replica_of(node)
    for each in ("HINCRBY k 0 1", "HPEXPIRE k 100000 FIELDS 1 2", "HINCRBY k 0 1"):
        client.run(*each.split())
    pass_on(node.store, other.store)
    for each in (node, other):
        each.settle()
        assert each.again(*LOG).held() == each.held() == node.held()


def log_with(*deltas: bytes) -> SimulatedDisk:
    """Return a log with a large list and a record for each of some deltas."""
    client, disk, batch = EngineClient(), SimulatedDisk(), Batch()
    create(client, "list")
    segments = StoreSegments(disk, NODE, 1, fsync=1, segment_bytes=1 << 16)
    segments.begin(0)
    batch.put(b"default", b"k", client.session.store.record(b"k").value, 0, 1 << 80)
    for number, commands in enumerate(deltas, 1):
        batch.put_delta(b"default", b"k", 0, (number << 80, number + 1 << 80, commands))
    segments.append_unsynced(batch.take())
    return disk


def test_a_deadline_change_as_earlier_releases_logged_it_is_recovered(in_python: Any) -> None:
    disk = log_with(b"*0\r\n", bulks([b"LPOP", b"k"]), b"")
    held = StoreNode(copied(disk), *LOG, boot=2).held()
    assert (held[b"k"][2], held) == (4 << 80, in_python(lambda: StoreNode(copied(disk), *LOG, boot=2)).held())


@pytest.mark.parametrize(
    "command", ["SADD k a", "LSET k 9999 a", "LTRIM k 1 0", "LPOP other", "APPEND k a", "LINSERT k", "UNKNOWN"]
)
def test_a_logged_command_that_fails_is_reported_as_damage(command: str, in_python: Any) -> None:
    disk = log_with(bulks([b"LPOP", b"k"]) + bulks(command.encode().split()))

    def outcome() -> Any:
        try:
            return StoreNode(copied(disk), *LOG, boot=2).held()
        except LogDamagedError as error:
            return "cannot be replayed" in str(error)

    assert outcome() == in_python(outcome)
    assert (outcome() is True) is (command != "LPOP other")
