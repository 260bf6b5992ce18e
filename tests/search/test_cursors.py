"""Cursors of FT.AGGREGATE: any node continues them, and they expire, belong to their user and have limits."""

import shlex
from typing import Any

import pytest

from hypercache.search.aggregation import commands, cursors, loading, workspace
from tests.search.nodes import apply, simulated
from tests.search.test_aggregation import text
from tests.search.test_permissions import DENIED, log_in

pytestmark = pytest.mark.few_slots

CREATE = shlex.split("FT.CREATE idx PREFIX 1 doc: SCHEMA n NUMERIC")
# The first is computed page by page, and the second is kept in memory.
BOTH_KINDS = pytest.mark.parametrize("steps", ["LOAD 1 @n", "SORTBY 1 @n MAX 1000"])


def with_documents(size: int, count: int = 10) -> Any:
    cluster = simulated(size)
    apply(cluster.client(1), [CREATE, *(["HSET", f"doc:{number:03}", "n", number] for number in range(count))])
    return cluster


def start(client: Any, steps: str, *options: object) -> Any:
    reply = client.ask("FT.AGGREGATE", "idx", "*", *steps.split(), "WITHCURSOR", "COUNT", 2, *options)
    return reply[1] if isinstance(reply, list) else str(reply)


def read(client: Any, number: int, *options: object) -> str:
    reply = client.ask("FT.CURSOR", "READ", "idx", number, *options)
    if not isinstance(reply, list):
        return str(reply)
    assert reply[1] in (0, number)
    return " ".join([text(row[1]) for row in reply[0][1:]] + ["end"] * (not reply[1]))


@BOTH_KINDS
@pytest.mark.parametrize("size", [1, 3])
def test_read_and_delete_on_any_node(size: int, steps: str) -> None:
    cluster = with_documents(size)
    first, last = cluster.client(1), cluster.client(size)
    number = start(first, steps)
    pages = [read(last, number), read(first, number, "COUNT", 3), read(last, number, "MAXIDLE", 1, "COUNT", 9), read(last, number)]
    assert pages == ["2 3", "4 5 6", "7 8 9 end", f"ERR Cursor not found, id: {number}"]
    number = start(first, steps)
    assert [text(last.ask("FT.CURSOR", "DEL", "idx", number)) for _ in range(2)] == ["OK", "ERR Cursor does not exist"]
    for line, error in {"GC idx 0": "GC is not supported", "READ idx x": "an integer", "DEL idx 1 COUNT 1": "COUNT is not"}.items():
        assert error in str(last.ask("FT.CURSOR", *line.split()))


