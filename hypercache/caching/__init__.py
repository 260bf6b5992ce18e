"""Caching with fill leases and tags for applications that use redis-py (docs/guide/caching.md).

This folder is also distributed by itself, as the package ``hypercache_caching``. It therefore uses only relative imports, and
nothing that is specific to Linux. Its names are imported on first use, so that `limits` can be read without redis-py.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ._credentials import TokenProvider
    from .batches import AsyncCachedBatchFunction, CachedBatchFunction
    from .decorator import cached, cached_batch, invalidate_tags
    from .forking import clear_process_state
    from .functions import AsyncCachedFunction, CachedFunction
    from .statistics import Statistics, add_listener, remove_listener

__all__ = [
    "AsyncCachedBatchFunction",
    "AsyncCachedFunction",
    "CachedBatchFunction",
    "CachedFunction",
    "Statistics",
    "TokenProvider",
    "add_listener",
    "cached",
    "cached_batch",
    "clear_process_state",
    "invalidate_tags",
    "remove_listener",
]
_MODULES = {
    **dict.fromkeys(("Statistics", "add_listener", "remove_listener"), ".statistics"),
    "TokenProvider": "._credentials",
    "clear_process_state": ".forking",
}


def __getattr__(name: str) -> Any:
    if name in __all__:
        return getattr(import_module(_MODULES.get(name, ".decorator"), __name__), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
