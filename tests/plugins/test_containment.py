"""An exception in a plug-in fails only the command or link that called it, and the log names the plug-in."""

import random
import sys
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from msgspec.structs import replace
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock

from hypercache.errors import AuthenticationError
from hypercache.net.layers.stack import FrameLayer, Stack
from hypercache.plugin_loader import Plugins
from hypercache.plugin_loader.commands import checked_command
from hypercache.plugin_loader.containment import contained
from hypercache.resp import built_in_commands
from hypercache.resp.replies import OK
from hypercache.resp.table import Blocks, command
from hypercache.store import Store
from tests.resp.exchange import EngineClient, request
from tests.routing.routes import RouterNet

if TYPE_CHECKING:
    from collections.abc import Callable

DBSIZE_SHARES: Any = built_in_commands().named(b"dbsize").shares  # type: ignore[union-attr]


def bug(*_: object) -> Any:
    raise ValueError("a bug")


def plugin(**members: Any) -> Any:
    return SimpleNamespace(name="faulty", **members)


def logged(log_lines: list[str], method: str) -> bool:
    return any(f"{method} of the plug-in faulty failed" in line for line in log_lines)


@pytest.mark.parametrize("score", [bug, lambda _: None])
def test_eviction_falls_back_to_lru(score: Callable[[Any], Any], log_lines: list[str]) -> None:
    policy = plugin(evicts=True, volatile_only=False, counts_uses=False, score=score)
    store = Store("", origin=1, rng=random.Random(1), policy=contained(Plugins(policies={"p": policy}), Clock()).policies["p"])
    for now_ms, key in ((1000, b"old"), (9000, b"new")):
        store.advance(now_ms)
        store.put(key, b"v")
    assert store.evict_one()
    assert list(store.keys()) == [b"new"]
    assert logged(log_lines, "score")


@pytest.mark.parametrize("method", ["send", "receive"])
def test_layer_closes_its_link_and_passes_no_later_frames(method: str, log_lines: list[str]) -> None:
    layer, clock = FrameLayer(), Clock()
    passed: list[Any] = []
    errors: list[Exception] = []
    (factory,) = contained(Plugins(layers=(plugin(layer=lambda _: layer),)), clock).layers
    stack = Stack([factory.layer(SimpleNamespace(clock=clock, fail=errors.append))], write=passed.extend, handle=passed.extend)
    stack.send([(1, b"")])
    vars(layer).update({method: bug, "close": bug})
    getattr(stack, method)([(2, b"")])
    delattr(layer, method)
    getattr(stack, method)([(3, b"")])
    clock.advance(0)
    stack.close()
    assert passed == [(1, b"")]
    assert list(map(str, errors)) == [f"{method} of the plug-in faulty failed"]
    assert logged(log_lines, "close")


@pytest.mark.parametrize("on_event", [bug, lambda _: maybeDeferred(bug)])
def test_failure_of_an_audit_observer_is_only_logged(on_event: Callable[[Any], Any], log_lines: list[str]) -> None:
    contained(Plugins(audit_observers={"own": plugin(on_event=on_event)}), Clock()).audit_observers["own"].on_event(None)
    assert logged(log_lines, "on_event")


def test_layer_factory_and_auth_provider_refuse_the_link() -> None:
    provider = plugin(key_id=bug, authenticate=lambda fails: bug() if fails else plugin(verify=bug))
    plugins = contained(Plugins(layers=(plugin(layer=bug),), auth_providers={"p": plugin(provider=lambda: provider)}), Clock())
    with pytest.raises(AuthenticationError, match="layer of the plug-in faulty failed"):
        plugins.layers[0].layer(None)
    created = plugins.auth_providers["p"].provider()
    with pytest.raises(AuthenticationError, match="authenticate of the plug-in faulty failed"):
        created.authenticate(True)
    assert (created.key_id(), created.authenticate(False).verify(b"")) == ("", False)


