"""A user learns nothing about an index whose keys it may not read, and the commands have the ACL categories of Redis 8."""

from typing import Any

import pytest

from hypercache.search import access, commands
from tests.search.nodes import apply, keys, simulated

pytestmark = pytest.mark.few_slots

DENIED = "NOPERM No permissions to access a key"
READS = [
    "FT.SEARCH hr *",
    "FT.SEARCH hr @nope:x",
    "FT.SEARCH hr @salary:x",
    "FT.SEARCH hr ismissing(@name)",
    "FT.SEARCH hr * SORTBY nope",
    "FT.SEARCH hr * LIMIT 0 0",
    "FT.SEARCH hr * NONSENSE",
    "FT.SEARCH hr @name:{ann}",  # the reply would exceed resp.output_max
    "FT.SEARCH hr @name:{bob}",
    "FT.SEARCH both *",
    "FT.AGGREGATE hr * GROUPBY 1 @salary",
    "FT.AGGREGATE hr * NONSENSE",
    "FT.CURSOR READ hr 1",
    "FT.INFO hr",
    "FT.INFO damaged",
    "FT.SEARCH damaged *",
]
WRITES = [
    "FT.DROPINDEX hr",
    "FT.DROPINDEX hr DD",
    "FT.DROPINDEX hr NONSENSE",
    "FT.DROPINDEX damaged",
    "FT.CREATE hr PREFIX 1 mine: SCHEMA t TAG",
    "FT.CREATE new PREFIX 1 hr: SCHEMA t NONSENSE",
    "FT.CREATE new SCHEMA t TAG",
]


def with_indexes(size: int) -> Any:
    cluster = simulated(size, "resp.output_max=1mb")
    lines = [
        "FT.CREATE hr PREFIX 1 hr: SCHEMA name TAG salary NUMERIC",
        "FT.CREATE mine PREFIX 1 mine: SCHEMA t TAG",
        "FT.CREATE both PREFIX 2 mine: hr: SCHEMA t TAG",
        "HYPERCACHE.METADATA SET default search damaged x",
        "HSET mine:1 t x",
        *(f"HSET hr:{{a}}{number} name ann large {'x' * 600_000}" for number in range(2)),
    ]
    apply(cluster.client(1), [line.split() for line in lines])
    return cluster


def log_in(cluster: Any, rules: str = "~mine:* +@all", number: int = 1) -> Any:
    client = cluster.client(number)
    apply(client, [["ACL", "SETUSER", "u", "reset", "on", ">p", *rules.split()], ["AUTH", "u", "p"]])
    return client


@pytest.mark.parametrize("size", [1, 3])
def test_permissions_are_checked_before_anything_else(size: int) -> None:
    client = log_in(with_indexes(size))
    assert {line: str(client.ask(*line.split())) for line in READS + WRITES} == dict.fromkeys(READS + WRITES, DENIED)
    assert (keys(client, "*", index="mine"), client.ask("FT._LIST")) == ("mine:1", [b"mine"])
    assert "no such index" in str(client.ask("FT.INFO", "absent"))


def test_permissions_are_checked_first_without_the_definitions_as_on_a_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    client = log_in(with_indexes(3))
    monkeypatch.setattr(access, "catalog_of", lambda _: type("Empty", (), {"prefixes": {}}))
    assert {line: str(client.ask(*line.split())) for line in READS} == dict.fromkeys(READS, DENIED)
    assert keys(client, "*", index="mine") == "mine:1"


@pytest.mark.parametrize("size", [1, 3])
def test_permissions_are_checked_first_in_transactions_and_scripts(size: int) -> None:
    cluster = with_indexes(size)
    if size > 1:
        cluster.set_sharding("off")
    client = log_in(cluster, number=cluster.primary() % size + 1)
    apply(client, [["MULTI"], ["HSET", "mine:1", "t", "y"], ["FT._LIST"], *(line.split() for line in READS)])
    _, names, *replies = client.ask("EXEC")
    assert (names, list(map(str, replies))) == ([b"mine"], [DENIED] * len(READS))
    script = "return redis.call(unpack(ARGV))"
    assert client.ask("EVAL", script, 1, "mine:1", "FT._LIST") == [b"mine"]
    for line in READS:
        assert DENIED in str(client.ask("EVAL", script, 1, "mine:1", *line.split())), line


def test_index_that_replaces_the_permitted_one_is_not_searched(monkeypatch: pytest.MonkeyPatch) -> None:
    client = log_in(with_indexes(1))
    monkeypatch.setattr(commands, "with_read_access", lambda session, name, proceed: proceed((b"mine:",)))
    assert "no such index" in str(client.ask("FT.SEARCH", "hr", "@salary:x"))


def test_deleting_documents_needs_write_access_and_listing_logs_no_denial() -> None:
    client = log_in(with_indexes(1), "%R~mine:* ~hr:1 +@all")
    assert (client.ask("FT._LIST"), client.ask("ACL", "LOG")) == ([b"mine"], [])
    assert str(client.ask("FT.DROPINDEX", "mine", "DD")) == DENIED
    assert keys(client, "*", index="mine") == "mine:1"


def test_categories() -> None:
    cluster = with_indexes(1)
    client = cluster.client(1)

    def members(category: str) -> set[str]:
        return {name[3:].decode() for name in client.ask("ACL", "CAT", category) if name.startswith(b"ft.")}

    assert (members("dangerous"), members("admin")) == ({"dropindex", "drop", "tagvals"}, {"_list", "config"})
    assert members("search") == members("slow") > {"create", "search", "info", "_list", "dropindex"}
    user = log_in(cluster, "~* +@all -@dangerous")
    assert "no permissions to run the 'ft.dropindex'" in str(user.ask("FT.DROPINDEX", "mine", "DD"))
    assert keys(user, "*", index="mine") == "mine:1"


def test_data_commands_without_keys_are_dangerous_or_check_keys_themselves() -> None:
    table = simulated(1).node(1).server.table
    entries = [each for entry in table.commands.values() for each in entry.subcommands.values() or [entry]]
    unchecked = {
        each.name
        for each in entries
        if {"read", "write"} & set(each.categories) and not (each.has_keys or each.between_nodes or "dangerous" in each.categories)
    }
    as_in_redis = {
        "dbsize",
        "lolwut",
        "randomkey",
        "scan",
        *(f"function|{name}" for name in ("load", "delete", "flush", "restore")),
    }
    unchecked -= {each.name for each in commands.REFUSED_COMMANDS.values()}
    assert unchecked == as_in_redis | {
        "hypercache.tag|invalidate",
        "ft.create",
        "ft.info",
        "ft._list",
        "ft.search",
        "ft.aggregate",
        "ft.cursor",
    }
