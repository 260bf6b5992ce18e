"""HyperCache: a distributed cache that speaks RESP to clients and its own binary protocol between nodes.

The public API is `Client`, the embedded `Node`, and `listen`, `connect` and `Message` for custom services. `cached`,
`cached_batch` and `invalidate_tags` need redis-py, so ``import *`` and `dir` omit them. Each is imported on first use.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from hypercache.former_names import install
from hypercache.version import __version__

if TYPE_CHECKING:
    from hypercache.caching import cached as cached
    from hypercache.caching import cached_batch as cached_batch
    from hypercache.caching import invalidate_tags as invalidate_tags
    from hypercache.client import Client
    from hypercache.roles.custom_links import connect, listen
    from hypercache.roles.embedded import Node
    from hypercache.wire import Message

__all__ = ["Client", "Message", "Node", "__version__", "connect", "listen"]

_MODULES = {
    "Client": "hypercache.client",
    "Message": "hypercache.wire",
    "Node": "hypercache.roles.embedded",
    "cached": "hypercache.caching",
    "cached_batch": "hypercache.caching",
    "connect": "hypercache.roles.custom_links",
    "invalidate_tags": "hypercache.caching",
    "listen": "hypercache.roles.custom_links",
}

install()


def __getattr__(name: str) -> Any:
    module = _MODULES.get(name)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(module), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
