"""What a plug-in needs to authenticate peers and clients, and to observe the audit log."""

from hypercache.access import AuditEvent, Credentials, Login
from hypercache.net.auth.handshake import CertificateIdentity, Handshake
from hypercache.net.auth.identity import mismatch
from hypercache.net.auth.mtls import MutualTLSProvider
from hypercache.wire.messages import Hello, HelloReply
from hypercache.wire.signing import DIALLER, KEY_BYTES, LISTENER, SessionKeys, derive_keys, proof, secure_checksum, verify_proof

__all__ = [
    "DIALLER",
    "KEY_BYTES",
    "LISTENER",
    "AuditEvent",
    "CertificateIdentity",
    "Credentials",
    "Handshake",
    "Hello",
    "HelloReply",
    "Login",
    "MutualTLSProvider",
    "SessionKeys",
    "derive_keys",
    "mismatch",
    "proof",
    "secure_checksum",
    "verify_proof",
]
