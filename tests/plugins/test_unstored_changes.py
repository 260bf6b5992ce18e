"""A change that a plug-in makes in place takes effect only when it is stored, and then on all nodes."""

import random
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.task import Clock

from hypercache.errors import CommandError
from hypercache.plugin_loader import Plugins
from hypercache.plugin_loader.containment import contained
from hypercache.resp.blobs import Blob, blob_changed, look_up_blob, own_blob
from hypercache.resp.replies import OK
from hypercache.resp.typed import changed, look_up, own
from hypercache.store import Store
from hypercache.values import Encoded, decoded
from hypercache.values.encoding_limits import Packing
from hypercache.values.hashes import Hash
from hypercache.values.lists import List
from hypercache.values.sets import Set
from hypercache.values.sorted_sets import SortedSet
from hypercache.values.streams import Stream
from tests.persistence.stores.durable_node import DurableClient, DurableNode
from tests.plugins.careless_plugin import LEVELS, TABLE, Level, Tally, levels, request_for
from tests.resp.exchange import EngineClient

TEXT = bytes(range(256)) * 80
_numbers = count()


@pytest.fixture(scope="module")
def all_levels() -> Iterator[dict[str, Level]]:
    with levels() as found:
        yield found


@pytest.fixture(params=LEVELS)
def level(request: pytest.FixtureRequest, all_levels: dict[str, Level]) -> Level:
    return all_levels[request.param]


def new_blob() -> Blob:
    blob = Blob("sheet")
    blob.splice(0, 0, TEXT)
    return blob


def new_stream(size: int) -> Stream:
    stream = Stream()
    for number in range(1, size + 1):
        stream.add((number, 0), (b"field", b"value"), Packing())
    return stream


def words(size: int) -> list[bytes]:
    return [b"word %d" % number for number in range(size)]


def collections(size: int) -> list[tuple[Any, Any]]:
    return [
        (lambda: Hash((each, each) for each in words(size)), lambda value: value.put(b"new", b"1")),
        (lambda: Set(words(size)), lambda value: value.put(b"new")),
        (lambda: SortedSet((each, 1.0) for each in words(size)), lambda value: value.put(b"new", 2.0)),
        (lambda: List(words(size)), lambda value: value.push([b"new"], left=True)),
        (lambda: new_stream(size), lambda value: value.delete((1, 0))),
    ]


# Each function that creates a value, and one that modifies it.
VALUES = [
    (new_blob, lambda blob: blob.write(4090, b"across pages")),
    (new_blob, lambda blob: blob.splice(10, 5000, b"shorter")),
    (new_blob, lambda blob: blob.resize(100)),
    (lambda: Tally(b"1"), lambda tally: setattr(tally, "data", b"2")),
    *collections(3),
    *collections(400),
]


def stored(level: Level, value: Any) -> bytes:
    key = b"{k}%d:" % next(_numbers)
    assert level.run(lambda session, key: session.store.put(key, value), key) == b"OK"
    return key


def content(level: Level, key: bytes) -> Any:
    value = decoded(Encoded(level.held(key)[0]))
    return dict(value) if isinstance(value, dict) else set(value) if type(value) is Set else list(value)


@pytest.mark.medium
def test_command_that_fails_before_blob_changed_leaves_the_blob_as_it_was(level: Level) -> None:
    def fail(session: Any, key: bytes) -> None:
        blob: Any = own_blob(session, key, "sheet")
        blob.write(0, b"lost")
        raise ValueError("a bug")

    key = stored(level, new_blob())
    assert "internal error" in str(level.run(fail, key))
    assert level.held(key)[0].endswith(TEXT)


@pytest.mark.slow
@pytest.mark.parametrize("fails", [True, False])
@pytest.mark.parametrize("name", ["write", "read", "generator"])
def test_change_that_is_not_stored_is_discarded(level: Level, name: str, fails: bool) -> None:
    for create, modify in VALUES:

        def action(session: Any, key: bytes, create: Any = create, modify: Any = modify) -> None:
            for find in (look_up, own):
                modify(find(session, key, type(create())))
            if fails:
                raise CommandError("ERR refused")

        key = stored(level, create())
        before = level.held(key)
        assert ("refused" in str(level.run(action, key, name))) == fails
        assert level.held(key) == before


@pytest.mark.slow
@pytest.mark.parametrize("how", ["transaction", "script"])
def test_later_command_of_the_same_unit_does_not_store_a_discarded_change(level: Level, how: str) -> None:
    for create, modify in VALUES:

        def fail(session: Any, key: bytes, modify: Any = modify) -> None:
            modify(session.store.own(key))
            raise CommandError("ERR refused")

        key = stored(level, create())
        before = level.held(key)
        first, second = (
            request_for(fail, key),
            request_for(lambda session, key: session.store.put(key, session.store.get(key)), key),
        )
        if how == "script":
            script = "redis.pcall(ARGV[1], KEYS[1], KEYS[2], ARGV[2]) return redis.call(ARGV[1], KEYS[1], KEYS[2], ARGV[3])"
            assert level.ask("EVAL", script, 2, *first[1:3], first[0], first[3], second[3]) == b"OK"
        else:
            assert [level.ask(*each) for each in (("MULTI",), first, second, ("EXEC",))][-1][1] == b"OK"
        assert level.held(key) == before


