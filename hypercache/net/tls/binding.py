"""Gives the compiled core access to the OpenSSL that pyOpenSSL uses (`hypercache/core/engine/tls.pxi`).

cffi provides the addresses of OpenSSL's functions and objects, through private attributes of pyOpenSSL and cryptography. So
`load_binding` checks each attribute and C type, and tries a connection in memory. If anything differs, TLS stays in Python.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from functools import cache
from typing import TYPE_CHECKING, Any, Final

import cryptography
import OpenSSL
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from OpenSSL import SSL

from hypercache.net.reactor.twisted_internals import missing_tls_internals

if TYPE_CHECKING:
    from hypercache.core._compiled import TLSRecords

_FUNCTIONS: Final = {
    "SSL_read": "int(*)(SSL *, void *, int)",
    "SSL_write": "int(*)(SSL *, void *, int)",
    "SSL_get_error": "int(*)(SSL *, int)",
    "BIO_read": "int(*)(BIO *, void *, int)",
    "BIO_write": "int(*)(BIO *, void *, int)",
    "BIO_get_mem_data": "long(*)(BIO *, char * *)",
    "ERR_peek_error": "unsigned long(*)()",
    "ERR_clear_error": "void(*)()",
}
_SSL_ERROR_WANT_READ: Final = 2
_HANDSHAKE_FLIGHTS_COUNT: Final = 3
_BIO_READ_BYTES: Final = 1 << 16


class Binding:
    """Creates the compiled side of pyOpenSSL connections."""

    def __init__(self) -> None:
        from hypercache.core import _compiled

        module: Any = SSL
        self._ffi = module._ffi
        # cryptography copies the functions to a module, and cffi knows their addresses only in the original.
        library = getattr(module._lib, "_original_lib", module._lib)
        _require(library.SSL_ERROR_WANT_READ == _SSL_ERROR_WANT_READ, "SSL_ERROR_WANT_READ has another value")
        addresses = {name: self._address(self._ffi.addressof(library, name), kind) for name, kind in _FUNCTIONS.items()}
        self._openssl, self._make_records = _compiled.OpenSSL(addresses), _compiled.TLSRecords

    def records(self, connection: Any) -> TLSRecords:
        """Return the compiled side of a connection that uses memory BIOs."""
        ssl, incoming, outgoing = connection._ssl, connection._into_ssl, connection._from_ssl
        # `ssl` frees all three objects when it is collected. The connection keeps its context's callbacks alive.
        owner = connection, ssl
        return self._make_records(
            self._openssl, owner, self._address(ssl, "SSL *"), self._address(incoming, "BIO *"), self._address(outgoing, "BIO *")
        )

    def _address(self, pointer: Any, kind: str) -> int:
        ffi = self._ffi
        if ffi.typeof(pointer) is not ffi.typeof(kind):
            raise TypeError(f"expected {kind}, found {ffi.typeof(pointer).cname}")
        return int(ffi.cast("uintptr_t", pointer))


def raise_read_error(connection: Any, result: int) -> None:
    """Raise what pyOpenSSL would raise for the result of the last SSL_read; nothing if it succeeded."""
    if result <= 0:
        connection._raise_ssl_error(connection._ssl, result)


@cache
def load_binding() -> tuple[Binding | None, str]:
    """Return the binding and an empty string, or None and the reason why TLS must stay in Python."""
    missing = missing_tls_internals()
    if missing:
        return None, f"Twisted lacks {', '.join(missing)}"
    try:
        binding = Binding()
        _SelfTest(binding).run()
    except Exception as error:  # noqa: BLE001 - a changed library can fail in any way
        versions = f"pyOpenSSL {OpenSSL.__version__} with cryptography {cryptography.__version__}"
        return None, f"the core cannot call OpenSSL through {versions}: {type(error).__name__}: {error}"
    return binding, ""


class _SelfTest:
    """A connection in memory between the core and pyOpenSSL's public interface. It is also both transports of the core's end."""

    connected = 1
    is_drained = True

    def __init__(self, binding: Binding) -> None:
        self._server, self._client = SSL.Connection(_throwaway_context()), SSL.Connection(SSL.Context(SSL.TLS_METHOD))
        self._records = binding.records(self._server)
        self._error: Exception | None = None

    def run(self) -> None:
        """Raise an exception unless both directions work, records are read one by one, and errors are reported."""
        server, client, records = self._server, self._client, self._records
        server.set_accept_state()
        client.set_connect_state()
        for sender, receiver in ((client, server), (server, client)) * _HANDSHAKE_FLIGHTS_COUNT:
            with suppress(SSL.WantReadError):
                sender.do_handshake()
            with suppress(SSL.WantReadError):
                receiver.bio_write(sender.bio_read(_BIO_READ_BYTES))
        records.open(self, self)
        try:
            records.write(b"reply")
            _require(client.recv(_BIO_READ_BYTES) == b"reply", "the self-test could not encrypt")
            for data in (b"1", b"2", b"3"):
                client.send(data)
            sent = client.bio_read(_BIO_READ_BYTES)
            _require((records.read(sent[:-1]), records.read(sent[-1:])) == (b"12", b"3"), "the self-test could not decrypt")
            _require(not records.read(sent) and type(self._error) is SSL.Error, "the self-test did not detect a replayed record")
        finally:
            records.close()

    def write(self, data: bytes) -> None:
        self._client.bio_write(data)

    def finish_read(self, plaintext: bytes, result: int) -> None:
        try:
            raise_read_error(self._server, result)
        except SSL.Error as error:
            self._error = error


def _throwaway_context() -> SSL.Context:
    """Return a server context with a new self-signed certificate."""
    key = ec.generate_private_key(ec.SECP256R1())
    name, now = x509.Name.from_rfc4514_string("CN=self-test"), datetime.now(UTC)
    context = SSL.Context(SSL.TLS_METHOD)
    context.use_certificate(x509.CertificateBuilder(name, name, key.public_key(), 1, now, now).sign(key, SHA256()))
    context.use_privatekey(key)
    return context


def _require(condition: bool, failure: str) -> None:
    if not condition:
        raise ValueError(failure)
