"""Auth provider ``none``: a peer's claimed identity is trusted, unless its certificate contradicts it."""

from math import inf
from typing import TYPE_CHECKING

from zope.interface import implementer

from hypercache.errors import AuthenticationError
from hypercache.interfaces import IAuthentication, IAuthProvider
from hypercache.net.auth.identity import mismatch

if TYPE_CHECKING:
    from hypercache.net.auth.handshake import Handshake


@implementer(IAuthentication)
class Unproven:
    """Authentication result without proofs, session keys or expiry."""

    proof = b""
    keys = None
    expires = inf

    def __init__(self, *, is_program: bool = False) -> None:
        self.is_program = is_program

    def verify(self, proof: bytes) -> bool:
        """Reject any proof, because none is expected."""
        return False


@implementer(IAuthProvider)
class NoAuthProvider:
    """Accepts any peer that can connect."""

    name = "none"
    required = False
    proves = False

    def __init__(self, cluster_id: int = 0) -> None:
        self._cluster_id = cluster_id

    def key_id(self) -> str:
        """Return an empty key id."""
        return ""

    def authenticate(self, handshake: Handshake) -> Unproven:
        """Accept the peer. Raises AuthenticationError if its certificate names another node or cluster."""
        refusal = mismatch(handshake, self._cluster_id)
        if refusal is not None:
            raise AuthenticationError(refusal)
        return Unproven()
