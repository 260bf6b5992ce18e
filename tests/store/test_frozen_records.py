"""A frozen record keeps its instant while writers change the key, and does not affect other keys."""

import random

import pytest

from hypercache.values import Encoded, decoded, encoded
from tests.harness.frozen import PIECE_BYTES, Encodings
from tests.store.test_large_snapshots import IN_PLACE, VALUES, content, create, write

KINDS = pytest.mark.parametrize("kind", [each for each in VALUES if each != "string"])


@pytest.fixture(autouse=True)
def encodings(monkeypatch: pytest.MonkeyPatch) -> Encodings:
    return Encodings(monkeypatch)


def sorted_content(data: bytes) -> object:
    value = decoded(Encoded(data))
    return (sorted(value.items()), getattr(value, "deadlines", None)) if isinstance(value, dict) else encoded(value)


@KINDS
def test_writes_between_the_steps_do_not_change_the_encoding(kind: str) -> None:
    client, rng = create(kind), random.Random(1)
    store = client.session.store
    before, frozen, steps = content(store), store.freeze_record(b"k"), 0
    write(client, kind, rng, 3)
    while frozen.step():
        write(client, kind, rng, 3)
        steps += 1
    assert content(store) != before
    assert sorted_content(frozen.data) == sorted_content(before)
    assert steps >= len(before) // (8 * PIECE_BYTES)
    assert store.table.copies == 0


@KINDS
@pytest.mark.parametrize("move", [("MOVE", "k", 1), ("SWAPDB", 0, 1)])
def test_a_value_stays_frozen_in_another_store(kind: str, move: tuple[object, ...]) -> None:
    client = create(kind)
    store = client.session.store
    before, frozen = content(store), store.freeze_record(b"k")
    client.run(*move)
    client.run("SELECT", 1)
    write(client, kind, random.Random(1), 20)
    assert content(client.session.store) != before
    assert sorted_content(frozen.data) == sorted_content(before)
    assert store.table.copies == client.session.store.table.copies == 0


@pytest.mark.parametrize("kind", IN_PLACE)
def test_a_writer_does_not_copy_a_frozen_collection(kind: str) -> None:
    client = create(kind)
    store = client.session.store
    value, frozen = store.get(b"k"), store.freeze_record(b"k")
    assert store.own(b"k") is value
    del frozen
    assert (store.table.copies, value.versions) == (0, {})


def test_other_values_are_not_copied_and_no_snapshot_is_refused() -> None:
    client = create("list")
    client.run("COPY", "k", "other")
    store = client.session.store
    other, frozen = store.get(b"other"), store.freeze_record(b"k")
    assert store.own(b"other") is other
    assert not store.is_being_saved()
    assert frozen.step()


def test_senders_share_the_encoding_of_one_version() -> None:
    client = create("sorted set")
    store = client.session.store
    frozen = store.freeze_record(b"k")
    assert store.freeze_record(b"k") is frozen
    client.run("ZADD", "k", 0.5, 1)
    assert store.freeze_record(b"k") is not frozen


def test_a_value_that_is_deleted_while_it_is_frozen_is_freed_in_steps() -> None:
    client = create("sorted set")
    client.run("ZADD", "k", *range(10_000))
    client.run("ZADD", "k", *range(10_000, 20_000))
    store = client.session.store
    frozen = store.freeze_record(b"k")
    client.run("UNLINK", "k")
    assert not store.table.release(1)
    del frozen
    assert store.table.release(1)
