"""Lookup of the configured storage backend."""

from typing import TYPE_CHECKING, Any

from hypercache.config.choices import choose
from hypercache.storage_tier.backends.lmdb_backend import LMDBBackendFactory
from hypercache.storage_tier.backends.postgres_backend import PostgresBackendFactory
from hypercache.storage_tier.backends.redis_backend import RedisBackendFactory

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor


def built_in_backends() -> tuple[Any, ...]:
    """Return the built-in backend factories."""
    return (LMDBBackendFactory(), RedisBackendFactory(), PostgresBackendFactory())


def backend_named(settings: Settings, plugins: Mapping[str, Any], reactor: IReactor) -> Any:
    """Return the unopened backend that ``storage.backend`` names.

    Raises ConfigurationError if the name is unknown or the backend's settings are incomplete.
    """
    factories = {**{factory.name: factory for factory in built_in_backends()}, **plugins}
    return choose("storage.backend", settings.storage.backend, factories).backend(settings, reactor)
