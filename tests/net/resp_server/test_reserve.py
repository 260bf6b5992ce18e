"""The connections beyond max_clients."""

from typing import Any

import pytest
from twisted.internet.task import Clock

from hypercache.net._limits import RESERVED_CLIENTS_COUNT, RESERVED_SILENCE_SECONDS
from tests.net.client_port import FULL, client_factory
from tests.net.resp_server.test_protocol import connected

USERS = b"ACL SETUSER app on >a +@all -@admin ~* &*\r\nACL SETUSER admin on >b +@all ~* &*\r\n"


@pytest.fixture
def full() -> Any:
    clock = Clock()
    factory = client_factory(clock, clock.seconds, max_clients=1)
    connected(factory)[0].dataReceived(USERS)
    return factory


def send(factory: Any, data: bytes) -> tuple[Any, Any]:
    client, wire = connected(factory)
    client.dataReceived(data)
    return client, wire


@pytest.mark.parametrize("login", [b"", b"AUTH admin b\r\n"])
@pytest.mark.parametrize("command", [b"GET k", b"SET k v", b"SUBSCRIBE a", b"PUBLISH a b", b"MULTI", b"EVAL x 0", b"FLUSHALL"])
def test_reserved_connection_uses_no_data(full: Any, login: bytes, command: bytes) -> None:
    _, wire = send(full, login + command + b"\r\nCLIENT ID\r\n")
    assert wire.value().removeprefix(b"+OK\r\n") == FULL
    assert wire.disconnecting
    assert (len(full), len(full.reserve), full.rejected) == (1, 0, 1)


def test_only_an_administrator_who_has_logged_in_gets_a_pong(full: Any) -> None:
    assert send(full, b"PING\r\n")[1].value() == FULL
    assert send(full, b"AUTH app a\r\nINFO\r\n")[1].value() == b"+OK\r\n" + FULL
    assert send(full, b"AUTH admin b\r\nPING\r\n")[1].value() == b"+OK\r\n+PONG\r\n"


def test_silent_connections_and_ordinary_users_are_rejected_in_time(full: Any) -> None:
    wires = [connected(full)[1], send(full, b"AUTH app a\r\n")[1], send(full, b"AUTH admin b\r\n")[1]]
    full.clock.advance(RESERVED_SILENCE_SECONDS)
    assert [wire.value() for wire in wires] == [FULL, b"+OK\r\n" + FULL, b"+OK\r\n"]


def test_leak_with_all_permissions_displaces_no_administrator_and_locks_out_none(full: Any) -> None:
    _, first = send(full, b"CLIENT LIST\r\n")
    for _ in range(3 * RESERVED_CLIENTS_COUNT):
        send(full, b"HELLO 3\r\nCLIENT SETNAME leak\r\nINFO server\r\n")
    assert len(full.reserve) == RESERVED_CLIENTS_COUNT
    assert not first.disconnecting
    assert b"name=leak" in send(full, b"CLIENT LIST\r\n")[1].value()


def test_reserved_connection_becomes_ordinary_when_there_is_room(full: Any) -> None:
    _, wire = send(full, b"CLIENT KILL ID 1\r\nSET k v\r\n")
    assert wire.value() == b":1\r\n+OK\r\n"
    assert send(full, b"GET k\r\n")[1].value() == FULL
