"""Factories of the built-in auth providers, and provider lookup by configured name."""

from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from zope.interface import implementer

from hypercache.config.choices import choose
from hypercache.errors import ConfigurationError
from hypercache.interfaces import IAuthProviderFactory
from hypercache.net.auth.hmac import SharedKeyProvider
from hypercache.net.auth.keyfile import KeyFile, read_keys
from hypercache.net.auth.mtls import MutualTLSProvider
from hypercache.net.auth.none import NoAuthProvider

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.config import Settings


class ProviderFactory(Protocol):
    """`IAuthProviderFactory` for the type checker."""

    @property
    def name(self) -> str:
        """The name in the configuration."""

    def provider(self, settings: Settings, node_id: int, wall: Callable[[], float]) -> Any:
        """Return the `IAuthProvider` of one node."""


@implementer(IAuthProviderFactory)
class NoAuthFactory:
    """Creates the provider ``none``."""

    name = "none"

    def provider(self, settings: Settings, node_id: int, wall: Callable[[], float]) -> NoAuthProvider:
        """Return the provider of one node."""
        return NoAuthProvider(settings.cluster.id)


@implementer(IAuthProviderFactory)
class SharedKeyFactory:
    """Creates the provider ``hmac``."""

    name = "hmac"

    def provider(self, settings: Settings, node_id: int, wall: Callable[[], float]) -> SharedKeyProvider:
        """Return the provider of one node. Raises ConfigurationError for a bad key file, or if plain TCP would go unsigned."""
        security = settings.security
        keys = KeyFile(self._key_file(settings), wall)
        return SharedKeyProvider(
            keys.current, node_id, wall, skew=security.clock_skew, signing=security.signing, cluster_id=settings.cluster.id
        )

    def check(self, settings: Settings) -> None:
        """Validate the settings and the key file. Raises ConfigurationError, with a message that says how to fix them."""
        path = self._key_file(settings)
        try:
            read_keys(path)
        except ConfigurationError as error:
            raise ConfigurationError(f"security.key_file: {error}") from None

    def _key_file(self, settings: Settings) -> Path:
        if not settings.security.key_file:
            raise ConfigurationError("security.auth = 'hmac' needs security.key_file; make one with: hypercache keygen FILE")
        if not settings.security.signing and not settings.cluster_tls.certificate:
            raise ConfigurationError("security.signing = false requires TLS: set cluster_tls.certificate, or leave signing on")
        return Path(settings.security.key_file)


@implementer(IAuthProviderFactory)
class MutualTLSFactory:
    """Creates the provider ``mtls``."""

    name = "mtls"

    def provider(self, settings: Settings, node_id: int, wall: Callable[[], float]) -> MutualTLSProvider:
        """Return the provider of one node. Raises ConfigurationError as `check` does."""
        self.check(settings)
        return MutualTLSProvider(settings.cluster.id)

    def check(self, settings: Settings) -> None:
        """Raise ConfigurationError unless the TLS settings request peer certificates and name a CA to verify them."""
        tls = settings.cluster_tls
        if not (tls.certificate and tls.key and tls.ca):
            raise ConfigurationError(
                "security.auth = 'mtls' needs cluster_tls.certificate, key and ca; make them with: hypercache certs"
            )
        if tls.clients == "none":
            raise ConfigurationError("security.auth = 'mtls' needs the peers' certificates; set cluster_tls.clients = \"require\"")


def built_in_factories() -> tuple[ProviderFactory, ...]:
    """Return the factories of the built-in providers."""
    return (NoAuthFactory(), SharedKeyFactory(), MutualTLSFactory())


def provider_named(settings: Settings, node_id: int, wall: Callable[[], float], factories: Iterable[ProviderFactory] = ()) -> Any:
    """Return the provider that ``security.auth`` names. Raises ConfigurationError if it is unknown or lacks a setting."""
    return _factory_named(settings, factories).provider(settings, node_id, wall)


def check_provider(settings: Settings, factories: Iterable[ProviderFactory] = ()) -> None:
    """Raise ConfigurationError if `provider_named` would. A plug-in's provider validates its settings only when created."""
    factory = _factory_named(settings, factories)
    if isinstance(factory, SharedKeyFactory | MutualTLSFactory):
        factory.check(settings)


def _factory_named(settings: Settings, factories: Iterable[ProviderFactory]) -> ProviderFactory:
    return choose("security.auth", settings.security.auth, {each.name: each for each in (*factories, *built_in_factories())})
