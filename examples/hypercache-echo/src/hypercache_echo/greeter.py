"""A loader: what comes of a key that is read and is not in the cache."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.task import deferLater
from twisted.plugin import IPlugin
from zope.interface import implementer

from hypercache.interfaces import ILoader, ILoaderFactory
from hypercache.storage_tier.loading.read_through import Loaded

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hypercache.config import Settings

_PREFIX: Final = b"greeting:"
_LATENCY_SECONDS: Final = 0.05
_TTL_SECONDS: Final = 60.0


@implementer(ILoader)
class GreetingLoader:
    """Stands for a database: it takes a while, and has the keys that begin with ``greeting:``.

    Args:
        clock: the reactor.
    """

    def __init__(self, clock: Any) -> None:
        self._clock = clock

    def load(self, store: str, key: bytes) -> Deferred[Loaded | None]:
        """Fire with the greeting and for how long it is fresh, or with None where there is none."""
        found = Loaded(b"Hello, " + key.removeprefix(_PREFIX), _TTL_SECONDS) if key.startswith(_PREFIX) else None
        return deferLater(self._clock, _LATENCY_SECONDS, lambda: found)

    def close(self) -> None:
        """There is no connection to let go of."""


@implementer(IPlugin, ILoaderFactory)
class Greeter:
    """Makes the loader where the settings say ``loading.loader = "greeter"``."""

    name = "greeter"

    def loader(self, settings: Settings, reactor: Any) -> GreetingLoader:
        """Return the loader of one node."""
        return GreetingLoader(reactor)