@pytest.mark.slow
def test_stored_value_is_not_shared_with_the_plugin_or_another_key(level: Level) -> None:
    for create, modify in VALUES:

        def action(session: Any, key: bytes, create: Any = create, modify: Any = modify) -> None:
            value = create()
            session.store.put(key, value)
            session.store.put(key + b"2", session.store.get(key))
            modify(value)

        def store_change(session: Any, key: bytes, modify: Any = modify) -> None:
            modify(value := session.store.own(key))
            session.store.replace(key, value)

        key = stored(level, create())
        before = level.held(key)
        assert level.run(action, key) == b"OK"
        assert level.held(key) == before
        assert level.run(store_change, key) == b"OK"
        assert level.held(key) != before == level.held(key + b"2")


def _stored_whole(session: Any, key: bytes, blob: Blob) -> None:
    session.store.replace(key, blob)


def _stored_elsewhere(session: Any, key: bytes, blob: Blob) -> None:
    blob_changed(session, key + b"2", blob)


def _refused(session: Any, key: bytes, blob: Blob) -> None:
    with suppress(CommandError):
        blob_changed(session, key, blob, 5)  # type: ignore[arg-type]


@pytest.mark.parametrize("find", [own_blob, look_up_blob])
@pytest.mark.parametrize("first", [_stored_whole, _stored_elsewhere, _refused, blob_changed])
def test_patch_has_each_change_exactly_once(level: Level, find: Any, first: Any) -> None:
    def action(session: Any, key: bytes) -> None:
        blob = find(session, key, "sheet")
        blob.splice(0, 0, b"ab")
        first(session, key, blob)
        blob.write(2, b"c")
        blob_changed(session, key, blob)
        blob.write(3, b"never stored")

    key = stored(level, new_blob())
    assert level.run(action, key) == b"OK"
    assert level.held(key)[0].endswith(b"sheetabc" + TEXT[1:])


def test_new_blob_replaces_a_large_string(level: Level) -> None:
    key = stored(level, bytes(300_000))
    level.held(key)
    assert level.run(lambda session, key: blob_changed(session, key, Blob("sheet", 10_000)), key) == b"OK"
    assert level.held(key)[0].endswith(b"sheet" + bytes(10_000))


def test_wrong_delta_does_not_reach_the_replicas(level: Level) -> None:
    def action(session: Any, key: bytes) -> None:
        value: Any = own(session, key, Hash)
        value.put(b"right", b"1")
        changed(session, key, value, "h", "", [b"HSET", key, b"wrong", b"1"])
        session.store.replace(key + b"2", TEXT + b"right", [b"APPEND", key + b"2", b"wrong"])

    key = stored(level, Hash((each, each) for each in words(400)))
    level.ask("SET", key + b"2", TEXT)
    level.held(key)
    assert level.run(action, key) == b"OK"
    assert (content(level, key).keys() - words(400), level.held(key + b"2")[0]) == ({b"right"}, TEXT + b"right")


def _edit(rng: random.Random, kind: type, value: Any) -> None:
    word, left = b"word %d" % rng.randrange(390, 410), rng.random() < 0.5
    if kind is List:
        edits = (
            lambda: value.push([word, b"x"], left=left),
            lambda: value.take(3, left=left),
            lambda: value.set(rng.randrange(-5, 5), word),
            lambda: value.insert_next_to(b"word 9", word, before=left),
            lambda: value.drop(b"x", 1),
        )
        rng.choice(edits)()
    elif left:
        value.discard(word)
    else:
        value.put(word, *{Hash: (b"%d" % rng.randrange(9),), Set: (), SortedSet: (rng.random(),)}[kind])


@pytest.mark.parametrize("kind", range(4))
def test_edits_of_a_large_collection_are_applied_on_all_nodes(level: Level, kind: int) -> None:
    create, _ = collections(400)[kind]
    key, model = stored(level, create()), create()
    for seed in range(5):

        def action(session: Any, key: bytes, seed: int = seed) -> None:
            rng, value = random.Random(seed), own(session, key, type(model))
            for number in range(12):
                _edit(rng, type(model), value)
                if number % 4 == 3:
                    changed(session, key, value, "g", "", None)

        assert level.run(action, key) == b"OK"
        rng = random.Random(seed)
        for _ in range(12):
            _edit(rng, type(model), model)
        assert content(level, key) == (
            set(model) if type(model) is Set else dict(model) if isinstance(model, dict) else list(model)
        )


