"""HyperCache: a distributed cache that speaks RESP to clients and its own binary protocol between nodes.

What programs import: a `Client`, a `Node` in their own process, and `listen`, `connect` and `Message` for services of their own.
Each is loaded when it is first asked for.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from hypercache.former_names import install
from hypercache.version import __version__

if TYPE_CHECKING:
    from hypercache.client import Client
    from hypercache.roles.custom_links import connect, listen
    from hypercache.roles.embedded import Node
    from hypercache.wire import Message

__all__ = ["Client", "Message", "Node", "__version__", "connect", "listen"]

_PLACES = {
    "Client": "hypercache.client",
    "Message": "hypercache.wire",
    "Node": "hypercache.roles.embedded",
    "connect": "hypercache.roles.custom_links",
    "listen": "hypercache.roles.custom_links",
}

install()


def __getattr__(name: str) -> Any:
    place = _PLACES.get(name)
    if place is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(place), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *_PLACES})
