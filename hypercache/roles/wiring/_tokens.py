"""Connects the authenticator ``jwt`` to the settings reload and the admin port."""

import time
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from hypercache.access._jwt import TokenAuthenticator
    from hypercache.config.sections import JWTSettings


class TokenLogins:
    """A `hypercache.resp.contracts.TokenIssuers`."""

    def __init__(self, authenticator: TokenAuthenticator) -> None:
        self._authenticator = authenticator
        # An issuer that a reload adds does not count, because all members would stop being ready at the same time.
        self._needed = [each.keys for each in authenticator.issuers.values()]

    def configure(self, settings: JWTSettings) -> None:
        """Apply reloaded settings. Raises ConfigurationError."""
        self._authenticator.configure(settings)

    def not_ready_reason(self) -> str:
        """Return which issuer has had no keys since the start; empty if there is none."""
        for issuer in self._authenticator.issuers.values():
            if issuer.keys.read_at is None and issuer.keys in self._needed:
                return f"it has no keys for tokens from {issuer.section}.keys yet"
        return ""

    def stats(self) -> dict[str, dict[str, Any]]:
        """Return the state of each issuer, by its section."""
        return {
            each.section: {
                "keys": len(each.keys.current),
                "age_seconds": max(0, int(time.time() - (each.keys.read_at or each.keys.created_at))),
                "has_read": each.keys.read_at is not None,
                "failure": each.keys.failure,
            }
            for each in self._authenticator.issuers.values()
        }
