"""Finds the ACL user for the claims of a verified token."""

import re
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import AuthenticationError, ConfigurationError
from hypercache.resp.acl.account import DEFAULT

if TYPE_CHECKING:
    from hypercache.config.sections import JWTSettings

_SCOPES: Final = ("scope", "scp")
"""These claims are lists in one text, separated by spaces (RFC 8693). Any other text is one value, even with spaces."""

_EMAIL: Final = re.compile(r"(?:.*[./:_])?emails?")


class UserMapping:
    """The settings ``user_claim`` and ``users`` of one section. Raises ConfigurationError if there is no entry, or a bad one."""

    def __init__(self, section: str, settings: JWTSettings) -> None:
        self.claim = settings.user_claim.strip()
        self.entries: list[tuple[str, str]] = []  # each a claim value and a user
        self._setting = f"{section}.users"
        if not settings.users:
            raise ConfigurationError(f'{self._setting} is required: list who may log in, as in ["claim value=user"]')
        for each in settings.users:
            value, _, user = (part.strip() for part in each.rpartition("="))
            if not (value and user):
                raise ConfigurationError(f'{self._setting}: {each!r} is not of the form "claim value=user"')
            self.entries.append((value, user))

    def user(self, claims: dict[str, Any], requested: str) -> str:
        """Return the user. ``requested`` is the one that the client has named. Raises AuthenticationError."""
        name = self.claim
        claim = _claim_at(claims, name)
        values = [each for each in (claim if isinstance(claim, list) else [claim]) if isinstance(each, str)]
        if not values:
            raise AuthenticationError(f"the token has no text in the claim {name!r}")
        if name in _SCOPES and isinstance(claim, str) and " " in claim:
            claim = claim.split(" ")
            values += claim
        if _EMAIL.fullmatch(name) and _is_unverified(claims, name):
            raise AuthenticationError(f"the provider has not verified the address in the claim {name!r} (email_verified)")
        users = [user for value, user in self.entries if value in values]
        if not users:
            raise AuthenticationError(f"{self._setting} has no entry for {name} {claim!r}")
        return requested if requested in users and requested != DEFAULT else users[0]


def _is_unverified(claims: dict[str, Any], name: str) -> bool:
    """Return whether a token says that its email address is not verified. Some providers write the flag as a text."""
    flags = claims.get("email_verified"), _claim_at(claims, f"{name}_verified")
    return any(each is not None and str(each).lower() != "true" for each in flags)


def _claim_at(claims: Any, name: str) -> Any:
    """Return a claim. Dots in ``name`` separate the levels of nested objects, unless a member's name has them."""
    if not isinstance(claims, dict):
        return None
    if name in claims:
        return claims[name]
    outer = next((each for each in claims if name.startswith(f"{each}.")), None)
    return None if outer is None else _claim_at(claims[outer], name[len(outer) + 1 :])
