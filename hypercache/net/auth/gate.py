"""Decides what a peer may do on the cluster port or the remote port, from the credential that it has shown."""

from enum import Enum, auto
from typing import TYPE_CHECKING, Any

from hypercache.net.auth.certificates import identity_in, is_client_only

if TYPE_CHECKING:
    from collections.abc import Callable

    from cryptography.x509 import Certificate

    from hypercache.net.auth.handshake import CertificateIdentity


class Access(Enum):
    """The messages that are allowed on a link."""

    REFUSED = auto()  # nothing
    VISITOR = auto()  # the messages of plug-ins, for as long as the port requires no proof
    PROGRAM = auto()  # the messages of plug-ins
    UNPROVEN = auto()  # all messages, for as long as the port requires no proof
    MEMBER = auto()  # all messages


class Gate:
    """The rule of the cluster port.

    Args:
        provider: the port's `IAuthProvider`.
        own_identity: returns the node that the port's own certificate names, if any.
        asks_certificates: whether the port has TLS, and asks its callers for certificates.

    Attributes:
        requires_proof: whether a peer without a credential is refused. `hypercache.roles.wiring.login_guard` sets it.
    """

    def __init__(self, provider: Any, own_identity: Callable[[], CertificateIdentity | None], *, asks_certificates: bool) -> None:
        self._provider = provider
        self._own_identity = own_identity
        self._asks_certificates = asks_certificates
        self.requires_proof = False

    @property
    def recognizes_members(self) -> bool:
        """Whether there is any credential with which a caller proves that it is a member."""
        return self._has_provider or (self._asks_certificates and self._own_identity() is not None)

    @property
    def _has_provider(self) -> bool:
        return bool(self._provider.required or self._provider.proves)

    def access(self, certificate: Certificate | None, authentication: Any) -> Access:
        """Return the access of a peer that the provider has accepted. ``authentication`` is None for a base peer."""
        # The attribute is optional.
        if getattr(authentication, "is_program", False) or (certificate is not None and is_client_only(certificate)):
            return Access.PROGRAM
        if certificate is not None and (access := self._access_by(certificate)) is not None:
            return access
        is_vouched_for = authentication is not None and self._has_provider
        lacks_certificate = certificate is None and self._asks_certificates and self._own_identity() is not None
        if is_vouched_for:
            return Access.PROGRAM if lacks_certificate and not self._provider.proves else Access.MEMBER
        if self.requires_proof:
            return Access.REFUSED if certificate is None else Access.PROGRAM
        return Access.VISITOR if lacks_certificate else Access.UNPROVEN

    def _access_by(self, certificate: Certificate) -> Access | None:
        """Return the access that a certificate gives; None if the certificates of this cluster do not name nodes."""
        own, peer = self._own_identity(), identity_in(certificate)
        if own is None:
            return None
        return Access.MEMBER if peer is not None and peer.cluster_id == own.cluster_id else Access.PROGRAM


class RemoteGate(Gate):
    """The rule of the remote port. It has a CA of its own, so any server certificate from that CA is the other cluster's."""

    def __init__(self, provider: Any, *, asks_certificates: bool) -> None:
        super().__init__(provider, lambda: None, asks_certificates=asks_certificates)

    @property
    def recognizes_members(self) -> bool:
        """Whether the port has keys or requests certificates."""
        return self._has_provider or self._asks_certificates

    def _access_by(self, certificate: Certificate) -> Access:
        return Access.MEMBER
