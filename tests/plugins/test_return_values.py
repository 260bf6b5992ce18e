"""Valid and invalid return values of plug-in commands and handlers."""

import socket
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred, gatherResults, succeed

from hypercache.net.peers.function_handler import FunctionHandler
from hypercache.plugin_loader.commands import checked_command
from hypercache.resp import built_in_commands
from hypercache.resp.replies import OK, Pieces
from hypercache.resp.table import command, container
from tests.resp.exchange import EngineClient, SocketClient

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.conftest import NodeProcess


async def coroutine(session: Any, args: list[bytes]) -> bytes:
    return OK


def client_with(function: Callable[..., Any]) -> EngineClient:
    plain = command("plug.run", 2, "readonly", keys=(1, 1, 1), group="plug")(function)
    nested = container("plug.sub", "", [command("plug.sub|run", 2, group="plug")(function)], group="plug")
    return EngineClient(table=built_in_commands().extended(map(checked_command, (plain, nested))))


@pytest.mark.parametrize(
    ("function", "described"),
    [
        (lambda *_: None, b"None"),
        (lambda *_: 42, b"a value of type int"),
        (lambda *_: "+OK\r\n", b"a value of type str"),
        (lambda *_: [b"a", b"b"], b"a value of type list"),
        (lambda *_: [OK, OK], b"a value of type list"),
        (lambda *_: b"raw value", b"bytes that are not RESP"),
        (lambda *_: b"", b"bytes that are not RESP"),
        (lambda *_: succeed(OK), b"a Deferred (to wait, write a generator that yields Deferreds)"),
        (coroutine, b"a coroutine (to wait, write a generator that yields Deferreds)"),
    ],
)
def test_an_invalid_reply_becomes_an_error_that_names_the_command(function: Any, described: bytes, log_lines: list[str]) -> None:
    client = client_with(function)
    error = b"-ERR plug-in command 'plug.run' returned %b instead of an encoded reply\r\n" % described
    assert client.raw(b"plug.run k\r\nPING\r\n") == error + b"+PONG\r\n"
    assert client.raw(b"MULTI\r\nplug.run k\r\nEXEC\r\n").endswith(b"*1\r\n" + error)
    assert client.run("EVAL", "return redis.pcall('plug.run', KEYS[1])", 1, "k") == error
    assert client.run("plug.sub", "run") == error.replace(b"plug.run", b"plug.sub|run")
    assert len([line for line in log_lines if "'plug.run'" in line]) == 1


def test_valid_replies_pass() -> None:
    def later(session: Any, args: list[bytes]) -> None:
        session.later = lambda done: done(OK)

    for function in (lambda *_: OK, lambda *_: bytearray(OK), lambda *_: Pieces([b"+O", b"K\r\n"]), later):
        assert client_with(function).run("plug.run", "k") == OK
    for function in (lambda *_: [b"+O", b"K\r\n"], lambda *_: [OK]):
        assert client_with(function).run("plug.run", "k") == OK


@pytest.mark.parametrize("handle", [coroutine, lambda *_: gatherResults([succeed(OK)]).addCallback(lambda found: found[0])])
def test_a_handler_may_return_a_coroutine_or_any_deferred(handle: Any) -> None:
    anything: Any = None
    response = FunctionHandler(0x90, handle).handle(anything, anything)
    assert type(response) is Deferred
    assert response.result == OK


PLUGIN = """
class Ping(Message, frozen=True):
    TYPE, ANSWER, PARTS = 0x90, 0x91, ()


class Pong(Message, frozen=True):
    TYPE, PARTS = 0x91, ()


@implementer(IMessageHandler)
class Handler:
    message_type, requires_auth = Ping.TYPE, False

    async def handle(self, context, message):
        return Pong()


@implementer(IPlugin, IMessageHandlerFactory)
class Factory:
    name, messages = "ping", (Ping, Pong)

    def handlers(self, services):
        return [Handler()]


factory = Factory()
nothing = command("plug.nothing", 1, group="plug")(lambda session, args: None)
"""


@pytest.mark.process
@pytest.mark.trial
def test_a_real_node_awaits_async_handlers_and_checks_commands(
    plugin_module: Callable[..., Path], start_node: Callable[..., NodeProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(plugin_module("ping", PLUGIN).parents[2]))
    node = start_node()
    client = SocketClient(node.resp_port)
    assert client.run("plug.nothing").startswith(b"-ERR plug-in command 'plug.nothing' returned None")
    client.close()
    with socket.create_connection(("127.0.0.1", node.cluster_port), 30) as peer:
        peer.sendall(b"HCRA\x01\x90" + bytes(8))
        assert peer.recv(64) == b"HCRA\x01\x91" + bytes(8)
