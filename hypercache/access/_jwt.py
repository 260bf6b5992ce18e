"""The authenticator ``jwt``, which accepts a signed JSON Web Token as the password. It follows RFC 8725."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

import jwt
from zope.interface import implementer

from hypercache.access._limits import KEYS_TRIED_MAX_COUNT, NOT_BEFORE_SKEW_SECONDS
from hypercache.access._login import Credentials, Login
from hypercache.errors import AuthenticationError, ConfigurationError
from hypercache.interfaces import IClientAuthenticator
from hypercache.resp.acl.account import DEFAULT

if TYPE_CHECKING:
    from hypercache.access._jwt_keys import Keys
    from hypercache.config.sections import JWTSettings


def mapped_users(settings: JWTSettings) -> list[tuple[str, str]]:
    """Return the claim value and the user of each entry of ``jwt.users``. Raises ConfigurationError for a malformed one."""
    pairs = []
    for each in settings.users:
        value, _, user = (part.strip() for part in each.rpartition("="))
        if not (value and user):
            raise ConfigurationError(f'jwt.users: {each!r} is not of the form "claim value=user"')
        pairs.append((value, user))
    return pairs


@implementer(IClientAuthenticator)
class TokenAuthenticator:
    """Verifies tokens with the keys of one issuer."""

    def __init__(self, settings: JWTSettings, keys: Keys) -> None:
        self._settings = settings
        self._users = mapped_users(settings)
        self._keys = keys

    async def authenticate(self, credentials: Credentials) -> Login | None:
        """Return the login of a valid token, or None for a password that is no token. Raises AuthenticationError."""
        token = credentials.password.strip().removeprefix(b"Bearer ")
        # The header is a JSON object in base64.
        if not (token.startswith((b"ey", b"ew")) and token.count(b".") == 2):
            return None
        try:
            header = jwt.get_unverified_header(token)
        except jwt.PyJWTError:
            return None
        kind = str(header.get("typ")).lower().removeprefix("application/")
        if kind.endswith("+jwt") and kind != "at+jwt":
            raise AuthenticationError(f"a token of the type {kind} is not for logins")
        claims = self._claims(token, header)
        if claims is None:
            await self._keys.reread()
            claims = self._claims(token, header)
        if not self._keys.current:
            raise AuthenticationError(f"there are no keys yet: {self._keys.failure}")
        if claims is None:
            raise AuthenticationError(f"no key verifies the signature (alg {header.get('alg')}, kid {header.get('kid')})")
        return Login(self._user(claims, credentials.user), int(claims["exp"]), claims.get("sub") or "")

    def close(self) -> None:
        """Stop reading the keys."""
        self._keys.close()

    def _claims(self, token: bytes, header: dict[str, Any]) -> dict[str, Any] | None:
        """Return the checked claims, or None if no key verifies the signature."""
        key_id, algorithm = header.get("kid"), header.get("alg")
        keys = [key for key in self._keys.current if key.algorithm_name == algorithm and key_id in (None, key.key_id or key_id)]
        for key in keys[:KEYS_TRIED_MAX_COUNT]:
            try:
                with suppress(jwt.InvalidSignatureError):
                    # The leeway does not extend `exp`, because a login that has expired is refused.
                    return jwt.decode(
                        token,
                        key,
                        [key.algorithm_name],
                        {"require": ["exp"], "verify_iat": False, "verify_jti": False},
                        audience=self._settings.audience,
                        issuer=self._settings.issuer.strip(),
                        leeway=NOT_BEFORE_SKEW_SECONDS,
                    )
            except (jwt.InvalidIssuerError, jwt.InvalidAudienceError) as error:
                signed = jwt.decode(token, options={"verify_signature": False})
                raise AuthenticationError(f"{error}: the token has iss {signed.get('iss')!r}, aud {signed.get('aud')!r}") from None
            except jwt.PyJWTError as error:
                raise AuthenticationError(str(error)) from None
        return None

    def _user(self, claims: dict[str, Any], requested: str) -> str:
        name = self._settings.user_claim.strip()
        claim = _claim_at(claims, name)
        values = [each for each in (claim if isinstance(claim, list) else [claim]) if isinstance(each, str)]
        if not values:
            raise AuthenticationError(f"the token has no text in the claim {name!r}")
        if self._users:
            users = [user for value, user in self._users if value in values]
            if not users:
                raise AuthenticationError(f"jwt.users has no entry for {name} {claim!r}")
            return requested if requested in users and requested != DEFAULT else users[0]
        if isinstance(claim, list):
            raise AuthenticationError(f"the claim {name!r} is a list, which requires jwt.users")
        if claim == DEFAULT:
            raise AuthenticationError("a token logs in as default only if jwt.users maps it to that user")
        return values[0]


def _claim_at(claims: Any, name: str) -> Any:
    """Return a claim. Dots in ``name`` separate the levels of nested objects, unless a member's name has them."""
    if not isinstance(claims, dict):
        return None
    if name in claims:
        return claims[name]
    outer = next((each for each in claims if name.startswith(f"{each}.")), None)
    return None if outer is None else _claim_at(claims[outer], name[len(outer) + 1 :])
