"""HyperCache: a distributed cache that speaks RESP to clients and its own binary protocol between nodes.

The public API is `Client`, the embedded `Node`, and for message services `Message`, `Plugin`, `handles`, `MessageStream`,
`listen`, `Listening`, `connect`, `ReconnectingLink`, `LinkFactory` and `LinkService`. `cached`, `cached_batch` and
`invalidate_tags` need redis-py, so ``import *`` and `dir` omit them. Each is imported on first use.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from hypercache.version import __version__

if TYPE_CHECKING:
    from hypercache.caching import cached as cached
    from hypercache.caching import cached_batch as cached_batch
    from hypercache.caching import invalidate_tags as invalidate_tags
    from hypercache.client import Client
    from hypercache.framework.application import LinkFactory, LinkService, Listening
    from hypercache.framework.plugin import Plugin, handles
    from hypercache.framework.programs import connect, listen
    from hypercache.framework.reconnecting_link import ReconnectingLink
    from hypercache.net.streams.message_stream import MessageStream
    from hypercache.roles.embedded import Node
    from hypercache.wire import Message

__all__ = [
    "Client",
    "LinkFactory",
    "LinkService",
    "Listening",
    "Message",
    "MessageStream",
    "Node",
    "Plugin",
    "ReconnectingLink",
    "__version__",
    "connect",
    "handles",
    "listen",
]

_MODULES = {
    "Client": "hypercache.client",
    "LinkFactory": "hypercache.framework.application",
    "LinkService": "hypercache.framework.application",
    "Listening": "hypercache.framework.application",
    "Message": "hypercache.wire",
    "MessageStream": "hypercache.net.streams.message_stream",
    "Node": "hypercache.roles.embedded",
    "Plugin": "hypercache.framework.plugin",
    "ReconnectingLink": "hypercache.framework.reconnecting_link",
    "cached": "hypercache.caching",
    "cached_batch": "hypercache.caching",
    "connect": "hypercache.framework.programs",
    "handles": "hypercache.framework.plugin",
    "invalidate_tags": "hypercache.caching",
    "listen": "hypercache.framework.programs",
}


def __getattr__(name: str) -> Any:
    module = _MODULES.get(name)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(module), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
