"""The keys of the authenticator ``jwt``: reads them from a file or a URL, and keeps them current."""

from __future__ import annotations

import json
import re
import ssl
import time
from collections import deque
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, HTTPSHandler, Request, build_opener

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from jwt import PyJWK, PyJWTError
from jwt.algorithms import ECAlgorithm, OKPAlgorithm, RSAAlgorithm
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from hypercache.access._limits import (
    KEYS_FETCH_SECONDS,
    KEYS_FILE_SECONDS,
    KEYS_MAX_BYTES,
    KEYS_UNCHANGED_SECONDS,
    KEYS_URL_SECONDS,
    KEYS_WAIT_SECONDS,
    KEYS_WAITERS_MAX_COUNT,
    RSA_MIN_BITS,
)
from hypercache.config.saved_text import at_home, decoded, read_text
from hypercache.errors import ConfigurationError
from hypercache.masking import masked
from hypercache.net.outage_log import Outage
from hypercache.version import __version__

if TYPE_CHECKING:
    from hypercache.config.sections import JWTSettings
    from hypercache.net.reactor.interfaces import IReactor

_log = Logger()
_PEM: Final = re.compile(r"-----BEGIN ([A-Z ]+)-----.*?-----END \1-----", re.DOTALL)
_PUBLIC_MEMBERS: Final = ("kty", "kid", "alg", "crv", "n", "e", "x", "y")


def parse_keys(text: str) -> list[PyJWK]:
    """Return the usable keys of a JWK Set, a JWK, or PEM keys and certificates. Raises ValueError if there is none."""
    if text.lstrip().startswith("{"):
        document = json.loads(text)
        if "jwks_uri" in document:
            raise ValueError(f"it is a discovery document; use its jwks_uri, {document['jwks_uri']}")
        found = document.get("keys", [document])
    else:
        found = [_jwk_of(block[1], re.sub(r"(?m)^\s+", "", block[0]).encode()) for block in _PEM.finditer(text)]
    keys = [key for each in (found if isinstance(found, list) else ()) if (key := _usable(each)) is not None]
    if not keys:
        raise ValueError(f"it has no public signing key as JWKS or PEM: RSA with {RSA_MIN_BITS} bits or more, EC or Ed25519")
    return keys


def _jwk_of(label: str, pem: bytes) -> object:
    if "PRIVATE" in label:
        raise ValueError("it has a private key; extract the public one with: openssl pkey -pubout")
    with suppress(UnsupportedAlgorithm, PyJWTError):
        key = x509.load_pem_x509_certificate(pem).public_key() if label == "CERTIFICATE" else load_pem_public_key(pem)
        if isinstance(key, rsa.RSAPublicKey):
            return RSAAlgorithm.to_jwk(key, as_dict=True)
        if isinstance(key, ec.EllipticCurvePublicKey):
            return ECAlgorithm.to_jwk(key, as_dict=True)
        if isinstance(key, ed25519.Ed25519PublicKey):
            return OKPAlgorithm.to_jwk(key, as_dict=True)
    return None


def _usable(jwk: Any) -> PyJWK | None:
    """Return a key with its one algorithm. A shared secret is unusable, because each node could issue tokens with it."""
    if not isinstance(jwk, dict) or jwk.get("kty") not in ("RSA", "EC", "OKP") or jwk.get("use", "sig") != "sig":
        return None
    try:
        key = PyJWK({name: jwk[name] for name in _PUBLIC_MEMBERS if name in jwk})
    except (PyJWTError, ValueError, TypeError, KeyError, NotImplementedError):
        return None
    return None if isinstance(key.key, rsa.RSAPublicKey) and key.key.key_size < RSA_MIN_BITS else key


class _NoRedirects(HTTPRedirectHandler):
    """A redirection could lead to plain HTTP, or pass the bearer token to another host."""

    def redirect_request(self, *_: object, **__: object) -> None:
        return None


