"""HyperCache: a distributed cache that speaks RESP to clients and its own binary protocol between nodes.

It exports the client, the embedded node, and what message services need. `cached`, `cached_batch` and `invalidate_tags` need
redis-py, so ``import *`` and `dir` omit them. Each name is imported on first use.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from hypercache.version import __version__

if TYPE_CHECKING:
    from hypercache.caching import cached as cached
    from hypercache.caching import cached_batch as cached_batch
    from hypercache.caching import invalidate_tags as invalidate_tags
    from hypercache.client import Client
    from hypercache.client.transactions import Transaction
    from hypercache.config import Spec
    from hypercache.errors import HandlerError
    from hypercache.framework.application import LinkFactory, LinkService, Listening
    from hypercache.framework.key_handlers import KeyContext
    from hypercache.framework.plugin import Plugin, handles
    from hypercache.framework.programs import connect, listen
    from hypercache.framework.reconnecting_link import ReconnectingLink
    from hypercache.net.peers.context import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.services import Services
    from hypercache.net.streams.message_stream import MessageStream
    from hypercache.roles.embedded import Node
    from hypercache.wire import Message
    from hypercache.wire.requests import KeyRequest, Request, StreamRequest

__all__ = [
    "Client",
    "HandlerError",
    "KeyContext",
    "KeyRequest",
    "LinkFactory",
    "LinkService",
    "Listening",
    "Message",
    "MessageStream",
    "Node",
    "PeerContext",
    "PeerLink",
    "Plugin",
    "ReconnectingLink",
    "Request",
    "Services",
    "Spec",
    "StreamRequest",
    "Transaction",
    "__version__",
    "connect",
    "handles",
    "listen",
]

_MODULES = {
    "Client": "hypercache.client",
    "HandlerError": "hypercache.errors",
    "KeyContext": "hypercache.framework.key_handlers",
    "KeyRequest": "hypercache.wire.requests",
    "LinkFactory": "hypercache.framework.application",
    "LinkService": "hypercache.framework.application",
    "Listening": "hypercache.framework.application",
    "Message": "hypercache.wire",
    "MessageStream": "hypercache.net.streams.message_stream",
    "Node": "hypercache.roles.embedded",
    "PeerContext": "hypercache.net.peers.context",
    "PeerLink": "hypercache.net.peers.protocol",
    "Plugin": "hypercache.framework.plugin",
    "ReconnectingLink": "hypercache.framework.reconnecting_link",
    "Request": "hypercache.wire.requests",
    "Services": "hypercache.net.services",
    "Spec": "hypercache.config",
    "Transaction": "hypercache.client.transactions",
    "StreamRequest": "hypercache.wire.requests",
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
