"""Outbound links: connection, handshake, fallback to the base protocol, and reconnection with backoff."""

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred, maybeDeferred
from twisted.internet.endpoints import HostnameEndpoint
from twisted.internet.error import ConnectError, ConnectingCancelledError, DNSLookupError
from twisted.internet.error import ConnectionRefusedError as PortClosedError
from twisted.internet.error import TimeoutError as ConnectTimeoutError
from twisted.internet.protocol import Factory
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from hypercache.backoff import Backoff
from hypercache.errors import AuthenticationError, LinkLostError, PassingError, PeerAbsentError
from hypercache.limits import CONNECT_TIMEOUT_SECONDS, JOIN_TIMEOUT_SECONDS, RECONNECT_FIRST_SECONDS, RECONNECT_MAX_SECONDS
from hypercache.net.addresses import parse_address
from hypercache.net.peers.factory import PeerFactory, PeerLink
from hypercache.net.peers.handshake import HELLO_TIMED_OUT, HelloUnsupportedError
from hypercache.net.peers.protocol import CONNECTION_LOST, ExpectedPeer
from hypercache.net.tls.errors import CLOSED_IN_HANDSHAKE
from hypercache.net.tls.names import check_name
from hypercache.net.tls.port import peer_certificate, peer_identity

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Coroutine

    from hypercache.net.reactor.interfaces import IReactor


_log = Logger()

DUPLICATE_LINK: Final = "a link to that node already exists"
"""The reason for dropping one of two links, as happens when two nodes dial each other at once."""

_ABSENCES: Final = (ConnectError, ConnectingCancelledError, DNSLookupError, HelloUnsupportedError, PeerAbsentError)
"""How an attempt fails if no node is at the address, or the node is starting or stopping."""
_ABSENT_ENDINGS: Final = (CONNECTION_LOST, HELLO_TIMED_OUT, CLOSED_IN_HANDSHAKE)
"""How a new link ends if its peer is starting or stopping."""
_REASONS_COUNT: Final = 8
_NEXT_ADDRESS_SECONDS: Final = 0.03
"""The wait before the next address of a host is tried. Twisted reports a refusal only after it, and a failover waits for that."""


class _OneLink(Factory):
    """Factory that returns an existing link as the protocol of an outbound connection."""

    noisy = False

    def __init__(self, link: PeerLink) -> None:
        self._link = link

    def buildProtocol(self, addr: Any) -> PeerLink:
        return self._link


