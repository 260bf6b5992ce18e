"""Path writes agree with a plain model, and their patches keep a replica equal to the primary."""

import json
import random
from typing import Any

import pytest

from hypercache.json_documents.differences import write_differences
from hypercache.values import encoded
from hypercache.values.blobs import Blob, patched
from tests.changes.pipes import replay
from tests.json_documents.clients import JSONClient
from tests.resp.exchange import request

NAMES = ("a", "b", "é", 'q"', "")


def compact(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


def random_value(rng: random.Random, depth: int = 3) -> Any:
    kind = rng.randrange(7 if depth else 4)
    if kind > 4:
        return {name: random_value(rng, depth - 1) for name in rng.sample(NAMES, rng.randrange(4))}
    if kind == 4:
        return [random_value(rng, depth - 1) for _ in range(rng.randrange(4))]
    return (rng.choice((None, True, False)), rng.randrange(-99, 99), rng.randrange(99) / 4, '[é"\\' * rng.choice((0, 1, 400)))[kind]


def keys_of(value: Any) -> list[Any]:
    return list(value) if isinstance(value, dict) else list(range(len(value))) if isinstance(value, list) else []


def random_places(rng: random.Random, document: Any) -> tuple[str, list[tuple[Any, Any]]]:
    """Return a path below ``$.data``, and the container and key of each of its matches."""
    path, places = "$.data", [(document, "data")]
    while rng.random() < 0.75 and (children := [(parent[key], each) for parent, key in places for each in keys_of(parent[key])]):
        if rng.random() < 0.3:
            path, places = path + "[*]", children
        else:
            chosen = rng.choice(children)[1]
            path, places = path + f"[{json.dumps(chosen)}]", [each for each in children if each[1] == chosen]
    return path, places


def merged(target: Any, patch: Any) -> Any:
    if not isinstance(patch, dict):
        return patch
    result = dict(target) if isinstance(target, dict) else {}
    result.update((name, merged(result.get(name), value)) for name, value in patch.items())
    return {name: value for name, value in result.items() if patch.get(name, 0) is not None}


def random_write(rng: random.Random, document: Any) -> list[Any]:
    """Change the model, and return the equivalent command."""
    path, places = random_places(rng, document)
    text = compact(random_value(rng))
    changes = {
        ("SET", text): lambda old: json.loads(text),
        ("MERGE", text): lambda old: merged(old, json.loads(text)),
        ("ARRAPPEND", text): lambda old: [*old, json.loads(text)] if isinstance(old, list) else old,
        ("ARRINSERT", 0, text): lambda old: [json.loads(text), *old] if isinstance(old, list) else old,
        ("ARRPOP", 0): lambda old: old[1:] if isinstance(old, list) else old,
        ("ARRTRIM", 1, 2): lambda old: old[1:3] if isinstance(old, list) else old,
        ("NUMINCRBY", 7): lambda old: old + 7 if type(old) in (int, float) else old,
        ("STRAPPEND", '"x"'): lambda old: old + "x" if isinstance(old, str) else old,
        ("TOGGLE",): lambda old: not old if isinstance(old, bool) else old,
    }
    if path != "$.data" and rng.random() < 0.1:
        for parent, key in reversed(places):
            del parent[key]
        return ["JSON.DEL", "k", path]
    (name, *arguments), change = rng.choice(list(changes.items()))
    for parent, key in places:
        parent[key] = change(parent[key])
    return [f"JSON.{name}", "k", path, *arguments]


@pytest.mark.parametrize("seed", range(3))
def test_random_writes_match_a_model_on_the_primary_and_a_replica(seed: int) -> None:
    rng = random.Random(seed)
    model = {"before": "x" * 4000, "data": [random_value(rng) for _ in range(5)], "after": "y" * 5000}
    client = JSONClient(compact(model))
    store = client.session.store
    store.dirty = {}
    replica, splices = store.peek(b"k").copy(), 0
    for _ in range(400):
        stamp, words = store.stamp, random_write(rng, model)
        assert not isinstance(client.call(*words), Exception), words
        assert client.call("JSON.GET", "k") == compact(model), words
        if store.stamp != stamp:
            commands = store.operation_log.since(b"k", stamp, store.stamp)
            splices += sum(each[3].startswith(b"\xff" * 4) for each in commands or ())
            replica = replay(b"k", replica, request(*commands[0])) if commands else store.peek(b"k").copy()
            assert encoded(replica) == encoded(store.peek(b"k"))
    assert splices > 50


@pytest.mark.parametrize(
    "words",
    [
        'SET k $.items[3].name "longer"',
        "DEL k $.items[0]",
        "ARRINSERT k $.items 1 1",
        'MERGE k $ {"head":{"b":2},"last":2}',
        'MERGE k $ {"head":null,"new":[1,2,3]}',
        "NUMINCRBY k $.items[9,500,999,5000,8999].id 1",
    ],
)
def test_write_to_a_large_document_is_a_small_patch(words: str) -> None:
    client = JSONClient(compact({"head": {}, "items": [{"id": i, "name": "x" * 100} for i in range(9000)], "last": 1}))
    store = client.session.store
    store.dirty, stamp = {}, store.stamp
    client.call(*f"JSON.{words}".split())
    (command,) = store.operation_log.since(b"k", stamp, store.stamp)
    assert sum(map(len, command)) < 200


@pytest.mark.parametrize("alphabet", [b"x", b"xy", bytes(range(256))], ids=len)
def test_any_scattered_changes_are_written_and_patched(alphabet: bytes) -> None:
    rng = random.Random(1)
    old = bytes(rng.choices(alphabet, k=20_000))
    for _ in range(100):
        new, blob = bytearray(old), Blob("test")
        for _ in range(rng.choice((0, 1, 2, 5, 40))):
            offset = rng.choice((0, len(new), *rng.choices(range(len(new)), k=5)))
            new[offset : offset + rng.choice((0, 2, 300))] = rng.randbytes(rng.choice((0, 2, 300)))
        blob.splice(0, 0, old)
        replica = patched(None, "test", blob.take_patch())
        write_differences(blob, old, bytes(new))
        replica = patched(replica, "test", blob.take_patch())
        assert blob.read(0, len(blob)) == replica.read(0, len(replica)) == new
