"""Snapshots read large values in pieces. They keep their instant while writers change those values, which are not copied."""

import random
import struct
import sys
import threading
import tracemalloc
from typing import Any, Final

import hiredis
import pytest

from hypercache.config.data_kinds import FIELD_TTLS, FILTERS
from hypercache.core._compiled import rdb_items
from hypercache.core.dumps import encode_large
from hypercache.external_replicas.encoder import COMMANDS, EXCLUDED, RedisEncoder
from hypercache.persistence.stores import records, snapshot
from hypercache.slots import SLOTS
from hypercache.store import Store
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.transfer.rdb_file import parse_entries
from hypercache.values import Encoded, _pieces, _versions, decoded, encoded, rdb, type_of
from hypercache.values._pieces import encoded_pieces, is_plain_string
from hypercache.values._versions import LargeValue, large_value
from hypercache.values.expiring_hashes import ExpiringHash
from hypercache.values.rdb_modules import NO_CONVERTERS
from hypercache.values.tags import pack_tags, with_tags, without_tags
from tests.changes.pipes import replay
from tests.core.test_deltas import drawn
from tests.filters.clients import TABLE
from tests.persistence.stores.nodes import StoreNode, client_of
from tests.raft_stores.test_raft_stores import Replicas, make_machine
from tests.resp.exchange import EngineClient, request

PIECE_BYTES: Final = 1024
SNAPSHOT: Final = ("mode=snapshot", "snapshot_after=")
ALL: Final = b"\1" * SLOTS
NUMBERS: Final = " ".join(map(str, range(900)))
FIELDS: Final = " ".join(map(str, range(0, 900, 4)))
# The commands that create a large value, and those that change it. `%` and `#` are small and larger random numbers.
VALUES: Final = {
    "string": (f"SET k {'v' * 270_000}", "APPEND k #|SETRANGE k # #"),
    "list": (
        f"RPUSH k {NUMBERS} {NUMBERS} {NUMBERS}",
        "RPUSH k #|LPUSH k #|LPOP k %|RPOP k %|LSET k # x|LINSERT k AFTER # #|LREM k 0 #|LREM k -1 #|LTRIM k % -%",
    ),
    "set": (f"SADD k {NUMBERS}", "SADD k # x#|SREM k # # # #|SPOP k %"),
    "hash": (f"HSET k {NUMBERS}", "HSET k # # # #|HDEL k # # # # # #|HINCRBY k # 1"),
    "sorted set": (f"ZADD k {NUMBERS}", "ZADD k #.5 #|ZINCRBY k # #|ZREM k # # #|ZPOPMIN k 3|ZREMRANGEBYRANK k % 15"),
    "field TTLs": (
        f"HSET k {NUMBERS}|HEXPIRE k 5000 FIELDS 225 {FIELDS}|HPEXPIRE k 9000000000 FIELDS 1 2",
        "HSET k # # # #|HINCRBY k # 1|HDEL k # # #|HEXPIRE k #00 FIELDS 2 # #|HSETEX k EX #00 FIELDS 1 # #|HPERSIST k FIELDS 2 # #",
    ),
    "last field TTL": (
        f"HSET k {NUMBERS}|HEXPIRE k 5000 FIELDS 1 898",
        "HSET k # #|HDEL k #|HPERSIST k FIELDS 1 898|HEXPIRE k #00 FIELDS 1 898",
    ),
    "stream": (
        "|".join(["XADD k 1-* f v"] * 350 + ["XGROUP CREATE k g 0", "XREADGROUP GROUP g c COUNT 40 STREAMS k >"]),
        (
            "XADD k 1-* f #|XREADGROUP GROUP g c% COUNT 2 STREAMS k >|XACK k g 1-%|XDEL k 1-# 1-3%|XTRIM k MINID 1-%"
            "|XREADGROUP GROUP g c COUNT 9 STREAMS k 1-%|XCLAIM k g c% 0 1-% 1-# FORCE|XGROUP DELCONSUMER k g c%"
        ),
    ),
    "blob": ("BF.RESERVE k 0.001 9000", "BF.ADD k #"),
}
KINDS = pytest.mark.parametrize("kind", list(VALUES))
# The form of a Raft store, whose values do not move to other stores.
VALUES["ordered field TTLs"] = VALUES["field TTLs"]
IN_PLACE: Final = ("set", "hash", "sorted set", "field TTLs", "stream")


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_versions, "PIECE_BYTES", PIECE_BYTES)
    monkeypatch.setattr(_pieces, "PIECE_BYTES", 16 * PIECE_BYTES)
    for module in (records, snapshot):
        monkeypatch.setattr(module, "PERSIST_BATCH_BYTES", PIECE_BYTES)


