"""Explains a failed connection by finding out what the port speaks. No credentials are sent."""

import socket
import ssl
from contextlib import suppress
from typing import Final

from hypercache.net.addresses import format_address
from hypercache.wire.header import MAGIC, frame

CLIENT_PORT: Final = "a client port (RESP, 6379 by default)"
ADMIN_PORT: Final = "an admin port (HTTP, 8379 by default)"
_NODE_PORT: Final = "a port for other nodes (7379 by default)"
_KINDS: Final = {b"+": CLIENT_PORT, b"-": CLIENT_PORT, b"HTTP/": ADMIN_PORT, MAGIC: _NODE_PORT}
_TIMEOUT_SECONDS: Final = 2.0
_FRAME: Final = frame(0, 0, b"")
_GREETING: Final = b"AUTH\r\n\r\n" + _FRAME
"""Every kind of port answers this, at least with an error. Only a port for nodes with TLS needs the frame alone.

AUTH without arguments is neither a failed login nor a denial in the audit log.
"""


def explain_failure(address: tuple[str, int], wanted: str, error: object, *, used_tls: bool) -> str:
    """Return why a connection to a port of the ``wanted`` kind has failed with ``error``; empty if no cause is found."""
    name = format_address(*address)
    kind, has_tls = _ask(address, _GREETING, tls=False), False
    if not kind:
        kind = _ask(address, _GREETING, tls=True)
        if kind is None:
            return _certificate_fault(name, error)
        kind, has_tls = kind or _ask(address, _FRAME, tls=True), True
    if kind and kind != wanted:
        return f"{name} is {kind}; give {wanted}" + (", or this one with --url" if kind == CLIENT_PORT else "")
    scheme = "rediss" if wanted == CLIENT_PORT else "https"
    if has_tls and not used_tls:
        return f"{name} requires TLS; write {scheme}://{name}, or give the TLS options"
    if used_tls and not has_tls:
        return f"{name} does not use TLS; connect without {scheme}:// and without TLS options"
    return _certificate_fault(name, error)


def _certificate_fault(name: str, error: object) -> str:
    """Return the cause of an error that concerns a certificate; empty for any other error."""
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = "give a name in it with --server-name" if "mismatch" in error.verify_message else "check --ca"
        return f"the certificate of {name} is not trusted: {error.verify_message.rstrip('.')}; {advice}"
    if isinstance(error, ssl.SSLError) and any(word in str(error.reason) for word in ("CERTIFICATE", "UNKNOWN_CA")):
        return f"{name} requires a client certificate that it trusts; check --certificate and --key"
    return ""


def _ask(address: tuple[str, int], greeting: bytes, *, tls: bool) -> str | None:
    """Return the kind of port that answers; empty if it is unknown, and None if the connection or the handshake fails."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    kind = None
    with (
        suppress(OSError),
        socket.create_connection(address, _TIMEOUT_SECONDS) as plain,
        context.wrap_socket(plain, server_hostname=address[0]) if tls else plain as connection,
    ):
        kind = ""
        connection.sendall(greeting)
        answer = connection.recv(max(map(len, _KINDS)))
        kind = next((each for start, each in _KINDS.items() if answer.startswith(start)), "")
    return kind
