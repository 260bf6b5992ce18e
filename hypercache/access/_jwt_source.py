"""Reads and parses the keys of an issuer, from a file or a URL."""

import json
import re
import ssl
import time
from base64 import b64decode
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, HTTPSHandler, Request, build_opener

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from jwt import PyJWK, PyJWTError
from jwt.algorithms import ECAlgorithm, OKPAlgorithm, RSAAlgorithm

from hypercache.access._limits import KEYS_FETCH_SECONDS, KEYS_MAX_BYTES, RSA_MIN_BITS
from hypercache.config.saved_text import at_home, decoded, read_text
from hypercache.errors import ConfigurationError
from hypercache.masking import masked
from hypercache.net.tls.pem import as_file, parse_certificate, read_bundle
from hypercache.version import __version__

if TYPE_CHECKING:
    from hypercache.config.sections import JWTSettings

_PEM: Final = re.compile(r"-----BEGIN ([A-Z ]+)-----.*?-----END \1-----", re.DOTALL)
_PUBLIC_MEMBERS: Final = ("kty", "kid", "alg", "crv", "n", "e", "x", "y")
_SIGNING_USES: Final = ("sig", "jwt-svid")  # the second is that of a SPIFFE bundle
EDWARDS_CURVES: Final = {"Ed25519": ed25519.Ed25519PublicKey, "Ed448": ed448.Ed448PublicKey}
"""RFC 9864 replaces the algorithm name EdDSA with the name of the curve. PyJWT knows only the former."""


class KeySet(NamedTuple):
    """The result of one reading."""

    text: str
    keys: list[PyJWK]
    read_at: float  # in Unix seconds


def parse_keys(text: str) -> list[PyJWK]:
    """Return the usable keys of a JWK Set, a JWK, or PEM keys and certificates.

    The result is empty for a JWK Set without signing keys, by which an issuer withdraws its keys. Any other text without a usable
    key raises ValueError.
    """
    if text.lstrip().startswith("{"):
        document = json.loads(text)
        if "jwks_uri" in document:
            raise ValueError(f"it is a discovery document; use its jwks_uri, {document['jwks_uri']}")
        found = document.get("keys", [document])
        # Providers that are written in Go encode an empty list as null.
        if found is None or ("keys" in document and isinstance(found, list) and all(map(_has_other_use, found))):
            return []
    else:
        found = [_jwk_of(label, pem.encode()) for label, pem in _pem_blocks(text)]
    keys = [key for each in (found if isinstance(found, list) else ()) if (key := _usable(each)) is not None]
    if not keys:
        raise ValueError(f"it has no public signing key as JWKS or PEM: RSA with {RSA_MIN_BITS} bits or more, EC or Ed25519")
    return keys


def is_for(key: PyJWK, algorithm: str) -> bool:
    """Return whether a key verifies the tokens that name an algorithm."""
    return algorithm == key.algorithm_name or isinstance(key.key, EDWARDS_CURVES.get(algorithm, ()))


def _pem_blocks(text: str) -> list[tuple[str, str]]:
    """Return the label and the text of each block, without the comments between them and without indentation."""
    return [(block[1], re.sub(r"(?m)^\s+", "", block[0])) for block in _PEM.finditer(text)]


def _has_other_use(jwk: Any) -> bool:
    return isinstance(jwk, dict) and jwk.get("use", "sig") not in _SIGNING_USES


def _jwk_of(label: str, pem: bytes) -> object:
    if "PRIVATE" in label:
        raise ValueError("it has a private key; extract the public one with: openssl pkey -pubout")
    with suppress(UnsupportedAlgorithm, PyJWTError):
        if label.endswith("CERTIFICATE"):
            key: object = parse_certificate(b64decode(pem.split(b"-----")[2])).public_key()
        else:
            key = load_pem_public_key(pem)
        if isinstance(key, rsa.RSAPublicKey):
            return RSAAlgorithm.to_jwk(key, as_dict=True)
        if isinstance(key, ec.EllipticCurvePublicKey):
            return ECAlgorithm.to_jwk(key, as_dict=True)
        if isinstance(key, ed25519.Ed25519PublicKey):
            return OKPAlgorithm.to_jwk(key, as_dict=True)
    return None


