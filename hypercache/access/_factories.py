"""The factory of the bundled authenticator, and the lookup of those that ``resp.authenticators`` names."""

import re
from typing import TYPE_CHECKING, Any, Final

from zope.interface import implementer

from hypercache.config.choices import choose
from hypercache.errors import ConfigurationError
from hypercache.interfaces import IClientAuthenticatorFactory

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.access._jwt import TokenAuthenticator
    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor

PYJWT_MIN_VERSION: Final = (2, 16)


@implementer(IClientAuthenticatorFactory)
class TokenAuthenticatorFactory:
    """Creates the authenticator ``jwt``. PyJWT is imported only if it is enabled."""

    name = "jwt"

    def authenticator(self, settings: Settings, reactor: IReactor) -> TokenAuthenticator:
        """Return the authenticator of one process. Raises ConfigurationError as `check` does."""
        _require_library()
        from hypercache.access._jwt import TokenAuthenticator

        return TokenAuthenticator(settings.jwt, settings.node.data_dir, reactor)

    def check(self, settings: Settings) -> None:
        """Raise ConfigurationError if the library is missing, or a setting or a file is unusable. A URL is not fetched."""
        _require_library()
        from hypercache.access._jwt import checked_issuers

        checked_issuers(settings.jwt)


def _require_library() -> None:
    """Check the version too, because pip enforces it only with the extra ``jwt``, and older ones accept invalid tokens."""
    try:
        import jwt
    except ImportError:
        raise ConfigurationError("resp.authenticators: jwt needs a library; run: pip install PyJWT") from None
    version = getattr(jwt, "__version__", "another library named jwt")
    if tuple(map(int, re.findall(r"\d+", version)[:2])) < PYJWT_MIN_VERSION:
        required = ".".join(map(str, PYJWT_MIN_VERSION))
        raise ConfigurationError(
            f"resp.authenticators: jwt needs PyJWT {required} or later, but found {version}; run: pip install --upgrade PyJWT"
        )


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
    is_unused = not is_enabled and (settings.jwt.keys or settings.jwt.issuer or settings.jwt.sections)
    return ['no token is accepted despite the settings in [jwt]; add "jwt" to resp.authenticators'] if is_unused else []