class Dialer:
    """Opens links to addresses.

    The retry delay starts at ``first_seconds`` and doubles up to ``max_seconds``. ``secure`` takes a protocol factory and a host,
    and wraps the factory in client TLS; None disables TLS.
    """

    def __init__(
        self,
        factory: PeerFactory,
        reactor: IReactor,
        rng: random.Random,
        *,
        first_seconds: float = RECONNECT_FIRST_SECONDS,
        max_seconds: float = RECONNECT_MAX_SECONDS,
        connect_timeout: float = CONNECT_TIMEOUT_SECONDS,
        endpoint_for: Callable[[str, int], Any] | None = None,
        secure: Callable[[Factory, str], Any] | None = None,
    ) -> None:
        self._factory = factory
        self.reactor = reactor
        self._rng = rng
        self._backoff = Backoff(first_seconds, max_seconds)
        self._connect_timeout = connect_timeout
        self._endpoint_for = endpoint_for or self._tcp
        self._secure = secure

    @property
    def base_peers_allowed(self) -> bool:
        """Whether links to base peers, which do not support Hello, are allowed."""
        terms, gate = self._factory.terms, self._factory.gate
        if gate is not None and gate.requires_proof:
            return False
        return self._secure is None and terms is not None and not terms.provider.required

    def wait_seconds(self, failures: int) -> float:
        """Return the retry delay after this many consecutive failures."""
        return self._backoff.jittered(failures, self._rng)

    async def open(
        self, address: str, expected_id: int, *, base_peer: bool, endpoint: Any = None, server_name: str = ""
    ) -> PeerLink:
        """Open a link and return it after the handshake.

        ``expected_id`` is the expected node id, or 0 for any. With ``base_peer``, no Hello is sent. ``endpoint`` replaces the TCP
        connection to the address, which may then be empty. Raises HelloUnsupportedError if the peer does not support Hello, and
        another HyperCacheError for other failures.

        With TLS, the peer must prove its identity before anything is sent. Its certificate must be for ``server_name``. Without
        that argument it must be for the host of the address, unless it names a node or the auth provider requires a proof.
        """
        host, port = parse_address(address) if address or endpoint is None else ("", 0)
        link = PeerLink(self._factory, dialled=True)
        link.expected_peer = ExpectedPeer(address, expected_id)
        factory: Any = _OneLink(link)
        if self._secure is not None:
            factory = self._secure(factory, server_name or host)
        link.machine.dial()
        try:
            await self._connect(endpoint or self._endpoint_for(host, port), factory)
        except BaseException:
            link.machine.lose()
            raise
        if base_peer and not link.may_be_base:
            link.lose("it cannot authenticate")
            raise HelloUnsupportedError("it does not support Hello, and so cannot authenticate")
        try:
            if self._secure is not None:
                await link.when_secured()
                if server_name or not self._is_identified_by_handshake(link):
                    _check_server(link, server_name or host)
            if base_peer:
                link.become_base()
            else:
                await link.negotiate()
        except BaseException as error:
            link.lose(str(error) or "the attempt was cancelled")
            if type(error) is LinkLostError and link.ending in _ABSENT_ENDINGS:
                raise PeerAbsentError(str(error)) from error
            raise
        return link

    async def _connect(self, endpoint: Any, factory: Factory) -> None:
        """Connect, and try once more if this node was stalled at the timeout. Its timers then run before it polls the socket."""
        deadline = self.reactor.seconds() + self._connect_timeout
        is_stalled = False

        def check() -> None:
            nonlocal is_stalled
            is_stalled = self.reactor.seconds() >= deadline

        timer = self.reactor.callLater(self._connect_timeout / 2, check)
        try:
            await maybeDeferred(endpoint.connect, factory)
        except ConnectTimeoutError:
            if not is_stalled:
                raise
            await maybeDeferred(endpoint.connect, factory)
        finally:
            if timer.active():
                timer.cancel()

    def _is_identified_by_handshake(self, link: PeerLink) -> bool:
        terms = self._factory.terms
        return terms is not None and (terms.provider.required or peer_identity(link.transport) is not None)

    def _tcp(self, host: str, port: int) -> Any:
        return HostnameEndpoint(self.reactor, host, port, timeout=self._connect_timeout, attemptDelay=_NEXT_ADDRESS_SECONDS)


def _check_server(link: PeerLink, name: str) -> None:
    """Raise AuthenticationError if the peer's certificate is for another host. Nothing that the peer has sent is read then."""
    try:
        check_name(peer_certificate(link.transport), name)
    except AuthenticationError as error:
        link.cut(str(error))
        raise