@BOTH_KINDS
def test_repeated_rounds_lose_no_rows(steps: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client, ask = with_documents(3).client(1), commands.ask
    monkeypatch.setattr(commands, "CHUNK_BYTES", 100)
    monkeypatch.setattr(commands, "ask", lambda *given: ask(*given[:3], lambda _: ask(*given)))
    number = start(client, steps)
    assert [read(client, number), read(client, number), read(client, number, "COUNT", 9)] == ["2 3", "4 5", "6 7 8 9 end"]
    assert text(client.ask("FT.CURSOR", "DEL", "idx", start(client, steps))) == "OK"


@BOTH_KINDS
@pytest.mark.parametrize(("count", "after"), [(2, "4 5"), (9, "ERR Cursor not found")])
def test_of_two_concurrent_reads_one_fails(steps: str, count: int, after: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client, ask = with_documents(1).client(1), commands.ask
    number = start(client, steps)

    def after_another_read(query: Any, address: Any, argument: Any, join: Any) -> Any:
        if not isinstance(argument, commands.Progress):
            return ask(query, address, argument, join)
        other_read = commands.Progress(0, argument.version, argument.count, argument.start)
        return ask(query, address, other_read, lambda _: ask(query, address, argument, join))

    with monkeypatch.context() as patch:
        patch.setattr(commands, "ask", after_another_read)
        assert "another command has read or deleted it" in read(client, number, "COUNT", count)
    assert read(client, number).startswith(after)


@BOTH_KINDS
def test_outdated_copy_of_a_cursor_is_ignored(steps: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client, advance, has_missed = with_documents(3).client(1), workspace.Workspace.advance, iter([True, False, True])
    monkeypatch.setattr(cursors, "owned_slots", lambda _: None)  # each primary keeps a copy
    monkeypatch.setattr(workspace.Workspace, "advance", lambda *given: not next(has_missed, False) and advance(*given))
    number = start(client, steps)
    assert [read(client, number), read(client, number)] == ["2 3", "4 5"]


def test_cursor_in_key_order_follows_writes_and_reads_only_its_page(monkeypatch: pytest.MonkeyPatch) -> None:
    client, loaded, rows = with_documents(1, 600).client(1), [], loading.Loader.rows
    monkeypatch.setattr(loading.Loader, "rows", lambda self, batch, scores: loaded.extend(batch) or rows(self, batch, scores))
    number = start(client, "LOAD 1 @n")
    apply(client, [["HSET", "doc:000", "n", -1], ["DEL", "doc:002"], ["HSET", "doc:004", "n", -4]])
    assert (read(client, number), len(loaded)) == ("3 -4", 4)


def test_read_with_a_rare_filter_ends_with_a_short_page(monkeypatch: pytest.MonkeyPatch) -> None:
    client = with_documents(1, 30).client(1)
    monkeypatch.setattr(commands, "CURSOR_SCAN_MAX_COUNT", 8)
    number = start(client, "FILTER @n>25")
    assert [read(client, number) for _ in range(3)] == ["", "26 27", "28 29 end"]


@BOTH_KINDS
def test_idle_cursor_expires_and_frees_its_memory(steps: str, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, now = with_documents(1), [0.0]
    client, store = cluster.client(1), cluster.node(1).keyspace.stores["default"]
    monkeypatch.setattr(workspace, "monotonic", lambda: now[0])
    cluster.run(1.0)
    before, short, long = store.used_bytes(), start(client, steps, "MAXIDLE", 1000), start(client, steps, "MAXIDLE", 10**9)
    for now[0], expected in ((0.9, "2 3"), (1.8, "4 5"), (2.9, f"ERR Cursor not found, id: {short}")):
        assert read(client, short) == expected
    cluster.run(1.0)
    assert store.used_bytes() > before
    now[0] = 300.0
    cluster.run(1.0)
    assert (store.used_bytes(), read(client, long)) == (before, f"ERR Cursor not found, id: {long}")


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("command", ["FT.DROPINDEX idx", "FLUSHDB"])
def test_cursor_ends_with_its_index(command: str, size: int) -> None:
    cluster = with_documents(size)
    client = cluster.client(1)
    number = start(client, "LOAD 1 @n")
    apply(client, [command.split()])
    assert "no such index" in read(client, number)
    apply(client, [CREATE])
    # The simulated log fails the read of a lagging node, so the barrier of FT.CREATE does not wait for it.
    cluster.wait(lambda: all(cluster.node(each + 1).server.cluster.metadata.entries("default", "search") for each in range(size)))
    assert "Cursor not found" in read(client, number)


@BOTH_KINDS
@pytest.mark.parametrize("size", [1, 3])
def test_cursor_belongs_to_its_user_and_rechecks_permissions(size: int, steps: str) -> None:
    cluster = with_documents(size)
    user, admin = log_in(cluster, "~doc:* +@all"), cluster.client(1)
    number = start(user, steps)
    assert "Cursor not found" in read(admin, number)
    assert "does not exist" in str(admin.ask("FT.CURSOR", "DEL", "idx", number))
    apply(admin, [["ACL", "SETUSER", "u", "resetkeys", "~other:*"]])
    assert (read(user, number), start(user, "NONSENSE"), str(user.ask("FT.CURSOR", "DEL", "idx", number))) == (DENIED,) * 3
    apply(admin, [["ACL", "SETUSER", "u", "allkeys"]])
    assert read(user, number) == "2 3"


def test_number_and_size_of_cursors_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    client = with_documents(1).client(1)
    numbers = [start(client, "LOAD 1 @n") for _ in range(128)]
    assert "Too many cursors" in start(client, "LOAD 1 @n")
    apply(client, [["FT.CURSOR", "DEL", "idx", number] for number in numbers])
    monkeypatch.setattr(workspace, "CURSORS_MAX_BYTES", 700)
    monkeypatch.setattr(commands, "CHUNK_BYTES", 100)
    assert read(client, start(client, "SORTBY 1 @n")) == "2 3"
    assert "Too many cursors" in start(client, "SORTBY 1 @n")
    monkeypatch.setattr(commands, "CURSOR_MAX_BYTES", 100)
    assert "a cursor can hold at most 100 bytes" in start(client, "SORTBY 1 @n")


def test_cursor_in_a_transaction() -> None:
    client = with_documents(1).client(1)
    number = start(client, "LOAD 1 @n")
    apply(
        client,
        [["MULTI"], ["FT.CURSOR", "READ", "idx", number], shlex.split("FT.AGGREGATE idx * GROUPBY 0 REDUCE SUM 1 n AS s")],
    )
    assert text(client.ask("EXEC")) == f"[[[2 [n 2] [n 3]] {number}] [1 [s 45]]]"
