"""The nodes of a stream end where those of Valkey do, so that an approximate trim keeps the same entries."""

import random

import msgspec
import pytest

from hypercache.raft_stores.batches import CURRENT_RULES, LEVEL_6_RULES, LEVEL_7_RULES, Unit
from hypercache.raft_stores.command_replay import Replayer
from hypercache.values import Encoded, decoded, encoded, rdb
from hypercache.values.encoding_limits import Packing
from hypercache.values.listpack import listpack
from hypercache.values.sets import _is_integer
from hypercache.values.streams import Stream
from tests.core.test_deltas import logging_node, pass_on, replica_of
from tests.resp.commands.types.test_hash_expiry import run
from tests.resp.commands.types.test_stream_groups import with_rules
from tests.resp.exchange import EngineClient

INTEGERS = [sign * (1 << bits) + step for bits in (0, 7, 12, 15, 23, 31, 63) for sign in (1, -1) for step in (-1, 0)]
TEXTS = [*(b"%d" % each for each in INTEGERS), b"007", b"-0", *(b"x" * size for size in (0, 63, 64, 125, 126, 4095, 4096, 16380))]


def lengths(stream: Stream) -> list[int]:
    return [len(node.ids) for node in stream.nodes]


@pytest.mark.parametrize("is_compiled", [False, True])
def test_a_node_has_the_size_of_its_listpack(is_compiled: bool) -> None:
    rng, client, stream, packing = random.Random(1), EngineClient(), Stream(), Packing(stream_node_max_bytes=20_000)
    client.server.packing, milliseconds = packing, 0
    for _ in range(1000):
        milliseconds += rng.choice((1, 1, 100, 5000, 1 << 40))
        entry = milliseconds, rng.choice((0, 0, 1, 200))
        row = tuple(text for _ in range(rng.choice((1, 1, 2, 70))) for text in (rng.choice((b"f", b"f", b"7")), b"v"))
        row = (*row[:-1], rng.choice(TEXTS))
        stream.add(entry, row, packing)
        client.run("xadd", "s", b"%d-%d" % entry, *row)
    for node in (client.session.store.peek(b"s") if is_compiled else stream).nodes:
        elements = [int(each) if isinstance(each, bytes) and _is_integer(each) else each for each in rdb._node_elements(node)]
        assert node.listpack_bytes == len(listpack(elements))


@pytest.mark.parametrize("trim", ["xtrim s minid ~ 3", "xtrim s minid ~ 3 limit 0"], ids=["compiled", "python"])
def test_a_deleted_last_entry_keeps_its_node(trim: str) -> None:
    client = EngineClient()
    for line in ("xadd s 1 f v", "xadd s 2 f v", "xadd s 3 f v", "xdel s 3"):
        run(client, line)
    assert (run(client, trim), run(client, trim.replace("3", "4"))) == ("0", "2")


def test_a_saved_stream_continues_with_the_same_nodes() -> None:
    stream, packing = Stream(), Packing()
    stream.add((1, 0), (b"first", b"v"), packing)
    stream.add((2, 0), (b"second field" * 9, b"v"), packing)
    stream.delete((1, 0))
    loaded = decoded(encoded(stream))
    for number in range(3, 99):
        for each in (stream, loaded):
            each.add((number, 0), stream.nodes[0].rows[0], packing)
    assert (lengths(loaded), loaded) == ([32, 65], stream)


def test_a_node_of_release_0_6_is_encoded_as_before_and_measured_when_it_grows() -> None:
    stream, expected, row = Stream(), Stream(), (b"field" * 20, b"v")
    for number in range(1, 11):
        stream.add((number, 0), row, Packing(), estimates_size=True)
    data = encoded(stream)
    assert [len(node) for node in msgspec.msgpack.decode(data[1:])[3]] == [4]
    loaded = decoded(Encoded(data))
    assert encoded(loaded) == data
    for number in range(1, 150):
        expected.add((number, 0), row, Packing())
        if number > 10:
            loaded.add((number, 0), row, Packing())
    assert loaded == expected


@pytest.mark.parametrize(("rules", "expected"), [(CURRENT_RULES, [100]), (LEVEL_7_RULES, [100]), (LEVEL_6_RULES, [36, 36, 28])])
def test_a_raft_store_estimates_sizes_in_entries_of_level_6(
    monkeypatch: pytest.MonkeyPatch, rules: Unit, expected: list[int]
) -> None:
    node = with_rules(monkeypatch, rules)
    for number in range(1, 101):
        node.run("xadd", "s", number, "field" * 20, "v")
    assert lengths(node.store().peek(b"s")) == expected


@pytest.mark.parametrize("options", ["", "delref"], ids=["compiled", "python"])
def test_a_replica_has_the_nodes_of_its_primary_with_other_limits(options: str) -> None:
    node, client = logging_node("stream")
    replica = replica_of(node)
    client.server.packing.stream_node_max_entries = replica.store.packing.stream_node_max_entries = 7
    for _ in range(30):
        run(client, f"xadd k {options} maxlen 20 3-* f {'v' * 500}")
        pass_on(node.store, replica.store, Replayer(lambda *_: None, replica.store.packing).replay)
    assert lengths(replica.store.peek(b"k")) == lengths(node.store.peek(b"k"))
    assert max(lengths(node.store.peek(b"k"))) == 7
