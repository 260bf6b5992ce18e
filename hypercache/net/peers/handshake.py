"""Link handshake: Hello and HelloReply, then AuthProof and AuthResult if the auth provider requires proofs."""

from contextlib import suppress
from math import isnan
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import Logger

from hypercache._hook_results import finished
from hypercache.errors import AuthenticationError, LinkLostError, PassingError, PeerAbsentError
from hypercache.net.auth.gate import Access
from hypercache.net.auth.handshake import Handshake
from hypercache.net.peers.lifecycle import LinkState
from hypercache.net.tls.port import channel_binding, peer_certificate, peer_identity
from hypercache.wire import Capability, ErrorCode, Status
from hypercache.wire.header import HIGHEST_VERSION
from hypercache.wire.messages import PROOF_BYTES, AuthProof, AuthResult, GenericError, Hello, HelloReply

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.python.failure import Failure

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire import Message

_log = Logger()

HANDSHAKE_TYPES: Final = frozenset((Hello.TYPE, HelloReply.TYPE, AuthProof.TYPE, AuthResult.TYPE))

HELLO_TIMED_OUT: Final = "it did not send Hello in time"
"""The `PeerLink.ending` of a link whose peer stayed silent, also in the TLS handshake, as a node does while it loads its data."""

PROOF_REQUIRED: Final = (
    "the port is closed to peers without a credential, because clients must log in or use a private socket; "
    'run hypercache keygen FILE, and set security.auth = "hmac" and security.key_file on all members'
)
"""Why a peer is refused that has shown no credential."""


class HelloUnsupportedError(PassingError):
    """The peer does not support Hello, so it is a base peer."""


class HandshakePolicy(Protocol):
    """Decides which peers may link with this node. Implemented by the cluster membership.

    Attributes:
        provider: the node's `IAuthProvider`.
        failure_delay: seconds to wait before responding to a failed authentication.
        wall: returns the Unix time in seconds.
    """

    provider: Any
    failure_delay: float
    wall: Callable[[], float]

    def hello(self, cls: type[Hello | HelloReply], key_id: str) -> Hello | HelloReply:
        """Build this node's Hello or HelloReply."""
        ...

    def judge(self, link: PeerLink, greeting: Hello | HelloReply) -> str | None:
        """Check the peer's greeting. Return the reason to reject the link, or None to continue."""
        ...

    def renew(self, link: PeerLink) -> None:
        """Handle a link whose credentials expire soon."""
        ...

    def settle(self, link: PeerLink) -> str | None:
        """Decide whether to keep the link of an authenticated peer. Return the reason to close it, or None."""
        ...