class KeySource:
    """The file or URL of ``jwt.keys``. Raises ConfigurationError for a bad setting."""

    def __init__(self, settings: JWTSettings) -> None:
        self._settings = settings
        self._place = settings.keys.strip()
        self.is_url = "://" in self._place
        self.name = masked(self._place)
        self._last: tuple[str, list[PyJWK]] = "", []  # the latest good result of `read`
        if not self.is_url:
            # twistd may change the directory.
            self._place = str(Path(at_home(self._place)).absolute())
            return
        with suppress(ValueError):
            parts = urlsplit(self._place)
            if parts.scheme == "https" and parts.hostname and parts.port != 0 and not parts.username:
                return
        raise ConfigurationError(f"jwt.keys = {self.name!r} is neither a file nor an https URL without a user")

    def check(self) -> None:
        """Raise ConfigurationError if a file that a URL needs is unusable."""
        self._context()
        self._headers()

    def read(self) -> tuple[str, list[PyJWK]]:
        """Return the text and its keys. This blocks. Raises ConfigurationError."""
        try:
            text = decoded(self._fetch(), "jwt.keys") if self.is_url else read_text(self._place, "jwt.keys")
            if text != self._last[0] or not text:
                self._last = text, parse_keys(text)
        except (OSError, HTTPException, ValueError, RecursionError) as error:
            if isinstance(error, HTTPError):
                error.close()
            raise ConfigurationError(f"jwt.keys = {self.name!r}: {error}") from None
        return self._last

    def _context(self) -> ssl.SSLContext:
        ca = self._settings.keys_ca
        try:
            return ssl.create_default_context(cadata=read_text(ca, "jwt.keys_ca") or " " if ca else None)
        except (ssl.SSLError, TypeError):
            raise ConfigurationError(f"jwt.keys_ca = {ca!r} has no PEM certificate") from None

    def _headers(self) -> dict[str, str]:
        headers = {"Accept": "application/jwk-set+json, application/json", "User-Agent": f"HyperCache/{__version__}"}
        if path := self._settings.keys_token_file:
            token = read_text(path, "jwt.keys_token_file").strip()
            if not re.fullmatch(r"[!-~]+", token):
                raise ConfigurationError(f"jwt.keys_token_file = {path!r} must have one token")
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


class Keys:
    """The last good keys of a source. A file is read at once, and raises ConfigurationError if it is unusable."""

    def __init__(self, source: KeySource, reactor: IReactor) -> None:
        self._source = source
        self._reactor = reactor
        self._interval, self._min_interval = KEYS_URL_SECONDS if source.is_url else KEYS_FILE_SECONDS
        self._text, self.current = ("", []) if source.is_url else source.read()
        self.failure = "the first reading has not ended"  # why the last reading has failed
        self._outage = Outage(_log, reactor, "the keys for tokens cannot be read", "the keys for tokens can be read again")
        self._waiting: list[Deferred[None]] = []  # for the next reading that begins
        self._resuming: deque[Deferred[None]] = deque()
        self._earliest = 0.0  # the time before which no token causes a reading
        self._unchanged_until = 0.0
        self._is_closed = False
        # The next reading; None while one is in progress.
        self._timer: Any = reactor.callLater(0 if source.is_url else self._interval, self._begin)

    def reread(self) -> Deferred[None]:
        """Fire when the keys have been read again or that takes too long, and at once if too many tokens wait for that in vain."""
        if self._reactor.seconds() < self._unchanged_until and len(self._waiting) >= KEYS_WAITERS_MAX_COUNT:
            return succeed(None)
        waiter: Deferred[None] = Deferred()
        self._waiting.append(waiter)
        if len(self._waiting) == 1 and self._timer is not None:
            self._timer.cancel()
            self._schedule()
        return waiter.addTimeout(KEYS_WAIT_SECONDS, self._reactor, lambda *_: None)

    def close(self) -> None:
        """Stop reading."""
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self) -> None:
        delay = min(max(0.0, self._earliest - self._reactor.seconds()), self._min_interval) if self._waiting else self._interval
        self._timer = self._reactor.callLater(delay, self._begin)

    def _begin(self) -> None:
        self._timer = None
        waiting, self._waiting = self._waiting, []

        def read() -> None:
            try:
                result: tuple[str, list[PyJWK]] | Exception = self._source.read()
            except Exception as error:  # noqa: BLE001 - the next reading must follow in any case
                result = error
            self._reactor.callFromThread(self._end, result, waiting)

        self._reactor.callInThread(read)

    def _end(self, result: tuple[str, list[PyJWK]] | Exception, waiting: list[Deferred[None]]) -> None:
        if self._is_closed:
            return
        before, now = self._text, self._reactor.seconds()
        if isinstance(result, Exception):
            self.failure = str(result)
            self._outage.failed(f"{result}; {'the last good keys stay in use' if self.current else 'no token is accepted yet'}")
        else:
            self._outage.worked()
            self._text, self.current = result
        if waiting:
            self._earliest = now + self._min_interval
        if self._text != before:
            _log.info("keys for tokens: {count} from {source}", count=len(self.current), source=self._source.name)
            waiting, self._waiting = waiting + self._waiting, []
        elif waiting:
            self._unchanged_until = now + KEYS_UNCHANGED_SECONDS
        self._schedule()
        is_resuming = bool(self._resuming)
        self._resuming.extend(waiting)
        if waiting and not is_resuming:
            self._resume_one()

    def _resume_one(self) -> None:
        """Resume one token per iteration of the event loop, because each verifies a signature."""
        waiter = self._resuming.popleft()
        if self._resuming and not self._is_closed:
            self._reactor.callLater(0, self._resume_one)
        waiter.callback(None)
