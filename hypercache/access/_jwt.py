"""The authenticator ``jwt``, which accepts a signed JSON Web Token as the password. It follows RFC 8725."""

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import jwt
from jwt.algorithms import OKPAlgorithm
from zope.interface import implementer

from hypercache.access._jwt_claims import UserMapping
from hypercache.access._jwt_keys import Keys
from hypercache.access._jwt_source import EDWARDS_CURVES, KeySource, is_for
from hypercache.access._limits import KEYS_TRIED_MAX_COUNT, NOT_BEFORE_SKEW_SECONDS
from hypercache.access._login import Credentials, Login, RefusedLoginError
from hypercache.access._saved_keys import SavedKeys
from hypercache.config._issuers import issuer_sections
from hypercache.errors import AuthenticationError, ConfigurationError
from hypercache.interfaces import IClientAuthenticator

if TYPE_CHECKING:
    from hypercache.config.sections import JWTSettings
    from hypercache.net.reactor.interfaces import IReactor

for _name in EDWARDS_CURVES:
    # A plug-in may have registered it.
    with suppress(ValueError):
        jwt.register_algorithm(_name, OKPAlgorithm())


class _SignedTokenError(AuthenticationError):
    """Refuses a token whose signature is valid."""

    def __init__(self, reason: str, claims: dict[str, Any]) -> None:
        super().__init__(reason)
        self.claims = claims


class Issuer:
    """Verifies the tokens of the issuer in one section of the settings. Raises ConfigurationError for a bad setting."""

    keys: Keys  # set by `TokenAuthenticator`, once all sections are valid

    def __init__(self, section: str, settings: JWTSettings) -> None:
        required = {
            "keys": settings.keys,
            "issuer": settings.issuer,
            "audience": "".join(settings.audience),
            "user_claim": settings.user_claim,
        }
        if missing := [f"{section}.{name}" for name, value in required.items() if not value.strip()]:
            raise ConfigurationError(f"resp.authenticators: jwt needs {', '.join(missing)}")
        self.section = section
        self.name = settings.issuer.strip()
        self.mapping = UserMapping(section, settings)
        self.source = KeySource(section, settings)
        self._audience = settings.audience
        self.source.check()

    async def login(self, token: bytes, header: dict[str, Any], requested: str) -> Login:
        """Return the login of a valid token. ``requested`` is the user that the client has named. Raises AuthenticationError."""
        try:
            return await self._login(token, header, requested)
        except _SignedTokenError as error:
            claims, user = error.claims, ""
            with suppress(AuthenticationError):
                user = self.mapping.user(claims, requested)
            raise RefusedLoginError(str(error), Login(user, subject=str(claims.get("sub") or ""))) from None

    async def _login(self, token: bytes, header: dict[str, Any], requested: str) -> Login:
        keys = self.keys
        # The provider may have withdrawn a saved key while this process was not running.
        claims = None if keys.is_starting else self._claims(token, header)
        if claims is None:
            await keys.reread()
            claims = self._claims(token, header)
        if keys.read_at is None:
            raise AuthenticationError(f"there are no keys yet: {keys.failure or 'the first reading has not ended'}")
        if not keys.current:
            raise AuthenticationError(f"the key set of {self.section}.keys is empty")
        if claims is None:
            raise AuthenticationError(f"no key verifies the signature (alg {header.get('alg')}, kid {header.get('kid')})")
        try:
            self._check_audience(claims)
            return Login(self.mapping.user(claims, requested), int(claims["exp"]), claims.get("sub") or "")
        except AuthenticationError as error:
            raise _SignedTokenError(str(error), claims) from None

    def _claims(self, token: bytes, header: dict[str, Any]) -> dict[str, Any] | None:
        """Return the claims with their times checked, or None if no key verifies the signature."""
        key_id, algorithm = header.get("kid"), str(header.get("alg"))
        keys = [key for key in self.keys.current if is_for(key, algorithm) and key_id in (None, key.key_id or key_id)]
        for key in keys[:KEYS_TRIED_MAX_COUNT]:
            try:
                with suppress(jwt.InvalidSignatureError):
                    # The leeway does not extend `exp`, because a login that has expired is refused.
                    return jwt.decode(
                        token,
                        jwt.Key.load(key.key, algorithm),
                        [algorithm],
                        {"require": ["exp"], "verify_iat": False, "verify_jti": False, "verify_aud": False},
                        issuer=self.name,
                        leeway=NOT_BEFORE_SKEW_SECONDS,
                    )
            except jwt.PyJWTError as error:
                # The claims may name the token's owner only if the error came after the check of the signature.
                with suppress(jwt.PyJWTError):
                    jwt.api_jws.decode(token, jwt.Key.load(key.key, algorithm), [algorithm])
                    raise _SignedTokenError(str(error), jwt.decode(token, options={"verify_signature": False})) from None
                raise AuthenticationError(str(error)) from None
        return None

    def _check_audience(self, claims: dict[str, Any]) -> None:
        # The access tokens of Amazon Cognito name only the client.
        name = "aud" if "aud" in claims else "client_id"
        if name not in claims:
            raise AuthenticationError('the token has neither "aud" nor "client_id"')
        value = claims[name]
        audiences = value if name == "aud" and isinstance(value, list) else [value]
        if not any(each and each in self._audience for each in audiences):
            raise AuthenticationError(f"the token has {name} {value!r}, which is not in {self.section}.audience")


def checked_issuers(settings: JWTSettings) -> dict[str, Issuer]:
    """Return the issuers by the value of ``iss``. Raises ConfigurationError if a setting or a file is unusable."""
    issuers: dict[str, Issuer] = {}
    for section, own in issuer_sections(settings).items():
        issuer = Issuer(section, own)
        first = issuers.setdefault(issuer.name, issuer)
        if first is not issuer:
            raise ConfigurationError(f"{section}.issuer equals {first.section}.issuer; an issuer can have only one section")
    return issuers


@implementer(IClientAuthenticator)
class TokenAuthenticator:
    """Passes each token to the issuer that it names. Raises ConfigurationError as `checked_issuers` does."""

    def __init__(self, settings: JWTSettings, data_dir: str, reactor: IReactor) -> None:
        # twistd may change the directory.
        self._directory = Path(data_dir).absolute()
        self._reactor = reactor
        self.issuers: dict[str, Issuer] = {}  # by the value of ``iss``
        self.configure(settings)

    def configure(self, settings: JWTSettings) -> None:
        """Replace the issuers. Those with the same source keep their keys. After a ConfigurationError, nothing has changed."""
        issuers = checked_issuers(settings)
        for name, issuer in issuers.items():
            previous = self.issuers.get(name)
            if previous is not None and previous.keys.source.identity == issuer.source.identity:
                issuer.keys = self.issuers.pop(name).keys
                issuer.keys.source = issuer.source
            else:
                issuer.keys = Keys(issuer.source, SavedKeys(self._directory, name, issuer.source), self._reactor)
        self.close()
        self.issuers = issuers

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
        return await self._issuer_of(token).login(token, header, credentials.user)

    def close(self) -> None:
        """Stop reading the keys."""
        for issuer in self.issuers.values():
            issuer.keys.close()

    def _issuer_of(self, token: bytes) -> Issuer:
        try:
            name = jwt.decode(token, options={"verify_signature": False, "require": ["iss"]})["iss"]
        except jwt.PyJWTError as error:
            raise AuthenticationError(str(error)) from None
        if not isinstance(name, str) or name not in self.issuers:
            raise AuthenticationError(f"the token has iss {name!r}, which is not a configured issuer")
        return self.issuers[name]
