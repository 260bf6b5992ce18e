"""Auth provider ``mtls``: a peer is the node named by its certificate, whose private key TLS has verified."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.errors import AuthenticationError
from hypercache.net.auth.none import NoAuthProvider, Unproven

if TYPE_CHECKING:
    from hypercache.net.auth.handshake import Handshake


class MutualTLSProvider(NoAuthProvider):
    """Accepts nodes that have their own certificate, signed by the cluster port's CA.

    A caller whose certificate names no node is accepted as a program.

    If ``cluster_id`` is 0, a joining node accepts the cluster of any peer whose certificate the CA has signed.
    """

    name = "mtls"
    required = True

    def authenticate(self, handshake: Handshake) -> Unproven:
        """Compare the peer's certificate with its Hello. Raises AuthenticationError if it is missing or names another node."""
        if not handshake.secure:
            raise AuthenticationError("it connected without TLS, but security.auth = mtls requires a certificate")
        if handshake.certificate is None and handshake.has_certificate and not handshake.dialled:
            return Unproven(is_program=True)
        if handshake.certificate is None:
            raise AuthenticationError("it has no certificate that names a node (URI hypercache://CLUSTER/NODE)")
        return super().authenticate(handshake)