def test_large_collection_is_not_copied_and_only_its_edits_are_replicated() -> None:
    def action(session: Any, key: bytes) -> None:
        value: Any = own(session, key, Hash)
        value.put(b"new", b"1")
        changed(session, key, value, "h", "", None)

    client = EngineClient(table=TABLE)
    store: Any = client.session.store
    store.dirty = {}
    store.put(b"h", Hash((each, each) for each in words(400)))
    value, stamp = store.peek(b"h"), store.stamp
    assert client.run(*request_for(action, b"h")) == OK
    assert store.peek(b"h") is value
    assert store.operation_log.since(b"h", stamp, store.stamp) == [(b"HSET", b"h", b"new", b"1")]


@pytest.mark.parametrize("size", [3, 400])
def test_fields_keep_their_ttls_and_expire(size: int) -> None:
    def action(session: Any, key: bytes) -> None:
        value: Any = own(session, key, Hash)
        assert b"word 0" not in value
        value.put_keeping_ttl(b"word 1", b"kept")
        changed(session, key, value, "h", "", None)
        value.put(b"word 2", b"cleared")
        changed(session, key, value, "h", "", None)

    client = EngineClient(table=TABLE)
    client.run("HSET", "h", *(word for each in words(size) for word in (each, each)))
    client.run("HPEXPIRE", "h", 10, "FIELDS", 1, "word 0")
    client.run("HPEXPIRE", "h", 1010, "FIELDS", 2, "word 1", "word 2")
    client.now_ms += 10
    assert client.run(*request_for(action, b"h")) == OK
    assert client.run("HPTTL", "h", "FIELDS", 3, *words(3)) == b"*3\r\n:-2\r\n:1000\r\n:-1\r\n"


@pytest.mark.slow
def test_log_has_what_the_node_holds() -> None:
    node = DurableNode()
    node.server.table = TABLE
    client = DurableClient(node)
    for number, (create, modify) in enumerate([*VALUES[:3], *collections(400)]):

        def action(session: Any, key: bytes, modify: Any = modify) -> None:
            modify(session.store.own(key))
            raise CommandError("ERR refused")

        client.run(*request_for(lambda session, key, create=create: session.store.put(key, create()), b"%d" % number))  # type: ignore[misc]
        assert client.run(*request_for(action, b"%d" % number)) == b"-ERR refused\r\n"
    assert node.again("mode=log").held() == node.held()


def test_blob_is_rolled_back_after_any_changes() -> None:
    rng, blob = random.Random(1), new_blob()
    for _ in range(300):
        blob.commit()
        before = bytes(blob)
        for _ in range(rng.randrange(4)):
            offset = rng.choice((0, rng.randint(0, len(blob))))
            length = rng.choice((len(blob) - offset, rng.randint(0, len(blob) - offset)))
            match rng.randrange(3):
                case 0:
                    blob.write(offset, rng.randbytes(length))
                case 1:
                    blob.splice(offset, length, rng.randbytes(rng.choice((0, 1, 9000))))
                case _:
                    blob.resize(rng.choice((0, 4096, 8192, rng.randrange(20_000))))
        if not blob or rng.random() < 0.7:
            blob.roll_back()
            assert (bytes(blob), len(blob)) == (before, len(before))


def test_view_that_outlasts_its_command_shares_no_value() -> None:
    client, views = EngineClient(table=TABLE), []
    client.run(*request_for(lambda session, _: views.append(session.store), b"k"))
    views[0].put(b"k", blob := new_blob())
    for each in (blob, views[0].get(b"k"), views[0].own(b"k")):
        each.write(0, b"never stored")
    assert bytes(client.session.store.get(b"k") or b"") == TEXT


def test_converter_shares_no_blob_with_the_store() -> None:
    kept = new_blob()
    plugin = SimpleNamespace(
        name="sheet-rdb", type_name="sheet", from_rdb=lambda *_: kept, to_rdb=lambda blob: (blob.resize(1) or 1, [])
    )
    (converter,) = contained(Plugins(converters=(plugin,)), Clock()).converters
    restored = converter.from_rdb(1, [])
    kept.resize(1)
    assert converter.to_rdb(restored) == (1, [])
    assert bytes(restored) == TEXT


def test_view_stands_for_its_store() -> None:
    client = EngineClient(table=TABLE)
    states = {client.session.store: "state"}
    seen = []
    client.run(*request_for(lambda session, _: seen.extend((states[session.store], isinstance(session.store, Store))), b"k"))
    assert seen == ["state", True]


@pytest.mark.parametrize("size", [200, 2000], ids=["copy", "overlay"])
def test_command_gets_one_object_for_a_key_that_it_names_twice(size: int) -> None:
    def rotate(session: Any, key: bytes) -> None:
        source: Any = own(session, key, List)
        target: Any = own(session, key, List)
        target.push(source.take(1, left=True), left=False)
        for each in (source, target):
            changed(session, key, each, "l", "", None)

    client = EngineClient(table=TABLE)
    client.run("RPUSH", "k", *words(size))
    assert client.run(*request_for(rotate, b"k")) == OK
    assert list(client.session.store.get(b"k") or ()) == [*words(size)[1:], b"word 0"]
