"""Gives the compiled core access to the OpenSSL that pyOpenSSL uses (`hypercache/core/engine/tls.pxi`).

cffi provides the addresses of OpenSSL's functions and objects, through private attributes of pyOpenSSL and cryptography. So
`load_binding` checks each attribute and C type.
"""

from functools import cache
from typing import Any, Final

import cryptography
import OpenSSL
from OpenSSL import SSL

from hypercache.core._compiled import OpenSSL as CompiledOpenSSL
from hypercache.core._compiled import TLSRecords
from hypercache.errors import ConfigurationError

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


class Binding:
    """Creates the compiled side of pyOpenSSL connections."""

    def __init__(self) -> None:
        module: Any = SSL
        self._ffi = module._ffi
        # cryptography copies the functions to a module, and cffi knows their addresses only in the original.
        library = module._lib._original_lib
        addresses = {name: self._address(self._ffi.addressof(library, name), kind) for name, kind in _FUNCTIONS.items()}
        self._openssl = CompiledOpenSSL(addresses)

    def records(self, connection: Any) -> TLSRecords:
        """Return the compiled side of a connection that uses memory BIOs."""
        ssl, incoming, outgoing = connection._ssl, connection._into_ssl, connection._from_ssl
        # `ssl` frees all three objects when it is collected. The connection keeps its context's callbacks alive.
        owner = connection, ssl
        return TLSRecords(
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
def load_binding() -> Binding:
    """Return the binding. Raises ConfigurationError if the private attributes of the installed libraries differ."""
    connection: Any = SSL.Connection(SSL.Context(SSL.TLS_METHOD))
    try:
        binding = Binding()
        binding.records(connection)
        connection._raise_ssl_error  # noqa: B018 - raises if it is missing
    except (AttributeError, TypeError) as error:
        raise ConfigurationError(
            f"pyOpenSSL {OpenSSL.__version__} with cryptography {cryptography.__version__} is not supported ({error}); "
            "install the versions that hypercache-server requires"
        ) from None
    return binding
