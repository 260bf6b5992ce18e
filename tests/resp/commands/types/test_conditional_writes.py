"""Conditional writes, DIGEST and the compound BITOP operations. The expected replies are those of Redis 8.8 and Valkey 9.1."""

import pytest

from hypercache.resp.placement import may_split, split
from hypercache.resp.table import Needs
from hypercache.slots import slot_of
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
        ("hsetex none nx fields 1 f v", "1", WRONG_TYPE),
        ("hsetex none xx fnx fields 1 f v", "0", "nil"),
        ("hsetex none nx xx fields 1 f v", SYNTAX_ERROR, "nil"),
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
def test_a_comparison_loads_the_value(client: EngineClient, line: str) -> None:
    request = line.encode().split()
    assert client.server.table.commands[line.split()[0]].needs_of(request) == Needs.VALUE


def test_hsetex_nx_and_xx_concern_the_key_and_not_the_fields(client: EngineClient) -> None:
    client.run("hset", "h", "a", 1)
    assert [run(client, f"hsetex h {option} fields 1 b 2") for option in ("nx", "xx fxx", "xx")] == ["0", "0", "1"]


@pytest.mark.parametrize(
    ("line", "reply", "values", "ttls"),
    [
        ("2 k 1 n 2", "1", "1 2", "-1 -1"),
        ("2 k 1 n 2 ex 5", "1", "1 2", "5 5"),
        ("2 k 1 n 2 keepttl", "1", "1 2", "9 -1"),
        ("2 n 2 k 1 nx", "0", "v nil", "9 -2"),
        ("2 k 1 n 2 xx", "0", "v nil", "9 -2"),
        ("1 n nx px 2000 nx", "1", "v nx", "9 2"),
        ("2 k 1 n 2 ex 0", "-ERR invalid expire time in 'msetex' command", "v nil", "9 -2"),
        ("2 k 1 n 2 get", SYNTAX_ERROR, "v nil", "9 -2"),
        ("2 k 1 n", "-ERR wrong number of key-value pairs", "v nil", "9 -2"),
        ("0 k 1", "-ERR invalid numkeys value", "v nil", "9 -2"),
    ],
)
def test_msetex_sets_all_keys_or_none(client: EngineClient, line: str, reply: str, values: str, ttls: str) -> None:
    client.run("expire", "k", 9)
    assert run(client, f"msetex {line}") == reply
    assert (run(client, "mget k n"), f"{run(client, 'ttl k')} {run(client, 'ttl n')}") == (values, ttls)


def test_only_an_unconditional_msetex_is_split_and_each_part_has_its_own_count(client: EngineClient) -> None:
    entry, request = client.server.table.commands["msetex"], b"msetex 3 a 1 b nx a 3 ex 5".split()
    primaries = [1 + (slot == slot_of(b"b")) for slot in range(slot_of(b"a") + 1)]
    parts = {node: b" ".join(part.request) for node, part in split(entry, request, primaries).items()}
    assert parts == {1: b"msetex 2 a 1 a 3 ex 5", 2: b"msetex 1 b nx ex 5"}
    for each, is_split in ((request, True), ([*request, b"xx"], False)):
        assert may_split(entry, each) == is_split


@pytest.mark.parametrize(
    ("operation", "result"),
    [("diff", b"\x10\x00"), ("diff1", b"\x0e\x01"), ("andor", b"\xe0\x00"), ("one", b"\x16\x01")],
)
def test_compound_bit_operations_pad_shorter_values(client: EngineClient, operation: str, result: bytes) -> None:
    client.run("mset", "a", b"\xf0", "b", b"\xcc\x01", "c", b"\xaa")
    assert client.run("bitop", operation, "d", "a", "b", "none", "c") == b":2\r\n"
    assert client.run("get", "d") == b"$2\r\n%b\r\n" % result


def test_zscan_noscores_returns_only_members(client: EngineClient) -> None:
    client.run("zadd", "z", 1, "a")
    assert run(client, "zscan z 0 noscores") == "0 a"


@pytest.mark.parametrize("line", ["bitcount none 0", "bitcount none x 1", "bitpos none 1 0 1 bad", "bitpos list 1 x"])
def test_bit_ranges_are_checked_before_the_key(client: EngineClient, line: str) -> None:
    assert run(client, line).startswith("-ERR ")