def create(kind: str, client: EngineClient | None = None) -> EngineClient:
    client = client or EngineClient(table=TABLE)
    for each in VALUES[kind][0].split("|"):
        assert not client.run(*each.split()).startswith(b"-")
    if kind == "ordered field TTLs":
        store = client.session.store
        store.table.keeps_field_order = True
        store.put(b"k", store.get(b"k"))
    return client


def write(client: EngineClient, kind: str, rng: random.Random, count: int = 1) -> None:
    for _ in range(count):
        client.run(*drawn(rng, VALUES[kind][1]))


def content(store: Store, key: bytes = b"k") -> bytes:
    return encoded(store.table.record(key)[0])


def joined(large: LargeValue, pieces: Any = None) -> bytes:
    data = b"".join(encoded_pieces(large) if pieces is None else pieces)
    return data if is_plain_string(large) else Encoded(data)


def only_value(frozen: Any) -> LargeValue:
    ((_, value, _),) = frozen.records()
    large = large_value(value, frozen)
    assert large is not None
    return large


@KINDS
@pytest.mark.parametrize("tags", [b"", pack_tags([b"tag"])])
def test_pieces_are_small_and_join_to_the_whole_encoding(kind: str, tags: bytes) -> None:
    store = create(kind).session.store
    value = store.get(b"k")
    store.put(b"k", with_tags(value, tags))
    first = store.freeze(reads_versions=True)
    large = only_value(first)
    pieces = list(encoded_pieces(large))
    assert joined(large, pieces) == content(store)
    assert max(map(len, pieces)) < len(content(store)) / 2
    second = store.freeze(reads_versions=True)
    data = b"".join(encode_large(only_value(second)))
    assert data == b"".join(rdb.encode_value(value))


def test_rdb_items_are_strings_scores_and_lengths() -> None:
    items = [b"", bytes(63), bytes(64), bytes(1 << 14), -0.0, float("inf"), 0, 63, 64, 1 << 14, (1 << 32) - 1, 1 << 32, 1 << 62]
    encoders = {bytes: rdb.encode_string, float: struct.Struct("<d").pack, int: rdb.encode_length}
    assert rdb_items(items) == b"".join([encoders[type(item)](item) for item in items])


@pytest.mark.parametrize("kind", VALUES)
@pytest.mark.parametrize("seed", range(2))
def test_overlapping_snapshots_keep_their_instants_during_random_writes(kind: str, seed: int) -> None:
    client, model, rng = create(kind), create(kind), random.Random(seed)
    store = client.session.store
    readers: list[Any] = []
    for step in range(90):
        if step in (0, 10, 25):
            frozen = store.freeze(reads_versions=True)
            readers.append((frozen, frozen.take()[0][1], content(store), []))
            assert not frozen.take()
        command = drawn(rng, VALUES[kind][1])
        assert client.run(*command) == model.run(*command) or command[0] == "SPOP"
        frozen, value, _, state = rng.choice(readers)
        if not state and rng.random() < 0.2:
            large = large_value(value, frozen)
            state += (large, encoded_pieces(large), [])
        elif state:
            state[2].append(next(state[1], b""))
    for frozen, value, expected, state in readers:
        large, rest, pieces = state or (large := large_value(value, frozen), encoded_pieces(large), [])
        assert joined(large, [*pieces, *rest]) == expected
    assert kind == "set" or content(store) == content(model.session.store)


@pytest.mark.parametrize("seed", range(20))
def test_sorted_set_keeps_its_order_whatever_is_rewritten_or_removed(seed: int) -> None:
    client, rng = create("sorted set"), random.Random(seed)
    store = client.session.store
    expected, frozen = content(store), store.freeze(reads_versions=True)
    pieces = []
    for piece in encoded_pieces(only_value(frozen)):
        pieces.append(piece)
        # The member N has the score N - 1. Most get that again.
        members = range(first := rng.randrange(1, 900, 2), first + rng.choice((2, 20, 200)), 2)
        if rng.random() < 0.4:
            client.run("ZREM", "k", *members)
        else:
            client.run("ZADD", "k", *(word for each in members for word in (rng.choice((each - 1, each - 1, 500, "-inf")), each)))
    assert b"".join(pieces) == expected


@KINDS
def test_snapshot_file_has_the_state_at_its_start(kind: str) -> None:
    node, rng = StoreNode(SimulatedDisk(), *SNAPSHOT, tick=0.001), random.Random(3)
    client = create(kind, client_of(node, TABLE))
    client.run("PEXPIRE", "k", 10**10)
    node.turn()
    before, steps = node.held(), 0
    node.kept.save()
    while node.kept.saving:
        write(client, kind, rng)
        node.own_journal.work()
        node.clock.advance(0.002)
        steps += 1
    assert steps > 8
    assert node.again(*SNAPSHOT).held() == before


