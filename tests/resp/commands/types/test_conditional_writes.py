"""SET with a comparison, DELEX, DELIFEQ and DIGEST. The expected replies are those of Redis 8.8 and Valkey 9.1."""

from __future__ import annotations

import pytest

from hypercache.resp.table import Needs
from tests.resp.commands.types.test_hash_expiry import WRONG_TYPE, run
from tests.resp.exchange import EngineClient

DIGEST = "f7042be43fb80714"
OTHER_DIGEST = "0" * 16
SYNTAX_ERROR = "-ERR syntax error"
BAD_DIGEST = "-ERR must be exactly 16 hexadecimal characters"


@pytest.fixture
def client() -> EngineClient:
    client = EngineClient()
    client.raw(b"SET k v\r\nRPUSH list a\r\n")
    return client


@pytest.mark.parametrize(
    ("line", "reply", "value"),
    [
        ("set k w ifeq v", "+OK", "w"),
        ("set k w ifeq V", "nil", "v"),
        ("set k w ifne v", "nil", "v"),
        ("set k w ifne x", "+OK", "w"),
        (f"set k w ifdeq {DIGEST.upper()}", "+OK", "w"),
        (f"set k w ifdeq {OTHER_DIGEST}", "nil", "v"),
        (f"set k w ifdne {DIGEST}", "nil", "v"),
        (f"set k w ifdne {OTHER_DIGEST}", "+OK", "w"),
        ("set k w ifdne 0", BAD_DIGEST, "v"),
        ("set k w get ifeq x", "v", "v"),
        ("set k w ifeq v get ex 10", "v", "w"),
        ("set k w ifeq", SYNTAX_ERROR, "v"),
        ("set k w xx ifeq v", SYNTAX_ERROR, "v"),
        ("set k w ifeq v ifne x", SYNTAX_ERROR, "v"),
        ("set none w ifeq v", "nil", "nil"),
        (f"set none w ifdeq {DIGEST}", "nil", "nil"),
        ("set none w ifne v", "+OK", "w"),
        (f"set none w ifdne {DIGEST}", "+OK", "w"),
        ("set list w ifne v", WRONG_TYPE, WRONG_TYPE),
        ("delex k", "1", "nil"),
        ("delex list", "1", "nil"),
        ("delex k ifeq v", "1", "nil"),
        ("delex k ifeq x", "0", "v"),
        ("delex k ifne v", "0", "v"),
        (f"delex k ifdeq {DIGEST}", "1", "nil"),
        (f"delex k ifdne {DIGEST}", "0", "v"),
        ("delex k ifdne 0", BAD_DIGEST, "v"),
        ("delex none ifne v", "0", "nil"),
        ("delex k ifeq", "-ERR wrong number of arguments for 'delex' command", "v"),
        ("delex k if v", "-ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE", "v"),
        ("delex list ifne v", "-ERR Key should be of string type if conditions are specified", WRONG_TYPE),
        ("delifeq k v", "1", "nil"),
        ("delifeq k x", "0", "v"),
        ("delifeq list a", WRONG_TYPE, WRONG_TYPE),
        ("digest k", DIGEST, "v"),
        ("digest none", "nil", "nil"),
        ("digest list", WRONG_TYPE, WRONG_TYPE),
    ],
)
def test_reply_and_resulting_value(client: EngineClient, line: str, reply: str, value: str) -> None:
    assert (run(client, line), run(client, f"get {line.split()[1]}")) == (reply, value)


@pytest.mark.parametrize(
    ("line", "flags"),
    [
        ("set k w ifeq v", "+RW +update"),
        ("set k w ifeq get", "+RW +update"),
        ("set k w ifeq v get", "+RW +access +update"),
        ("delex k", "+RM +delete"),
        ("delex k ifeq v", "+RW +delete"),
    ],
)
def test_key_flags_depend_on_the_options(client: EngineClient, line: str, flags: str) -> None:
    assert run(client, f"command getkeysandflags {line}") == f"k {flags}"


@pytest.mark.parametrize("line", ["set k w ifeq v", "set k w ex 1 ifdne d", "delex k ifne v", "delifeq k v", "digest k"])
def test_a_comparison_loads_the_value_and_is_refused_during_an_upgrade(client: EngineClient, line: str) -> None:
    request = line.encode().split()
    assert client.server.table.commands[line.split()[0]].needs_of(request) == Needs.VALUE
    client.server.set_unsupported({"NEWER_COMMANDS": "ERR too new"})
    assert run(client, line) == "-ERR too new"
    assert run(client, "set k ifeq xx get") == "v"