class Reconnector:
    """Maintains a link to one address, reconnecting until stopped."""

    def __init__(
        self,
        address: str,
        expected_id: int,
        dialer: Dialer,
        introduce: Callable[[PeerLink, str], Coroutine[Deferred[Any], Any, None]],
        may_be_absent: Callable[[], bool] = lambda: False,
        on_refusal: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_refusal = on_refusal  # called when no process listens at the address, or a firewall rejects the connection
        self.address = address
        self.link: PeerLink | None = None  # None while disconnected
        self.is_introducing = False  # whether the peer may have accepted a new link that is not in `link` yet
        self.sent_hello = False  # the peer has sent Hello before, so never fall back to the base protocol
        self._expected_id = expected_id  # the expected node id; 0 for any
        self._dialer = dialer
        # Takes a connected link and its address, and joins the link to the cluster. Fails if that is refused.
        self._introduce = introduce
        self._may_be_absent = may_be_absent  # whether it is normal that the peer does not answer
        self._base_peer = False
        # When the link was lost, and the errors logged since. Attempts may alternate between several errors.
        self._missing_since = 0.0
        self._reported: deque[str] = deque(maxlen=_REASONS_COUNT)
        self._task: Deferred[None] = Deferred()
        self._link_lost: Deferred[None] = Deferred()
        self._renewing = False
        self._stopped = False

    def start(self) -> None:
        """Connect, and reconnect whenever the link is lost."""
        self._task = ensureDeferred(self._reconnect())
        self._task.addErrback(lambda failure: failure.trap(CancelledError))

    def stop(self) -> None:
        """Stop reconnecting, and close the current link gracefully."""
        self._stopped = True
        if self.link is not None:
            self.link.retire("it is no longer needed")
        else:
            self._task.cancel()

    def renew(self) -> None:
        """Open a second link to replace the current one, whose credentials expire soon."""
        if not self._renewing:
            self._renewing = True
            renewal: Deferred[None] = ensureDeferred(self._renew())
            renewal.addErrback(self._report)
            renewal.addBoth(self._renewed)

    async def _reconnect(self) -> None:
        clock = self._dialer.reactor
        failures = 0
        self._missing_since = clock.seconds()
        while True:
            try:
                link = await self._open()
            except Exception as error:  # noqa: BLE001 - any error may be transient
                failures += 1
                if isinstance(error, PortClosedError):
                    self._on_refusal()
                # Do not log the first failure: the peer may still be starting.
                if failures > 1:
                    self._report(Failure())
            else:
                self._link_lost = Deferred()
                self._follow(link)
                await self._link_lost
                failures = 1
                self._missing_since = clock.seconds()
                self._reported.clear()
            if self._stopped:
                return
            await deferLater(clock, self._dialer.wait_seconds(failures))

    async def _open(self) -> PeerLink:
        try:
            link = await self._dialer.open(self.address, self._expected_id, base_peer=self._base_peer)
        except HelloUnsupportedError:
            # A peer that has sent Hello before is slow or shutting down. A fallback would drop stamps, and with them the order of
            # writes.
            self._base_peer = not self.sent_hello and self._dialer.base_peers_allowed
            raise
        self.is_introducing = True
        try:
            await self._introduce(link, self.address)
        except BaseException as error:
            self._base_peer = False
            was_closed = link.shutdown.is_received or not link.connected_now
            link.lose(str(error) or "the attempt was cancelled")
            if type(error) is LinkLostError and was_closed:
                raise PeerAbsentError(str(error)) from error
            raise
        finally:
            self.is_introducing = False
        self.sent_hello = link.extended
        return link

    async def _renew(self) -> None:
        link = await self._open()
        if self.link is None:
            link.retire("the link that it should replace has already closed")
        else:
            self._follow(link)

    def _renewed(self, result: object) -> None:
        self._renewing = False

    def _follow(self, link: PeerLink) -> None:
        self.link = link
        link.when_lost().addCallback(self._lost, link)

    def _lost(self, _: object, link: PeerLink) -> None:
        if self.link is link:
            self.link = None
            self._link_lost.callback(None)

    def _report(self, failure: Failure) -> None:
        """Log each distinct connection error once. Transient errors, common while nodes join, are logged only if they persist.

        A peer that is absent for a normal reason causes only a warning. So does a second link to a node that is linked already.
        """
        reason = failure.getErrorMessage() or repr(failure.value)
        transient = failure.check(PassingError) and self._dialer.reactor.seconds() < self._missing_since + JOIN_TIMEOUT_SECONDS
        if reason not in self._reported and not transient and not self._stopped:
            self._reported.append(reason)
            is_normal = reason == DUPLICATE_LINK or (isinstance(failure.value, _ABSENCES) and self._may_be_absent())
            level = LogLevel.warn if is_normal else LogLevel.error
            _log.emit(level, "cannot connect to {address}: {reason}", address=self.address, reason=reason)