def test_loader_and_backend_do_not_prevent_a_shutdown(log_lines: list[str]) -> None:
    factory = plugin(loader=lambda: plugin(close=bug), backend=lambda: plugin(close=bug, read=bug))
    plugins = contained(Plugins(loaders={"p": factory}, backends={"p": factory}), Clock())
    plugins.loaders["p"].loader().close()
    backend = plugins.backends["p"].backend()
    results: list[Any] = []
    backend.close().addBoth(results.append)
    backend.read("default", []).addErrback(lambda failure: results.append(failure.type))
    assert results == [None, ValueError]
    assert logged(log_lines, "close")
    assert logged(log_lines, "read")


@pytest.mark.parametrize(
    "facts",
    [
        {"find_keys": bug},
        {"find_keys": lambda _: [7]},
        {"keys": (1, -1, 1), "joiner": lambda *_: OK, "is_indivisible": bug},
        {"keys": (1, -1, 1), "joiner": lambda *_: 7},
        {"keys": (1, 1, 1), "find_access": bug},
        {"keys": (1, 1, 1), "reaches": bug},
        {"keys": (1, 1, 1), "wants": bug, "find_access": bug},
        {"keys": (5, 5, 1)},
        {"keys": (1, -1, 1), "joiner": lambda *_: [7]},
        {"shares": lambda *_: None},
        {"shares": lambda *args: replace(DBSIZE_SHARES(*args), join=lambda _: 7)},
    ],
)
def test_command_with_a_faulty_declaration_fails_alone(facts: Any) -> None:
    faulty = command("plug.faulty", -1, "write", group="plug", **facts)(lambda session, args: OK if len(args) < 3 else args[5])
    net = RouterNet(2, commands=[checked_command(faulty)])
    client = net.nodes[1].client()
    if "joiner" in facts and "is_indivisible" not in facts:
        assert b"plug-in command 'plug.faulty'" in client.run("plug.faulty", net.key_of(1), net.key_of(2))
    else:
        assert b"plug-in command 'plug.faulty'" in client.run("plug.faulty", net.key_of(2), net.key_of(2))
    assert client.run("SET", net.key_of(2), "v") == OK


@pytest.mark.parametrize("value", ["text", 7, bytearray(b"v")])
def test_value_without_a_type_is_refused(value: object) -> None:
    put: Any = lambda session, args: session.store.put(args[1], value)  # noqa: E731
    client = EngineClient()
    client.server.table = client.server.table.extended([checked_command(command("plug.put", 2, "write", group="plug")(put))])
    client.connect()
    assert client.raw(request("plug.put", "k") + request("EXISTS", "k")).endswith(b"which is no registered type\r\n:0\r\n")


def test_joiner_that_exits_fails_only_its_command(log_lines: list[str]) -> None:
    faulty = command("plug.faulty", -2, "readonly", keys=(1, -1, 1), group="plug", joiner=lambda *_: sys.exit())(lambda *_: OK)
    net = RouterNet(2, commands=[checked_command(faulty)])
    assert net.nodes[1].client().run("plug.faulty", net.key_of(1), net.key_of(2)).startswith(b"-ERR internal error")


@pytest.mark.parametrize("name", ["find_access", "reaches", "databases"])
def test_command_does_not_run_if_its_declaration_returns_the_wrong_type(name: str) -> None:
    facts: Any = {name: lambda _: 7}
    faulty = command("plug.faulty", 2, "write", keys=(1, 1, 1), group="plug", **facts)(lambda *_: OK)
    client = EngineClient(table=built_in_commands().extended([checked_command(faulty)]))
    assert b"plug-in command 'plug.faulty'" in client.run("plug.faulty", "k")


def test_command_whose_timeout_function_fails_does_not_block() -> None:
    faulty = command("plug.pop", 2, "write", keys=(1, 1, 1), group="plug", blocks=Blocks(kind="list", seconds=bug))(bug)
    blocks: Any = checked_command(faulty).blocks
    assert blocks.seconds([b"plug.pop", b"k"]) is None
