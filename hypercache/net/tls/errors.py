"""Translates TLS failures into messages for the operator."""

import re
from typing import TYPE_CHECKING, Any, Final

from OpenSSL import SSL
from OpenSSL.SSL import X509VerificationCodes as Codes

from hypercache.errors import AuthenticationError
from hypercache.wire.header import MAGIC

if TYPE_CHECKING:
    from cryptography.x509 import Certificate, Name
    from twisted.python.failure import Failure

CLOSED_IN_HANDSHAKE: Final = "it closed the connection during the TLS handshake; is its port one for TLS?"
"""The reason for a peer without TLS, and for one that is stopping."""

NOT_ACCEPTED: Final = "it does not accept this side's certificate, and only its own error says why"
"""The reason for the alerts that TLS libraries send for a wrong host name, but also for an unknown CA or a wrong date."""

_SUBJECT_MAX_CHARACTERS: Final = 100
_HANDSHAKE_RECORD: Final = 0x16
_ALERT_RECORD: Final = 0x15
_HTTP: Final = re.compile(rb"(GET|HEAD|POST|PUT|DELETE|OPTIONS|PATCH|CONNECT|PRI) ")
_RESP: Final = re.compile(rb"\*[0-9]")

_REASONS: Final = {
    "unsupported protocol": "it speaks only TLS versions older than the oldest that is allowed here",
    "version too low": "it speaks only TLS versions older than the oldest that is allowed here",
    "wrong version number": "it does not speak TLS, or uses an unknown version",
    "http request": "it speaks plain HTTP, and this port speaks TLS",
    "https proxy request": "it takes this port for an HTTP proxy",
    "peer did not return a certificate": "it shows no certificate, and must",
    "no shared cipher": "no cipher is known to both sides",
    "no suitable signature algorithm": "no signature algorithm is known to both sides",
    "certificate verify failed": "its certificate is not valid here",
    "decryption failed or bad record mac": "a record was altered in transit",
}

_ALERTS: Final = {
    "unknown ca": "it does not know the CA of this side's certificate",
    "decrypt error": "it does not accept this side's certificate; perhaps it is of another CA of the same name",
    "bad certificate": NOT_ACCEPTED,
    "certificate unknown": NOT_ACCEPTED,
    "unsupported certificate": "it does not accept this side's certificate for this use",
    "certificate expired": "it says that this side's certificate has expired",
    "certificate revoked": "it says that this side's certificate is revoked",
    "certificate required": "it wants a certificate, and this side shows none",
    "protocol version": "it speaks none of the TLS versions that are allowed here",
    "handshake failure": "it finds no settings in common, or wants a certificate that this side does not show",
}

_UNTRUSTED_CA_CODES: Final = frozenset(
    (
        Codes.ERR_UNABLE_TO_GET_ISSUER_CERT,
        Codes.ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY,
        Codes.ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE,
        Codes.ERR_DEPTH_ZERO_SELF_SIGNED_CERT,
        Codes.ERR_SELF_SIGNED_CERT_IN_CHAIN,
        Codes.ERR_CERT_SIGNATURE_FAILURE,
    )
)


class TLSRefusedError(AuthenticationError, SSL.Error):
    """This side rejected a TLS connection. It is also an `SSL.Error`, so that it propagates through pyOpenSSL."""

    def __init__(self, text: str) -> None:
        # Mimic OpenSSL's error queue, which Twisted inspects.
        super().__init__([("HyperCache", "", text)])
        self.text = text

    def __str__(self) -> str:
        return self.text


def explain(reason: Failure) -> str | None:
    """Explain a connection loss that TLS caused. ``reason`` is the argument of `connectionLost`.

    Returns:
        A sentence about the peer, or None if TLS was not the cause.
    """
    error = reason.value
    if isinstance(error, TLSRefusedError):
        return error.text
    if not isinstance(error, SSL.Error) or isinstance(error, SSL.SysCallError | SSL.ZeroReturnError):
        return None
    queue = error.args[0] if error.args and isinstance(error.args[0], list) else []
    reasons = [str(entry[-1]) for entry in queue]
    for each in reasons:
        _, alert, name = each.partition(" alert ")
        if alert:
            return _ALERTS.get(name, f"it ended TLS with the alert: {name}")
        if each in _REASONS:
            return _REASONS[each]
    return f"OpenSSL says: {'; '.join(reasons)}" if reasons else None


def looks_like_tls(data: bytes) -> bool:
    """Return whether a connection's first bytes start a TLS handshake. ``data`` must not be empty."""
    return data[0] == _HANDSHAKE_RECORD and data[1:2] in (b"", b"\x03")


def looks_like_http(data: bytes) -> bool:
    """Return whether a connection's first bytes are an HTTP request."""
    return _HTTP.match(data) is not None


def plain_text(data: bytes, *, dialled: bool) -> str | None:
    """Describe the protocol that a peer uses instead of TLS; None if its first bytes may be TLS.

    Args:
        data: the first read, at least one byte.
        dialled: this side opened the connection, so the peer may start with an alert.
    """
    if looks_like_tls(data) or (dialled and data[0] == _ALERT_RECORD):
        return None
    if data.startswith(MAGIC):
        what = "plain HyperCache frames"
    elif looks_like_http(data) or data.startswith(b"HTTP/"):
        what = "plain HTTP"
    elif _RESP.match(data):
        what = "plain RESP"
    else:
        what = "no TLS"
    return f"it answers with {what}: its port is not one for TLS" if dialled else f"it speaks {what}, and this port speaks TLS"


def verdict(certificate: Certificate, code: int, depth: int, ca: str) -> str:
    """Explain why a peer's certificate failed verification.

    Args:
        certificate: the failing certificate in the peer's chain.
        code: OpenSSL's verification error code.
        depth: the certificate's position in the chain; 0 is the peer's own.
        ca: the name of the setting that lists the trusted CAs.
    """
    subject = _format_name(certificate.subject)
    which = f"a CA of its certificate ({subject})" if depth else f"its certificate ({subject})"
    if code == Codes.ERR_CERT_HAS_EXPIRED:
        return f"{which} expired at {certificate.not_valid_after_utc:%Y-%m-%d %H:%M:%S} UTC"
    if code == Codes.ERR_CERT_NOT_YET_VALID:
        return f"{which} is not valid before {certificate.not_valid_before_utc:%Y-%m-%d %H:%M:%S} UTC; is a clock wrong?"
    if code in _UNTRUSTED_CA_CODES:
        own = "its certificate" if depth else which
        return f"{own} is from an authority ({_format_name(certificate.issuer)}) that is none of those in {ca}"
    if code == Codes.ERR_INVALID_PURPOSE:
        return f"{which} is not for this use: servers need serverAuth, clients clientAuth"
    return f"{which} is not valid: {_name_of(code)}"


def _format_name(name: Name) -> str:
    """Escape and truncate a certificate name for the log, because it comes from an untrusted peer."""
    return ascii(name.rfc4514_string()).strip("'\"")[:_SUBJECT_MAX_CHARACTERS]


def _name_of(code: Any) -> str:
    for name, value in vars(Codes).items():
        if value == code and name.startswith("ERR_"):
            return name.removeprefix("ERR_").replace("_", " ").lower()
    return f"OpenSSL's verdict {code}"
