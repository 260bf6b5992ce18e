"""The filters of CLIENT LIST and CLIENT KILL."""

import re

import pytest

from tests.resp.client_port import Door


@pytest.fixture
def door() -> Door:
    door = Door(4)
    first, second, third, fourth = door.clients
    first.run("ACL", "SETUSER", "u", "on", "nopass", "+@all", "&*")
    third.run("SUBSCRIBE", "news")
    door.first.now_ms += 5000
    for line in ("AUTH u x", "SELECT 2", "CLIENT SETNAME job", "CLIENT CAPA future REDIRECT", "CLIENT SETINFO LIB-NAME lib"):
        second.run(*line.split())
    for line in ("CLIENT SETINFO LIB-VER 1.0", "CLIENT NO-EVICT ON", "MULTI"):
        fourth.run(*line.split())
    fourth.address = "[::1]:5004"
    return door


FILTERS = {
    "ID 2 4 9": {2, 4},
    "TYPE pubsub": {3},
    "USER u": {2},
    "ADDR 127.0.0.1:5003": {3},
    "LADDR 127.0.0.1:6379": {1, 2, 3, 4},
    "IP ::1": {4},
    "NAME job": {2},
    "LIB-NAME lib": {2},
    "LIB-VER 1.0": {4},
    "DB 2": {2},
    "FLAGS ex": {4},
    "FLAGS xP": set(),
    "CAPA r": {2},
}
CASES = {
    **FILTERS,
    **{f"NOT-{line}": {1, 2, 3, 4} - ids for line, ids in FILTERS.items()},
    "IDLE 5": {3},
    "MAXAGE 6": set(),
    "ID 1 ID 2 3 NOT-NAME job": {1, 3},
    "NAME other NAME job": {2},
}


@pytest.mark.parametrize("line", CASES)
def test_list_and_kill_select_the_same_clients_except_that_kill_skips_the_caller(door: Door, line: str) -> None:
    listed = door.clients[0].run("CLIENT", "LIST", *line.split())
    assert {int(each) for each in re.findall(rb"\nid=(\d+)", listed)} == CASES[line]
    assert door.clients[0].run("CLIENT", "KILL", *line.split()) == b":%d\r\n" % len(CASES[line] - {1})
    assert {client.session.client_id for client in door.clients if client.killed} == CASES[line] - {1}


@pytest.mark.parametrize("line", ["NOT-IDLE 1", "ID 2 NAME", "ID x", "NOT-ID 0", "FLAGS Q", "CAPA z", "DB 16", "SKIPME maybe"])
def test_invalid_filter_kills_no_client(door: Door, line: str) -> None:
    assert door.clients[0].run("CLIENT", "KILL", *line.split()).startswith(b"-ERR ")
    assert not any(client.killed for client in door.clients)
