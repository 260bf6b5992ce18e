"""COMMAND output compared with redis-server, apart from the differences listed here."""

from typing import TYPE_CHECKING, Any

import hiredis
import pytest

from tests.resp.exchange import EngineClient, SocketClient

if TYPE_CHECKING:
    from collections.abc import Iterator

FLAGS = {
    "admin",
    "allow_busy",
    "denyoom",
    "loading",
    "no_async_loading",
    "noscript",
    "stale",
    "write",
}
"""Flags that control when a command may run. These may differ from Redis."""

NEWER = {"restore", "set", "hscan", "zrank", "zrevrank", "client|kill", "client|list", "command|getkeys", "command|getkeysandflags"}
NEWER |= {"bitop", "xadd", "xreadgroup", "xtrim", "zscan"}
"""Commands whose syntax or documentation has changed since Redis 7.0."""

OF_KEYS = {"set", "xgroup|create", "xgroup|createconsumer", "xgroup|delconsumer", "xgroup|destroy", "bitfield"}
"""Commands whose key specs are less or more precise than in Redis."""


def answers(client: Any, *command: str) -> Any:
    reader = hiredis.Reader(encoding="utf-8", errors="surrogateescape")
    reader.feed(client.run(*command))
    return reader.gets()


def named(flat: list[Any]) -> dict[str, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


@pytest.fixture
def redis(redis_port: int) -> Iterator[SocketClient]:
    client = SocketClient(redis_port)
    if b"redis_version:7.0." not in client.run("INFO", "server"):
        pytest.skip("it is compared with Redis 7.0")
    yield client
    client.close()


def every(client: Any) -> dict[str, list[Any]]:
    rows = answers(client, "COMMAND")
    return {row[0]: row for entry in rows for row in (entry, *entry[9])}


def test_commands_are_described_as_redis_does(redis: SocketClient) -> None:
    ours, theirs = every(EngineClient()), every(redis)
    both = ours.keys() & theirs.keys()
    assert len(both) > 300
    differing = []
    for name in sorted(both):
        mine, other = ours[name], theirs[name]
        same = {
            "arity": mine[1] == other[1] or name in NEWER,
            "flags": set(mine[2]) ^ set(other[2]) <= FLAGS,
            "range": mine[3:6] == other[3:6],
            "categories": sorted(mine[6]) == sorted(other[6]),
            "tips": sorted(mine[7]) == sorted(other[7]),
            "keys": name in OF_KEYS or [spec_of(each) for each in mine[8]] == [spec_of(each) for each in other[8]],
        }
        differing += [(name, what) for what, is_same in same.items() if not is_same]
    assert differing == []


def spec_of(told: list[Any]) -> dict[str, Any]:
    """Return a key spec without Redis' notes."""
    spec = named(told)
    spec.pop("notes", None)
    return spec | {"flags": sorted(spec["flags"])}


def test_argument_docs_match_redis_except_version_history(redis: SocketClient) -> None:
    differing = []

    def compare(ours: dict[str, Any], theirs: dict[str, Any]) -> None:
        for name in ours.keys() & theirs.keys():
            mine, other = named(ours[name]), named(theirs[name])
            if name not in NEWER and list(map(bare, mine.get("arguments", []))) != list(map(bare, other.get("arguments", []))):
                differing.append(name)
            compare(named(mine.get("subcommands", [])), named(other.get("subcommands", [])))

    compare(named(answers(EngineClient(), "COMMAND", "DOCS")), named(answers(redis, "COMMAND", "DOCS")))
    assert differing == []


def bare(argument: list[Any]) -> dict[str, Any]:
    """Return an argument without its version history and key spec index."""
    found = named(argument)
    for each in ("since", "deprecated_since", "key_spec_index"):
        found.pop(each, None)
    if "flags" in found:
        found["flags"] = sorted(found["flags"])
    return found | {"arguments": [bare(each) for each in found.get("arguments", ())]}


def test_every_command_with_arguments_documents_its_syntax() -> None:
    table = EngineClient().server.table
    entries = [each for entry in table.commands.values() for each in (entry, *entry.subcommands.values())]
    silent = {
        entry.name
        for entry in entries
        if not entry.name.startswith("hypercache.")
        and not entry.subcommands
        and not entry.syntax
        and entry.arity not in (1, -1, 2 if "|" in entry.name else 1)
    }
    assert silent == set()


def test_command_docs_reports_the_complexity() -> None:
    _, docs = answers(EngineClient(), "COMMAND", "DOCS", "client|help")
    assert named(docs)["complexity"] == "O(1)"


@pytest.mark.parametrize(
    ("command", "answer"),
    [
        (("GETKEYS", "EVAL", "return 1", "0"), []),
        (("GETKEYS", "EVAL", "return 1", "1", "k", "a"), ["k"]),
        (("GETKEYSANDFLAGS", "SET", "k", "v", "GET"), [["k", ["RW", "access", "update"]]]),
        (("LIST", "FILTERBY", "PATTERN", "client|k*"), ["client|kill"]),
    ],
)
def test_keys_and_names_are_found_in_subcommands_and_scripts_too(command: tuple[str, ...], answer: list[Any]) -> None:
    assert answers(EngineClient(), "COMMAND", *command) == answer


def test_every_public_command_states_its_complexity() -> None:
    entries = [each for entry in EngineClient().server.table.commands.values() for each in (entry, *entry.subcommands.values())]
    assert [entry.name for entry in entries if not (entry.complexity or entry.between_nodes)] == []


@pytest.mark.parametrize(
    ("name", "line"), [("ping", b"The command has no key arguments"), ("get", b"Invalid number of arguments specified for command")]
)
def test_getkeys_of_a_bare_command_name_says_what_is_wrong(name: str, line: bytes) -> None:
    assert EngineClient().run("command", "getkeys", name) == b"-ERR " + line + b"\r\n"
