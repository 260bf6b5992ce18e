"""A large value from another node is decoded in steps, with the same result as in one."""

import random
from collections import deque

import pytest

from hypercache.core import _compiled
from hypercache.errors import MalformedMessageError
from hypercache.values import Encoded, _decoded_ahead, blobs, encoded, measured
from hypercache.values._decoded_ahead import DecodedAhead, is_collection, is_slow_to_decode
from hypercache.values.tags import pack_tags, with_tags
from tests.filters.clients import TABLE
from tests.resp.exchange import EngineClient
from tests.store.test_large_snapshots import KINDS, VALUES, content, create, write

TAGS = pack_tags([b"tag"])


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(_decoded_ahead, "_OBJECTS_STEP_BYTES", 256)
    monkeypatch.setattr(blobs, "_STEP_BYTES", 4096)


def ahead_of(data, freed=None):
    value = DecodedAhead(bytes(data), [].append if freed is None else freed.append)
    return value, sum(1 for _ in value.steps(_compiled))


def received(value):
    client = EngineClient(table=TABLE)
    assert client.session.store.apply_put(b"k", value, 0, client.session.store.next_stamp())
    return client


@pytest.mark.parametrize(("kind", "tags"), [(kind, tags) for kind in VALUES for tags in (b"", TAGS) if tags or kind != "string"])
def test_steps_give_the_value_that_one_step_gives(kind, tags):
    source = create(kind)
    write(source, kind, random.Random(1), 5)
    data = encoded(with_tags(source.session.store.get(b"k"), tags))
    value, _ = ahead_of(data)
    assert value._is_complete
    clients = received(value), received(data)
    for seed in range(3):
        stores = [each.session.store for each in clients]
        assert content(stores[0]) == content(stores[1])
        assert stores[0].table.tags(b"k") == stores[1].table.tags(b"k")
        assert measured(stores[0].get(b"k")) == measured(stores[1].get(b"k"))
        assert bool(stores[0]._due) == bool(stores[1]._due)
        for each in clients if kind not in ("set", "stream") else ():
            write(each, kind, random.Random(seed), 5)


@pytest.mark.parametrize("kind", [kind for kind in VALUES if kind not in ("string", "blob")])
@pytest.mark.parametrize("tags", [b"", TAGS])
@pytest.mark.parametrize("size", [1, 1000])
def test_a_collection_is_decoded_from_chunks_of_any_size(kind, tags, size):
    data = encoded(with_tags(create(kind).session.store.get(b"k"), tags))
    value, rest = DecodedAhead(data[:20], [].append), deque(data[at : at + size] for at in range(20, len(data), size))
    assert is_collection(value.data)
    left = [len(rest) for _ in value.steps(_compiled, rest)]
    assert left[0] > left[-1] == 0
    assert content(received(value).session.store) == content(received(data).session.store)


def test_the_first_step_announces_the_hash_table():
    data = content(create("set").session.store)
    assert next(DecodedAhead(data, [].append).steps(_compiled)) >= 8 * 2048


@pytest.mark.parametrize("command", ["RPUSH", "SADD", "HSET", "ZADD"])
@pytest.mark.parametrize(("count", "size", "steps_min"), [(40_000, 1, 3), (300, 4000, 4)])
def test_a_step_is_limited_by_elements_and_by_bytes(command, count, size, steps_min):
    client = EngineClient()
    client.run(command, "k", *[(b"%d" % number).rjust(size if number % 2 else 1, b"0") for number in range(count)])
    assert ahead_of(content(client.session.store))[1] >= steps_min


@pytest.mark.parametrize("kind", ["field TTLs", "stream", "blob"])
def test_other_types_take_several_steps(kind):
    assert ahead_of(content(create(kind).session.store))[1] >= 4


@KINDS
def test_damaged_input_gives_the_result_of_one_step(kind):
    data, rng = encoded(with_tags(create(kind).session.store.get(b"k"), TAGS)), random.Random(1)

    def outcome(value):
        store = EngineClient(table=TABLE).session.store
        try:
            store.apply_put(b"k", value, 0, store.next_stamp())
        except (MalformedMessageError, OverflowError) as error:
            return str(error)
        return content(store)

    for _ in range(12):
        at = rng.choice((rng.randrange(len(TAGS) + 4, 40), rng.randrange(40, len(data)), len(data) - 1))
        damaged = rng.choice((data[:at], data + b"\0", data[:at] + rng.randbytes(1) + data[at + 1 :]))
        assert outcome(ahead_of(damaged)[0]) == outcome(Encoded(damaged))


def test_a_value_that_is_not_stored_is_freed_in_the_background():
    data, freed = content(create("set").session.store), []
    received(ahead_of(data, freed)[0])
    assert not freed
    ahead_of(data, freed)
    assert [len(each) for each in freed] == [900]


@pytest.mark.parametrize(
    ("code", "size", "is_slow"),
    [(3, 200_000, False), (3, 300_000, True), (8, 300_000, False), (8, 5 << 20, True), (200, 5 << 20, False)],
)
@pytest.mark.parametrize("head", [b"", b"\7\0\5" + TAGS])
def test_only_values_that_take_long_are_decoded_ahead(head, code, size, is_slow):
    assert is_slow_to_decode(head + bytes((code,)) + bytes(size)) == is_slow
