"""An issuer of tokens, and the HTTPS server with its keys."""

import json
import ssl
import threading
import time
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from tests.certificates import TestAuthority

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

ISSUER, AUDIENCE = "https://id.example.org", "hypercache"
SETTINGS = ("resp.authenticators=jwt", f"jwt.issuer={ISSUER}", f"jwt.audience={AUDIENCE}", "jwt.users=billing=billing")


class Key:
    def __init__(self, name: str, algorithm: str, private: Any) -> None:
        self.name, self.algorithm, self.private = name, algorithm, private
        self.jwk = jwt.get_algorithm_by_name(algorithm).to_jwk(private.public_key(), as_dict=True) | {"kid": name}
        self.pem = private.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()

    def token(self, header: dict[str, Any] | None = None, **claims: Any) -> str:
        """Return a valid token for billing. A claim or a header field that is None is left out."""
        header = {name: value for name, value in ({"kid": self.name} | (header or {})).items() if value is not None}
        return jwt.encode(claims_with(**claims), jwt.Key.load(self.private, header.pop("alg", self.algorithm)), headers=header)


def claims_with(**changes: Any) -> dict[str, Any]:
    claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": "billing", "exp": int(time.time()) + 3600} | changes
    return {name: value for name, value in claims.items() if value is not None}


@cache
def key(name: str, algorithm: str = "ES256", bits: int = 2048) -> Key:
    if algorithm == "RS256":
        return Key(name, algorithm, rsa.generate_private_key(65537, bits))
    return Key(
        name, algorithm, ec.generate_private_key(ec.SECP256R1()) if algorithm == "ES256" else ed25519.Ed25519PrivateKey.generate()
    )


def key_set(*keys: Key) -> str:
    return json.dumps({"keys": [each.jwk for each in keys]})


def certificate_of_plain_ca(directory: Path) -> SimpleNamespace:
    """Return the files of a server whose CA has no keyUsage, as `openssl req -x509` creates it."""
    ca, server = key("ca"), key("server")

    def certificate(subject: Key, extension: x509.ExtensionType) -> bytes:
        issuer, name = (x509.Name.from_rfc4514_string(f"CN={each.name}") for each in (ca, subject))
        now, day = datetime.now(UTC), timedelta(1)
        builder = x509.CertificateBuilder(issuer, name, subject.private.public_key(), 1, now - day, now + day)
        return builder.add_extension(extension, critical=True).sign(ca.private, SHA256()).public_bytes(Encoding.PEM)

    files = SimpleNamespace(ca=str(directory / "plain-ca.pem"), certificate=directory / "plain.pem", key=None)
    (directory / "plain-ca.pem").write_bytes(certificate(ca, x509.BasicConstraints(ca=True, path_length=None)))
    names = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    files.certificate.write_bytes(
        certificate(server, names) + server.private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    return files


@contextmanager
def key_server(directory: Path, body: str, certificate: Any = None) -> Iterator[SimpleNamespace]:
    """Serve ``body``. The test may change ``body`` and ``status``; ``requests`` has the headers of each request."""
    state = SimpleNamespace(body=body, status=200, requests=[])

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            state.requests.append(self.headers)
            self.send_response(state.status)
            self.send_header("Location", state.url)
            self.send_header("Content-Length", str(len(state.body)))
            self.end_headers()
            self.wfile.write(state.body.encode())

        def log_message(self, *_: object) -> None:
            pass

    files = certificate or TestAuthority(directory, "issuer").node(1)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.handle_error = lambda *_: None
        state.url, state.ca = f"https://127.0.0.1:{server.server_address[1]}/keys", files.ca
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield state
        finally:
            server.shutdown()
            thread.join()
