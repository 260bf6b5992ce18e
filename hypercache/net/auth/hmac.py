"""Auth provider ``hmac``: mutual proof of a pre-shared key, and derived signing keys (wire-protocol.md, section 3).

The dialler chooses the key and names it in Hello. The listener looks it up, and both sides prove that they hold it. A key file can
mix three kinds of key:

- A *shared* key is held by all members. It proves that a node is a member, but not which one.
- A *bound* key is used for dialling by one node only, and a listener must hold the keys of all nodes that it accepts. It proves the
  dialler's identity only if the other holders are trusted, because a listener could impersonate the dialler. Of the listener it
  proves only that it has the dialler's key. Bound keys therefore suit nodes that dial but are never dialled, such as proxies: each
  holds only its own key and cannot impersonate another. To authenticate every node individually, use certificates (``mtls``).
- A *program's* key reaches only the messages of plug-ins. The program holds no other key.

A node that has a valid bound key must use it. It is rejected with a shared key, or any holder of that key could impersonate it.

The newest key is used, and every valid key is accepted. To rotate, add the new key to all files before it becomes valid, and let
the old one expire after all nodes use the new one. To tolerate clock skew, keys are accepted slightly outside their validity
period; a node relies on that only if it has no other key.
"""

from typing import TYPE_CHECKING, Final

from zope.interface import implementer

from hypercache.errors import AuthenticationError
from hypercache.interfaces import IAuthentication, IAuthProvider
from hypercache.net.auth.credentials import ANY_NODE, Keyring, NodeCredential, instant
from hypercache.net.auth.identity import is_valid_for, mismatch
from hypercache.wire import Capability
from hypercache.wire.signing import DIALLER, LISTENER, SessionKeys, derive_keys, proof, verify_proof

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.auth.handshake import Handshake

_BINDING_BYTES: Final = 32
_REVOKED_KEY_SECONDS: Final = 3.0
"""How long a link stays open after its key is deleted, so that the peer can replace it with a link that uses another key."""


@implementer(IAuthentication)
class SharedKeyAuthentication:
    """The proofs and session keys of one link."""

    __slots__ = ("_binding", "_expiry", "_peer_role", "_session", "is_program", "keys", "name", "proof")

    def __init__(
        self, session: SessionKeys, *, dialled: bool, binding: bytes, signing: bool, expiry: Callable[[], float], program: str
    ) -> None:
        own_role, self._peer_role = (DIALLER, LISTENER) if dialled else (LISTENER, DIALLER)
        sends, receives = (session.dialler, session.listener) if dialled else (session.listener, session.dialler)
        self._session = session
        self._binding = binding  # the 32-byte TLS channel binding; empty without TLS
        self.proof = proof(session, own_role, binding)
        self.keys = (sends, receives) if signing else None  # signing key and verification key, or None
        self._expiry = expiry
        self.name = program  # empty for a member's key
        self.is_program = bool(program)

    @property
    def expires(self) -> float:
        """When the link must be replaced, in Unix seconds. It changes if the link's key is revoked."""
        return self._expiry()

    def verify(self, proof: bytes) -> bool:
        """Verify the peer's proof in constant time."""
        return verify_proof(self._session, self._peer_role, proof, self._binding)