class Negotiation:
    """One side of the handshake of one link."""

    __slots__ = (
        "_authentication",
        "_hello",
        "_hello_frame",
        "_link",
        "_outcome",
        "_pending",
        "_policy",
        "_rejection",
        "_reply",
        "_reply_frame",
    )

    def __init__(self, link: PeerLink, policy: HandshakePolicy) -> None:
        self._link = link
        self._policy = policy
        self._hello: Any = None
        self._hello_frame = b""
        self._reply: Any = None
        self._reply_frame = b""
        self._authentication: Any = None
        # Why the peer will be rejected once it has sent its proof.
        self._rejection: str | None = None
        self._outcome: Deferred[None] | None = None
        self._pending: Deferred[Any] | None = None  # the provider's call that the handshake waits for

    @property
    def greeting(self) -> Hello | HelloReply | None:
        """The peer's Hello or HelloReply; None until it arrives."""
        greeting: Hello | HelloReply | None = self._reply if self._link.dialled else self._hello
        return greeting

    @property
    def own_greeting(self) -> Hello | HelloReply | None:
        """This node's Hello or HelloReply; None until it is sent."""
        own_greeting: Hello | HelloReply | None = self._hello if self._link.dialled else self._reply
        return own_greeting

    def start(self) -> Deferred[None]:
        """Send Hello on an outgoing link.

        Returns:
            A Deferred that fires when the link is connected. It fails with `HelloUnsupportedError` if the peer does not support
            Hello, and with `LinkLostError` or `AuthenticationError` if the handshake fails.
        """
        self._outcome = Deferred()
        self._hello = self._policy.hello(Hello, self._policy.provider.key_id())
        self._hello_frame = self._hello.encode_frame()
        self._link.send_frame(self._hello_frame, Hello.TYPE)
        return self._outcome

    def received(self, message: Message, frame: bytes) -> None:
        """Handle a handshake message. ``frame`` is its encoding as received."""
        state = self._link.state
        # Resynchronisation is only for base peers (wire-protocol.md, section 2).
        self._link.decoder.strict = True
        if isinstance(message, Hello) and state is LinkState.HANDSHAKING and not self._link.dialled:
            self._on_hello(message, frame)
        elif isinstance(message, HelloReply) and state is LinkState.HANDSHAKING and self._hello is not None:
            self._on_hello_reply(message, frame)
        elif isinstance(message, AuthProof) and state is LinkState.AUTHENTICATING and not self._link.dialled:
            self._on_auth_proof(message)
        elif isinstance(message, AuthResult) and state is LinkState.AUTHENTICATING and self._link.dialled:
            self._on_auth_result(message)
        else:
            self.fail(LinkLostError(f"{type(message).__name__} arrived out of order"))

    def refused(self, error: GenericError) -> None:
        """Handle a GenericError received during the handshake."""
        if self._link.state is LinkState.AUTHENTICATING or error.error_code == ErrorCode.NOT_AUTHORIZED:
            self.fail(AuthenticationError(f"the peer refuses to authenticate this node (0x{error.error_code:04x})"))
        elif error.error_code == ErrorCode.UNKNOWN_MESSAGE_TYPE:
            self.fail(HelloUnsupportedError("it does not support Hello"))
        else:
            self.fail(LinkLostError(f"it answers Hello with the error 0x{error.error_code:04x}: {error.message}"))

    def expired(self) -> None:
        """Fail the handshake because the current state timed out."""
        if self._pending is not None:
            self.fail(AuthenticationError("the auth provider did not answer in time"))
        elif self._link.state is LinkState.AUTHENTICATING:
            self.fail(AuthenticationError("it did not authenticate in time"))
        elif self._link.dialled and self._outcome is not None:
            self.fail(HelloUnsupportedError("it did not answer Hello"))
        else:
            self.fail(LinkLostError(HELLO_TIMED_OUT))

    def fail(self, error: Exception) -> None:
        """Close the link and fail the handshake with ``error``."""
        link = self._link
        if isinstance(error, AuthenticationError):
            link.factory.metrics.auth_failures += 1
            link.factory.reports.error("authentication with {address} failed: {reason}", address=link.address, reason=str(error))
        link.lose(str(error), fault=isinstance(error, AuthenticationError))
        self._fire_outcome(error)

    def lost(self, reason: str) -> None:
        """Fail the handshake because the connection was lost."""
        if self._pending is not None:
            # A plug-in's canceller must not interrupt the release of the link.
            with suppress(Exception):
                self._pending.cancel()
        if self._reply is None:
            self._fire_outcome(HelloUnsupportedError(f"it closed the connection at Hello: {reason}"))
        else:
            self._fire_outcome(PeerAbsentError(f"the connection was closed during the handshake: {reason}"))

    # Accepting side

    def _on_hello(self, hello: Hello, frame: bytes) -> None:
        self._hello, self._hello_frame = hello, frame
        policy, link = self._policy, self._link
        refusal = policy.judge(link, hello)
        self._reply = policy.hello(HelloReply, hello.key_id)
        self._reply_frame = self._reply.encode_frame()
        # Reply even when rejecting: the reply shows the dialling side why the nodes cannot link.
        link.send_frame(self._reply_frame, HelloReply.TYPE)
        if refusal is not None:
            self.fail(LinkLostError(refusal))
            return
        self._ask(policy.provider.authenticate, self._handshake(), self._take_authentication, self._challenge)

    def _challenge(self) -> None:
        # A rejected peer that names no key may send no proof. The others are rejected after theirs, which hides the reason.
        if self._policy.provider.proves and (self._rejection is None or self._hello.key_id):
            self._link.machine.challenge()
        elif self._rejection is not None:
            self._refuse(self._rejection, GenericError(ErrorCode.NOT_AUTHORIZED, 0, "not authorized"))
        else:
            self._complete()

    def _on_auth_proof(self, proof: AuthProof) -> None:
        if self._rejection is None:
            self._verify(proof.proof, self._send_result)
        else:
            self._send_result()

    def _send_result(self) -> None:
        if self._rejection is not None:
            self._refuse(self._rejection, AuthResult(Status.ERROR, ErrorCode.NOT_AUTHORIZED, bytes(PROOF_BYTES)))
            return
        self._link.send_frame(AuthResult(Status.SUCCESS, 0, self._authentication.proof).encode_frame(), AuthResult.TYPE)
        self._complete()

    def _refuse(self, reason: str, response: Message) -> None:
        """Reject the peer without giving the reason, and after a delay that slows down key guessing."""
        link = self._link
        link.stop_reading()
        link.extend_deadline(self._policy.failure_delay)
        link.factory.clock.callLater(self._policy.failure_delay, self._send_rejection, reason, response)

    def _send_rejection(self, reason: str, response: Message) -> None:
        if self._link.connected_now:
            self._link.send_frame(response.encode_frame(), response.TYPE)
            self.fail(AuthenticationError(reason))

    # Dialling side

    def _on_hello_reply(self, reply: HelloReply, frame: bytes) -> None:
        self._reply, self._reply_frame = reply, frame
        policy, link = self._policy, self._link
        refusal = policy.judge(link, reply)
        if refusal is not None:
            self.fail(LinkLostError(refusal))
            return
        self._ask(policy.provider.authenticate, self._handshake(), self._take_authentication, self._send_proof)

    def _send_proof(self) -> None:
        if self._rejection is None and self._policy.provider.proves:
            self._link.send_frame(AuthProof(self._authentication.proof).encode_frame(), AuthProof.TYPE)
            self._link.machine.challenge()
        else:
            self._conclude()

    def _on_auth_result(self, result: AuthResult) -> None:
        if result.status != Status.SUCCESS:
            self.fail(AuthenticationError("the peer refuses this node's proof: another key, or one that is not valid there"))
        else:
            self._verify(result.proof, self._conclude)

    def _conclude(self) -> None:
        if self._rejection is None:
            self._complete()
        else:
            self.fail(AuthenticationError(self._rejection))

    # Both sides

    def _ask(self, method: Callable[[Any], Any], argument: object, take: Callable[[Any], None], then: Callable[[], None]) -> None:
        """Call the provider, wait for its result, pass that to ``take``, and continue. An exception sets `_rejection`."""
        link = self._link
        answers: list[None] = []
        call = maybeDeferred(method, argument).addCallback(finished).addCallback(take).addErrback(self._take_failure)
        call.addCallback(answers.append)
        if answers:
            then()
            return

        def resume(_: None) -> None:
            self._pending = None
            if not link.ended:
                then()
                link.release_input()

        def cut(failure: Failure) -> None:
            _log.failure("the handshake with {address} failed", failure, address=link.address)
            link.cut("its handshake failed")

        link.hold_input()
        self._pending = call.addCallback(resume).addErrback(cut)

    def _verify(self, proof: bytes, then: Callable[[], None]) -> None:
        self._ask(self._authentication.verify, proof, self._take_verdict, then)

    def _take_authentication(self, authentication: Any) -> None:
        keys = authentication.keys
        if isnan(authentication.expires) or not (keys is None or len(keys) == 2):
            raise TypeError("an IAuthentication needs a time in expires, and None or two keys in keys")
        self._authentication = authentication

    def _take_verdict(self, is_valid: object) -> None:
        if is_valid not in (True, False, None):
            raise TypeError(f"verify must return True or False, and not a {type(is_valid).__name__}")
        if is_valid:
            return
        if self._link.dialled:
            raise AuthenticationError("the listener's proof is wrong: it does not hold the key")
        raise AuthenticationError("its proof is wrong: another key, or the greeting was altered in transit")

    def _take_failure(self, failure: Failure) -> None:
        error = failure.value
        self._rejection = str(error) if isinstance(error, AuthenticationError) else f"the auth provider has failed: {error!r}"

    def _handshake(self) -> Handshake:
        transport = self._link.transport
        return Handshake(
            dialled=self._link.dialled,
            hello=self._hello,
            hello_frame=self._hello_frame,
            reply=self._reply,
            reply_frame=self._reply_frame,
            certificate=peer_identity(transport),
            secure=self._link.secure,
            binding=channel_binding(transport),
            now=self._policy.wall(),
            has_certificate=peer_certificate(transport) is not None,
        )

    def _complete(self) -> None:
        """Switch the link to version 0x02, unless the peer lacks a credential, or the policy drops the link."""
        link = self._link
        link.check_credential(self._authentication)
        if link.access is Access.REFUSED:
            if not link.dialled:
                link.send_frame(GenericError(ErrorCode.NOT_AUTHORIZED, 0, PROOF_REQUIRED).encode_frame(), GenericError.TYPE)
            self.fail(AuthenticationError(PROOF_REQUIRED))
            return
        refusal = self._policy.settle(link)
        if refusal is not None:
            self.fail(PassingError(refusal))
            return
        capabilities = Capability(self._hello.capabilities & self._reply.capabilities)
        max_frame = min(self._hello.max_frame, self._reply.max_frame)
        try:
            link.establish(capabilities, self._authentication, max_frame)
        except AuthenticationError as error:
            self.fail(error)
            return
        self._fire_outcome(None)

    def _fire_outcome(self, error: Exception | None) -> None:
        outcome, self._outcome = self._outcome, None
        if outcome is None:
            return
        if error is None:
            outcome.callback(None)
        else:
            outcome.errback(error)


def supports_our_version(greeting: Hello | HelloReply) -> bool:
    """Return whether the peer supports this node's protocol version."""
    return greeting.lowest_version <= HIGHEST_VERSION <= greeting.highest_version
