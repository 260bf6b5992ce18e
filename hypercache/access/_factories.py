"""The factory of the bundled authenticator, and the lookup of those that ``resp.authenticators`` names."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from zope.interface import implementer

from hypercache.config.choices import choose
from hypercache.errors import ConfigurationError
from hypercache.interfaces import IClientAuthenticatorFactory

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.access._jwt import TokenAuthenticator
    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor


@implementer(IClientAuthenticatorFactory)
class TokenAuthenticatorFactory:
    """Creates the authenticator ``jwt``. PyJWT is imported only if it is enabled."""

    name = "jwt"

    def authenticator(self, settings: Settings, reactor: IReactor) -> TokenAuthenticator:
        """Return the authenticator of one process. Raises ConfigurationError as `check` does."""
        self.check(settings)
        from hypercache.access._jwt import TokenAuthenticator
        from hypercache.access._jwt_keys import Keys, KeySource

        return TokenAuthenticator(settings.jwt, Keys(KeySource(settings.jwt), reactor))

    def check(self, settings: Settings) -> None:
        """Raise ConfigurationError if the library is missing, or a setting or a file is unusable. A URL is not fetched."""
        try:
            from hypercache.access._jwt import mapped_users
            from hypercache.access._jwt_keys import KeySource
        except ImportError:
            raise ConfigurationError("resp.authenticators: jwt needs a library; run: pip install PyJWT") from None
        own = settings.jwt
        given = {"keys": own.keys, "issuer": own.issuer, "audience": "".join(own.audience), "user_claim": own.user_claim}
        if missing := [f"jwt.{name}" for name, value in given.items() if not value.strip()]:
            raise ConfigurationError(f"resp.authenticators: jwt needs {', '.join(missing)}")
        mapped_users(own)
        source = KeySource(own)
        if source.is_url:
            source.check()
        else:
            source.read()


def factories_named(settings: Settings, installed: Mapping[str, Any]) -> list[Any]:
    """Return the factories of ``resp.authenticators`` in order. Raises ConfigurationError for an unknown name."""
    known = {**installed, TokenAuthenticatorFactory.name: TokenAuthenticatorFactory()}
    chosen = (choose("resp.authenticators", name, known) for name in settings.resp.authenticators)
    return list({each.name: each for each in chosen}.values())


def check_authenticators(settings: Settings, installed: Mapping[str, Any]) -> None:
    """Raise ConfigurationError for bad settings. A plug-in validates its settings only when it is created."""
    for factory in factories_named(settings, installed):
        if isinstance(factory, TokenAuthenticatorFactory):
            factory.check(settings)


def authenticator_warnings(settings: Settings) -> list[str]:
    """Return a warning if ``[jwt]`` has settings that have no effect."""
    is_enabled = TokenAuthenticatorFactory.name in (name.casefold() for name in settings.resp.authenticators)
    is_unused = not is_enabled and (settings.jwt.keys or settings.jwt.issuer)
    return ['no token is accepted despite the settings in [jwt]; add "jwt" to resp.authenticators'] if is_unused else []