@KINDS
@pytest.mark.parametrize("event", ["SWAPDB 0 1", "MOVE k 1"])
def test_backup_has_the_state_at_its_start_after_the_value_has_moved(kind: str, event: str) -> None:
    client, rng = create(kind), random.Random(4)
    store = client.session.store
    expected, backup = content(store), store.open_snapshot(ALL, store.now_ms)
    pages = [backup.read(300)[1]]
    moved = store.get(b"k")
    assert not client.run(*event.split()).startswith(b"-")
    client.run("SELECT", 1)
    assert client.session.store.get(b"k") is moved
    while not backup.is_finished:
        write(client, kind, rng)
        pages.append(backup.read(len(expected) // 20)[1])
    (key,) = parse_entries(b"", filter(None, pages))
    value = rdb.restore(key.dump())
    assert rdb.encode_value(value) == rdb.encode_value(decoded(expected))
    assert store.table.copies == client.session.store.table.copies == 0


@KINDS
def test_external_replica_gets_the_same_data_as_from_whole_values(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def copy(client: EngineClient, writes: int) -> Any:
        encoder, rng = RedisEncoder(frozenset((COMMANDS, FIELD_TTLS, EXCLUDED + FILTERS)), NO_CONVERTERS), random.Random(5)
        entries, pages, reader = encoder.snapshot(client.session.store, ALL), [], hiredis.Reader()
        while not entries.is_finished:
            write(client, kind, rng, writes if len(pages) < 20 else 0)
            pages.append(entries.read(500)[1])
        reader.feed(b"".join(data for _, data in encoder.after_snapshots()))
        deadlines = {(field, command[2]) for command in iter(reader.gets, False) for field in command[5:]}
        return [encoded(rdb.restore(key.dump())) for key in parse_entries(b"", filter(None, pages))], deadlines, encoder.left_out

    in_pieces = copy(create(kind), 1)
    monkeypatch.setattr(_versions, "PIECE_BYTES", 1 << 30)
    assert in_pieces == copy(create(kind), 0)


@pytest.mark.parametrize("kind", [each for each in VALUES if each != "blob"])
def test_raft_snapshot_has_the_state_at_its_start(kind: str) -> None:
    replicas, rng = Replicas(1), random.Random(6)
    replicas.run(*(each.split() for each in VALUES[kind][0].split("|")), ("set", "small", "v"))
    digests, chunks = replicas.digests(), []
    for chunk in replicas.machines[0].freeze():
        chunks.append(chunk)
        if len(chunks) < 15:
            replicas.run(drawn(rng, VALUES[kind][1]))
    restored = make_machine()
    restored.adopt(restored.load(chunks))
    assert len(chunks) > 8
    assert {restored.stores.digest()} == digests != replicas.digests()


@pytest.mark.parametrize("kind", [*IN_PLACE, "ordered field TTLs"])
def test_snapshot_on_another_thread_keeps_its_instant(kind: str) -> None:
    client, rng, results = create(kind), random.Random(7), []
    store = client.session.store
    expected, frozen = content(store), store.freeze(reads_versions=True)
    reader = threading.Thread(target=lambda: results.append(joined(only_value(frozen))))
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        reader.start()
        write(client, kind, rng, 60)
        reader.join()
    finally:
        sys.setswitchinterval(interval)
    assert results == [expected]


@pytest.mark.parametrize("kind", IN_PLACE)
def test_writers_and_deltas_change_a_large_value_in_place(kind: str) -> None:
    client, rng = create(kind), random.Random(8)
    store = client.session.store
    value, expected, frozen = store.get(b"k"), content(store), store.freeze(reads_versions=True)
    write(client, kind, rng, 10)
    for _ in range(10):
        stamp, delta = store.table.stamp_of(b"k"), request(*drawn(rng, VALUES[kind][1].replace("|SPOP k %", "")))
        assert store.apply_commands(b"k", delta, 0, store.next_stamp(), stamp, replay)
    assert store.get(b"k") is value
    assert joined(only_value(frozen)) == expected != content(store)
    del frozen
    assert not value.versions


@pytest.mark.parametrize("kind", IN_PLACE)
def test_a_snapshot_that_reads_whole_values_makes_writers_copy(kind: str) -> None:
    client = create(kind)
    store = client.session.store
    expected, plain = content(store), store.freeze()
    rows = list(plain.records())
    other = store.freeze(reads_versions=True)
    write(client, kind, random.Random(9), 10)
    assert encoded(rows[0][1]) == joined(only_value(other)) == expected


def test_expired_fields_stay_in_the_snapshot() -> None:
    client = create("field TTLs")
    store = client.session.store
    expected, frozen = content(store), store.freeze(reads_versions=True)
    client.now_ms += 6_000_000
    assert client.run("HLEN", "k") == b":225\r\n"
    assert joined(only_value(frozen)) == expected


def test_fields_that_come_and_go_take_no_memory_in_a_version() -> None:
    client = create("ordered field TTLs")
    frozen = client.session.store.freeze(reads_versions=True)
    for number in range(50):
        client.run("HSETEX", "k", "EX", 100, "FIELDS", 1, f"new{number}", "v")
        client.run("HDEL", "k", f"new{number}")
    version = only_value(frozen).version
    assert not (version._added or version._old_texts)


def test_a_writer_copies_only_the_stream_nodes_that_it_changes() -> None:
    client = create("stream")
    store = client.session.store
    frozen = store.freeze(reads_versions=True)
    client.run("XADD", "k", "1-*", "f", "v")
    before = only_value(frozen).value
    expected = encoded(before)
    assert [old is new for old, new in zip(before.nodes, store.get(b"k").nodes, strict=True)] == [True, True, True, False]
    # A stream that has moved is a copy. The compiled commands run on it again, and must copy too.
    store.put(b"k", store.unshared(b"k", store.get(b"k")))
    del frozen
    for command in ("XDEL k 1-5", *(f"XDEL k 1-{number}" for number in range(299, 351)), "XADD k 1-* f v"):
        client.run(*command.split())
    assert encoded(before) == expected


@pytest.mark.parametrize("encode", [encoded_pieces, encode_large])
def test_a_writer_saves_only_the_pending_entries_that_it_changes(encode: Any) -> None:
    client = create("stream")
    store = client.session.store
    expected, frozen = b"".join(encode(store.freeze_value(store.get(b"k")))), store.freeze(reads_versions=True)
    for command in ("XACK k g 1-3", "XREADGROUP GROUP g c COUNT 1 STREAMS k 1-7", "XREADGROUP GROUP g d STREAMS k >"):
        client.run(*command.split())
    large = only_value(frozen)
    assert list(large.value.groups[b"g"].pending._old) == [(1, 3), (1, 8)]
    client.run("XGROUP", "DELCONSUMER", "k", "g", "c")
    client.run("XTRIM", "k", "MAXLEN", 0)
    assert b"".join(encode(large)) == expected
    # The removed nodes were freed between the last pieces.
    assert not large.value.nodes


@pytest.mark.parametrize("seed", range(3))
def test_copies_of_a_list_are_independent(seed: int) -> None:
    client, rng = create("list"), random.Random(seed)
    store, kept = client.session.store, []
    for _ in range(12):
        copy = type_of(value := without_tags(store.get(b"k"))).copy(value)
        kept.append((copy, list(copy)))
        write(client, "list", rng, 4)
        if rng.random() < 0.4:
            kept.pop(rng.randrange(len(kept)))
    assert all(list(copy) == elements for copy, elements in kept)


@pytest.mark.parametrize("is_read", [False, True])
def test_a_value_that_only_a_snapshot_has_is_freed_in_steps(is_read: bool) -> None:
    client = EngineClient()
    store = client.session.store
    client.run("SADD", "k", *(b"%0500d" % number for number in range(9000)))
    frozen = store.freeze(reads_versions=True)
    store.delete(b"k")
    if is_read:
        assert len(frozen.take()) == 1
    del frozen
    assert sum(iter(store.release_one, False)) >= 5


def test_field_ttls_of_small_hashes_are_joined_while_the_full_copy_is_read() -> None:
    client = EngineClient()
    for number in range(5000):
        client.run("HSETEX", number, "EX", 1000, "FIELDS", 1, "field", "value")
    encoder = RedisEncoder(frozenset((COMMANDS, FIELD_TTLS)), NO_CONVERTERS)
    entries = encoder.snapshot(client.session.store, b"\1" * SLOTS)
    while not entries.is_finished:
        entries.read(1 << 20)
    tracemalloc.start()
    try:
        batches = [data for _, data in encoder.after_snapshots()]
        allocated = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert sum(data.count(b"HPEXPIREAT") for data in batches) == 5000
    assert allocated < sum(map(len, batches)) / 4


def test_field_ttls_after_a_full_copy_come_in_limited_transactions() -> None:
    client = EngineClient()
    client.run("PING")
    store, fields = client.session.store, [b"%d" % n for n in range(5000)]
    store.put(b"k", ExpiringHash(zip(fields, fields, strict=True), {each: store.now_ms + 10**9 + int(each) for each in fields}))
    encoder = RedisEncoder(frozenset((COMMANDS, FIELD_TTLS)), NO_CONVERTERS)
    entries = encoder.snapshot(store, b"\1" * SLOTS)
    while not entries.is_finished:
        entries.read(1 << 20)
    assert max(data.count(b"HPEXPIREAT") for _, data in encoder.after_snapshots()) <= 1024
