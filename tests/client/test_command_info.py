"""The client's reading of COMMAND output agrees with the server's command table."""

import pytest
from hiredis import Reader

from hypercache.client.command_info import CommandInfo, CommandTable
from hypercache.resp import built_in_commands
from hypercache.resp.commands.server.command import command_info
from hypercache.resp.placement import key_positions, only_slot
from hypercache.resp.replies import array

TABLE = built_in_commands()


@pytest.fixture(scope="module")
def rules():
    reader = Reader()
    reader.feed(array([command_info(3, entry) for entry in TABLE.commands.values()]))
    rules = CommandTable()
    rules.load(reader.gets())
    return rules


@pytest.mark.parametrize(
    "line",
    [
        "GET a",
        "get a",
        "Get a",
        "MGET a b {a}",
        "DEL {a}1 {a}2",
        "MSET a 1 b 2",
        "DBSIZE",
        "PING",
        "EVAL script 2 {a}1 {a}2 b",
        "EVAL script 0 a",
        "EVAL script nothing a",
        "XREAD COUNT 2 STREAMS {a}1 {a}2 0 0",
        "XREADGROUP GROUP streams me STREAMS a 0",
        "ZUNIONSTORE {a}1 2 {a}2 {a}3 WEIGHTS 1 2",
        "ZUNION 1 a",
        "LMPOP 2 a b LEFT",
        "BLMPOP 0 1 a LEFT",
        "BLPOP {a}1 {a}2 0",
        "BITOP AND {a}1 {a}2 {a}3",
        "OBJECT ENCODING a",
        "object help",
        "XGROUP CREATE a g 0",
        "XINFO STREAM a",
        "MEMORY USAGE a",
        "GETRANGE a 0 1",
        "GET",
        "PUBLISH news a",
        "SCRIPT LOAD x",
    ],
)
def test_keys_are_found_where_the_server_finds_them(rules, line):
    request = line.encode().split()
    entry = TABLE.resolve(request)
    rule = rules.find(request)
    assert rule.is_read == ("readonly" in entry.flags)
    if len(request) > 1:
        assert rule.keys_of(request) == [request[place] for place in key_positions(entry, request)]
        assert rule.slot_of(request) == only_slot(entry, request)


def test_the_only_key_of_every_command_is_known(rules):
    for name, entry in TABLE.commands.items():
        if entry.only_key and not name.startswith("sort"):
            assert rules.by_name[name].key == entry.only_key, name


@pytest.mark.parametrize(
    ("line", "seconds"),
    [
        ("BLPOP a 5", 5),
        ("BLPOP a 0", 0),
        ("BLPOP a soon", None),
        ("BZMPOP 1.5 1 a MIN", 1.5),
        ("XREAD STREAMS block 0", None),
        ("XREAD BLOCK 1500 STREAMS a $", 1.5),
        ("XREAD BLOCK", None),
        ("WAIT 1 500", 0.5),
        ("LPOP a", None),
    ],
)
def test_blocking_timeouts(rules, line, seconds):
    request = line.encode().split()
    assert rules.find(request).blocking_seconds(request) == seconds


def test_blocking_command_of_a_plugin_has_no_time_limit():
    assert CommandInfo("plug.take", (1, 1, 1), waits=True).blocking_seconds([b"PLUG.TAKE", b"key", b"60", b"1"]) == 0


def test_redis_6_commands_without_key_specs():
    rules = CommandTable()
    rules.load([[b"xread", -4, [b"movablekeys"], 1, 1, 1, [b"@read"]], [b"lrange", 4, [b"readonly"], 1, 1, 1, [b"@read"]]])
    assert rules.find([b"XREAD", b"STREAMS", b"a", b"0"]).slot_of([b"XREAD", b"STREAMS", b"a", b"0"]) == -1
    assert rules.by_name["LRANGE"].key == 1
