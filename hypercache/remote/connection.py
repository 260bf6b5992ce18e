"""The connection of one node to any node of the other cluster."""

from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.python.failure import Failure

from hypercache.errors import RemoteError
from hypercache.remote._limits import REMOTE_DIAL_SECONDS, REMOTE_WINDOW_BYTES
from hypercache.remote.channel import Channel

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import Remote
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.sync.rate_limit import RateLimit

    Dial = Callable[[str], Coroutine[Deferred[Any], Any, PeerLink]]


def ignore(failure: Failure, expected: type[Exception]) -> None:
    """End an expected failure of a Deferred."""
    failure.trap(expected)


def within(seconds: float, clock: IReactorTime, result: Deferred[Any], reason: str) -> Deferred[Any]:
    """Make a Deferred fail with RemoteError if it takes too long."""

    def time_out(outcome: object, _: float) -> object:
        if isinstance(outcome, Failure):
            raise RemoteError(reason)
        return outcome

    return result.addTimeout(max(0.0, seconds), clock, time_out)


class Connection:
    """Connects on demand. ``first`` is the index of the first address to try, so that nodes spread over them.

    ``is_member`` returns whether a node id belongs to this cluster.
    """

    def __init__(
        self, dial: Dial, is_member: Callable[[int], bool], clock: IReactorTime, first: int = 0, pace: RateLimit | None = None
    ) -> None:
        self._dial = dial
        self._is_member = is_member
        self._clock = clock
        self._next = self._next_spare = first
        self._pace = pace
        self._channel: Channel | None = None
        self._address = ""

    async def open(self, remote: Remote) -> Channel:
        """Return the channel. Raises RemoteError if no address answers."""
        if self._channel is not None and self._channel.link.usable and self._address in (*remote.addresses, *remote.advertised):
            return self._channel
        self.close()
        errors = []
        for address in self._addresses_of(remote):
            try:
                connecting = ensureDeferred(self._connect(address, is_given=address in remote.addresses))
                link = await within(REMOTE_DIAL_SECONDS, self._clock, connecting, "timed out")
            except RemoteError as error:
                errors.append(f"{address}: {error}")
            else:
                self._address, self._channel = address, Channel(link, self._clock, REMOTE_WINDOW_BYTES, self._pace)
                return self._channel
        raise RemoteError(f"cannot connect to {'; '.join(sorted(errors))}")

    def _addresses_of(self, remote: Remote) -> Iterator[str]:
        """Yield the operator's addresses, and then one advertised address. Trying more would delay the end of an outage."""
        preferred = remote.addresses or remote.advertised
        for _ in preferred:
            self._next += 1
            yield preferred[(self._next - 1) % len(preferred)]
        if spares := [each for each in remote.advertised if each not in preferred]:
            self._next_spare += 1
            yield spares[self._next_spare % len(spares)]

    async def _connect(self, address: str, *, is_given: bool) -> PeerLink:
        try:
            link = await self._dial(address)
        except CancelledError:
            raise
        except Exception as error:  # noqa: BLE001 - endpoints, TLS and the handshake share no base class
            raise RemoteError(" ".join(str(error).split()).rstrip(".") or type(error).__name__) from None
        if not is_given and self._is_member(link.node_id):
            link.cut("it is a member")
            raise RemoteError("it leads to this cluster; set remote.advertise in the other one")
        return link

    async def ask(self, remote: Remote, request: object, seconds: float, silent: str = "it does not respond") -> Any:
        """Return the result of a request. Raises RemoteError; after a timeout with the reason ``silent``, and closes the link."""
        channel = await self.open(remote)
        began = self._clock.seconds()
        try:
            return await within(seconds, self._clock, channel.request(msgspec.msgpack.encode(request)), silent)
        finally:
            if self._clock.seconds() >= began + seconds:
                self.close()

    def close(self) -> None:
        """Close the link. The next one goes to the next address."""
        channel, self._channel = self._channel, None
        if channel is not None:
            channel.link.cut("it is no longer needed")
