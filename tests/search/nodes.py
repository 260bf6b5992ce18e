"""Simulated nodes with the bundled plug-ins."""

from functools import cache
from typing import TYPE_CHECKING, Any

from hypercache.config import PluginSettings
from hypercache.plugin_loader import Plugins, load_plugins
from tests.harness.simulated import SimulatedCluster
from tests.search.model import comparable

if TYPE_CHECKING:
    from tests.harness.cluster import Client
    from tests.search.model import Model


@cache
def plugins() -> Plugins:
    return load_plugins(PluginSettings())


def simulated(size: int, *settings: str) -> SimulatedCluster:
    return SimulatedCluster(size, *settings, plugins=plugins())


def pairs(reply: list[Any]) -> dict[Any, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def keys(client: Client, query: str | bytes, *options: object, index: str = "idx") -> Any:
    """Return the keys that a query finds, separated by spaces; or the error."""
    reply = client.ask("FT.SEARCH", index, query, "NOCONTENT", *options)
    return b" ".join(reply[1:]).decode() if isinstance(reply, list) else reply


def apply(client: Client, commands: list[list[Any]]) -> None:
    for command in commands:
        reply = client.ask(*command)
        assert not isinstance(reply, Exception), (command, reply)


def fill(client: Client, model: Model) -> None:
    """Create the model's index when half of its documents exist."""
    for number, key in enumerate(model.keys):
        if number == len(model.keys) // 2:
            assert client.ask(*model.definition()) == b"OK"
        apply(client, model.write(key))


def check(client: Client, model: Model, searches: int = 8, changes: int = 0) -> None:
    """Compare the count and some random searches with the model, with random changes before each search."""
    assert pairs(client.ask("FT.INFO", "idx"))[b"num_docs"] == len(model.documents)
    assert keys(client, "*", "LIMIT", 0, 1000) == " ".join(sorted(model.documents))
    for _ in range(searches):
        for _ in range(changes):
            apply(client, model.change())
        command, expected = model.search()
        assert comparable(client.ask(*command)) == expected, command