@implementer(IAuthProvider)
class SharedKeyProvider:
    """Accepts nodes that prove possession of a key."""

    name = "hmac"
    required = True
    proves = True

    def __init__(
        self,
        keys: Callable[[], Keyring],
        node_id: int,
        wall: Callable[[], float],
        *,
        skew: float,
        signing: bool = True,
        cluster_id: int = 0,
    ) -> None:
        self._keys = keys  # returns the current keyring
        self._node_id = node_id
        self._wall = wall
        self._skew = skew  # tolerated clock skew, in seconds
        self._signing = signing  # whether to sign over TLS too, if the peer agrees; always on without TLS
        self._cluster_id = cluster_id  # the configured cluster id, checked against peer certificates; 0 for none

    def key_id(self) -> str:
        """Return the id of the key to use now; empty if none is valid, which makes `authenticate` fail."""
        chosen = self._keys().choose(self._node_id, self._wall(), self._skew)
        return chosen.key_id if chosen is not None else ""

    def usable_until(self) -> float:
        """Return when this node will have no valid key, in Unix seconds. Keys whose periods overlap succeed each other."""
        keys, now = self._keys(), self._wall()
        candidates = sorted(keys.usable_by(self._node_id), key=lambda each: each.valid_from)
        end = 0.0
        for each in candidates:
            if each.valid_from <= max(now, end + self._skew):
                end = max(end, each.valid_to)
        return end

    def authenticate(self, handshake: Handshake) -> SharedKeyAuthentication:
        """Derive the session keys from the key that the dialler names. Raises AuthenticationError if that is not acceptable."""
        refusal = mismatch(handshake, self._cluster_id)
        if refusal is not None:
            raise AuthenticationError(refusal)
        signing = self._signs(handshake)
        credential = self._credential(handshake)
        session = derive_keys(
            credential.key, handshake.hello.nonce, handshake.reply.nonce, handshake.hello_frame, handshake.reply_frame
        )
        return SharedKeyAuthentication(
            session,
            dialled=handshake.dialled,
            binding=handshake.binding,
            signing=signing,
            expiry=self._watch(credential, self._expiry(credential, handshake)),
            program=credential.program,
        )

    def _watch(self, credential: NodeCredential, expires: float) -> Callable[[], float]:
        """Return a function that gives a link's expiry: ``expires``, or an earlier time once its key is deleted or changed."""

        def current_expiry() -> float:
            nonlocal expires
            if self._keys().find(credential.key_id) != credential:
                expires = min(expires, self._wall() + _REVOKED_KEY_SECONDS)
            return expires

        return current_expiry

    def _expiry(self, credential: NodeCredential, handshake: Handshake) -> float:
        """Return when a link must be replaced, in Unix seconds.

        The dialler replaces it before its key expires. The listener's clock may be ahead, so it allows for skew and does not close
        the link first.
        """
        if handshake.dialled and handshake.now < credential.valid_to:
            return credential.valid_to
        return credential.valid_to + self._skew

    def _signs(self, handshake: Handshake) -> bool:
        """Return whether the link's frames are signed: always without TLS, and over TLS if both sides enable it."""
        own_signs = bool(handshake.own.capabilities & Capability.SIGNING)
        peer_signs = bool(handshake.peer.capabilities & Capability.SIGNING)
        if handshake.secure:
            if len(handshake.binding) != _BINDING_BYTES:
                raise AuthenticationError("the TLS session has no channel binding for the proofs")
            return own_signs and peer_signs and self._signing
        if not (own_signs and peer_signs):
            raise AuthenticationError(f"{'it' if own_signs else 'this node'} does not sign frames, and there is no TLS instead")
        return True

    def _credential(self, handshake: Handshake) -> NodeCredential:
        """Return the key that the dialler names. Raises AuthenticationError if it is unknown, not valid now or another node's."""
        key_id, dialler, now, skew = handshake.hello.key_id, handshake.hello.node_id, handshake.now, self._skew
        if not key_id:
            raise AuthenticationError("this node has no key that is valid now" if handshake.dialled else "it names no key")
        keys = self._keys()
        credential = keys.find(key_id)
        # The id comes from the peer. Quoting it prevents log injection.
        if credential is None:
            raise AuthenticationError(f"key {key_id!r} is unknown here")
        if now < credential.valid_from - skew:
            raise AuthenticationError(f"key {key_id!r} is not valid before {instant(credential.valid_from)}")
        if not credential.valid(now, skew):
            raise AuthenticationError(f"key {key_id!r} expired at {instant(credential.valid_to)}")
        if credential.node_id != ANY_NODE and not is_valid_for(credential.node_id, handshake.hello):
            raise AuthenticationError(f"key {key_id!r} belongs to node {credential.node_id}, but node {dialler} uses it")
        if credential.node_id == ANY_NODE and keys.bound(dialler, now, skew):
            raise AuthenticationError(f"node {dialler} has a key of its own, and uses the shared key {key_id!r}")
        return credential