def _usable(jwk: Any) -> PyJWK | None:
    """Return a key with its one algorithm. A shared secret is unusable, because each node could issue tokens with it."""
    if not isinstance(jwk, dict) or jwk.get("kty") not in ("RSA", "EC", "OKP") or _has_other_use(jwk):
        return None
    public = {name: jwk[name] for name in _PUBLIC_MEMBERS if name in jwk}
    if public.get("alg") == public.get("crv") and str(public.get("crv")) in EDWARDS_CURVES:
        public["alg"] = "EdDSA"
    try:
        key = PyJWK(public)
    except PyJWTError, ValueError, TypeError, KeyError, NotImplementedError:
        return None
    return None if isinstance(key.key, rsa.RSAPublicKey) and key.key.key_size < RSA_MIN_BITS else key


class _NoRedirects(HTTPRedirectHandler):
    """A redirection could lead to plain HTTP, or pass the bearer token to another host."""

    def redirect_request(self, *_: object, **__: object) -> None:
        return None


class KeySource:
    """The file or URL in the setting ``keys`` of a section. Raises ConfigurationError for a bad setting."""

    def __init__(self, section: str, settings: JWTSettings) -> None:
        self._settings = settings
        self._place = settings.keys.strip()
        self.setting = f"{section}.keys"
        self.is_url = "://" in self._place
        self.name = masked(self._place)
        self.last: KeySet | None = None  # the latest result of `read`
        if not self.is_url:
            # twistd may change the directory.
            self._place = str(Path(at_home(self._place)).absolute())
            return
        with suppress(ValueError):
            parts = urlsplit(self._place)
            if parts.scheme == "https" and parts.hostname and parts.port != 0 and not parts.username:
                return
        raise ConfigurationError(f"{self.setting} = {self.name!r} is neither a file nor an https URL without a user")

    @property
    def identity(self) -> str:
        """The URL or the absolute path."""
        return self._place

    def check(self) -> None:
        """Raise ConfigurationError if the file of keys, or a file that the URL needs, is unusable."""
        if self.is_url:
            self._context()
            self._headers()
        else:
            self.read()

    def read(self) -> KeySet:
        """Return the current keys. This blocks. Raises ConfigurationError."""
        try:
            text = decoded(self._fetch(), self.setting) if self.is_url else read_text(self._place, self.setting)
            keys = self.last.keys if self.last is not None and text == self.last.text else parse_keys(text)
        except (OSError, HTTPException, ValueError, RecursionError) as error:
            if isinstance(error, HTTPError):
                error.close()
            raise ConfigurationError(f"{self.setting} = {self.name!r}: {error}") from None
        self.last = KeySet(text, keys, time.time())
        return self.last

    def _context(self) -> ssl.SSLContext:
        if ca := self._settings.keys_ca:
            with as_file(read_bundle(f"{self.setting}_ca", at_home(ca)).pem) as path:
                context = ssl.create_default_context(cafile=path)
        else:
            context = ssl.create_default_context()
        # Python sets this flag, which refuses a CA without keyUsage, as many private CAs are.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context

    def _headers(self) -> dict[str, str]:
        headers = {"Accept": "application/jwk-set+json, application/json", "User-Agent": f"HyperCache/{__version__}"}
        if path := self._settings.keys_token_file:
            token = read_text(path, f"{self.setting}_token_file").strip()
            if not re.fullmatch(r"[!-~]+", token):
                raise ConfigurationError(f"{self.setting}_token_file = {path!r} must have one token")
            headers["Authorization"] = f"Bearer {token}"
        return headers

    def _fetch(self) -> bytes:
        opener, body = build_opener(HTTPSHandler(context=self._context()), _NoRedirects), b""
        deadline = time.monotonic() + KEYS_FETCH_SECONDS
        request = Request(self._place, headers=self._headers())  # noqa: S310 - the scheme is https
        with opener.open(request, timeout=KEYS_FETCH_SECONDS) as response:
            while piece := response.read1():
                body += piece
                if len(body) > KEYS_MAX_BYTES or time.monotonic() > deadline:
                    raise ValueError(f"the response has over {KEYS_MAX_BYTES} bytes, or takes over {KEYS_FETCH_SECONDS:g} s")
        return body
