"""Reads certificates and keys in PEM, and passes them to OpenSSL."""

import ctypes
import os
import re
from base64 import b64decode, encodebytes
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from hypercache.config.pipes import PIPES
from hypercache.config.saved_text import did_you_mean_file, in_utf8
from hypercache.errors import ConfigurationError
from hypercache.net.tls._limits import TLS_FILE_MAX_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterator

_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_MFD_CLOEXEC: Final = 1
_CERTIFICATE: Final = re.compile(rb"-----BEGIN ((?:TRUSTED |X509 )?CERTIFICATE)-----([^-]*)(-----END \1-----)?")
_COMMENT: Final = re.compile(rb"(?m)^[ \t]*#.*")
_KEY: Final = re.compile(rb"-----BEGIN ([A-Z ]*PRIVATE KEY)-----([^-]*)-----END \1-----")


class Bundle(NamedTuple):
    """The certificates of a file."""

    certificates: tuple[x509.Certificate, ...] = ()
    pem: bytes = b""  # unlike `certificates`, with the uses that a TRUSTED CERTIFICATE block allows or rejects


def read_bundle(what: str, name: str) -> Bundle:
    """Return the certificates in a PEM file. ``what`` names the file's setting in errors.

    Raises:
        ConfigurationError: the file is unreadable, contains no certificate, or a damaged one.
    """
    certificates: list[x509.Certificate] = []
    pem = b""
    for number, (label, text, end) in enumerate(_CERTIFICATE.findall(_COMMENT.sub(b"", _read(what, name))), 1):
        if not end:
            raise ConfigurationError(f"{what}: certificate {number} in {name} is incomplete")
        try:
            der = b64decode(b"".join(text.split()), validate=True)
            certificates.append(parse_certificate(der))
        except ValueError:
            raise ConfigurationError(f"{what}: certificate {number} in {name} is damaged") from None
        pem += _block(label, der)
    if not certificates:
        raise ConfigurationError(f"{what}: {name} holds no certificate in PEM")
    return Bundle(tuple(certificates), pem)


def parse_certificate(der: bytes) -> x509.Certificate:
    """Return the certificate at the start of a block's content. Raises ValueError if there is none."""
    # In a TRUSTED CERTIFICATE block, the uses follow it. Its second byte says how many bytes its length takes.
    start = 2 + (int.from_bytes(der[1:2]) & 0x7F)
    try:
        return x509.load_der_x509_certificate(der[: start + int.from_bytes(der[2:start])])
    except x509.InvalidVersion as error:
        raise ValueError(error) from None


def read_key(what: str, name: str, certificate: x509.Certificate, certificate_file: str) -> bytes:
    """Return the PEM block of a certificate's private key. The other arguments and the errors are as for `read_bundle`."""
    data = _read(what, name)
    try:
        # The validation of an RSA key would stall the node for up to a second.
        key = load_pem_private_key(data, None, unsafe_skip_rsa_key_validation=True)
        is_pair = key.public_key() == certificate.public_key()
        label, text = _KEY.findall(data)[0]
    except TypeError:
        raise ConfigurationError(f"{what}: {name} is encrypted; keep it without a passphrase, readable by the node alone") from None
    except ValueError, IndexError, UnsupportedAlgorithm:
        raise ConfigurationError(f"{what}: {name} holds no private key in PEM") from None
    if not is_pair:
        raise ConfigurationError(
            f"{what}: {name} is not the key of the first certificate in {certificate_file}; give the pair that was made together"
        )
    return _block(label, b64decode(text))


@contextmanager
def as_file(pem: bytes) -> Iterator[str]:
    """Yield the path of a file in memory. Only OpenSSL's functions for files keep RSA-PSS keys and the uses of a CA intact."""
    # The portable builds of Python lack `os.memfd_create`.
    if (descriptor := _LIBC.memfd_create(b"pem", _MFD_CLOEXEC)) < 0:
        raise ConfigurationError(f"certificates cannot be loaded: memfd_create: {os.strerror(ctypes.get_errno())}")
    with os.fdopen(descriptor, "wb") as file:
        file.write(pem)
        file.flush()
        yield f"/proc/self/fd/{descriptor}"


def _block(label: bytes, der: bytes) -> bytes:
    return b"-----BEGIN %b-----\n%b-----END %b-----\n" % (label, encodebytes(der), label)


def _read(what: str, name: str) -> bytes:
    try:
        if (data := PIPES.read(name)) is None:
            with Path(name).open("rb") as file:
                data = file.read(TLS_FILE_MAX_BYTES + 1)
    except OSError as error:
        raise ConfigurationError(
            f"{what}: {name} cannot be read: {error.strerror}{did_you_mean_file(name)}; name another file, or make one with: "
            "hypercache certs"
        ) from None
    if len(data) > TLS_FILE_MAX_BYTES:
        raise ConfigurationError(f"{what}: {name} has more than {TLS_FILE_MAX_BYTES} bytes; is it the right file?")
    return in_utf8(data, f"{what}: {name}")
