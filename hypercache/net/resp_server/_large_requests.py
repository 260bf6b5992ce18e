"""Admits the large requests of clients a few at a time, so that their copies fit into the free memory."""

from typing import TYPE_CHECKING, Any, NamedTuple

from hypercache.limits import REQUEST_UNCHECKED_BYTES
from hypercache.net._limits import (
    CLIENT_COPIES_COUNT,
    LARGE_REQUEST_POLL_SECONDS,
    LARGE_REQUEST_TURN_SECONDS,
    LARGE_REQUEST_WAIT_SECONDS,
    LARGE_REQUESTS_SHARE,
)
from hypercache.resp.parser import DOES_NOT_FIT

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.resp_server.protocol import ClientProtocol


class _Request(NamedTuple):
    size: int
    since: float


class LargeRequests:
    """The requests that are being received or run, and those that wait for their turn, in order.

    ``fits`` returns whether the process may allocate some bytes, and ``may_fit`` whether it could once it is idle.
    """

    def __init__(self, clock: IReactorTime, fits: Callable[[int], bool], may_fit: Callable[[int], bool]) -> None:
        self._clock = clock
        self._fits = fits
        self._may_fit = may_fit
        self._running: dict[ClientProtocol, _Request] = {}
        self._waiting: dict[ClientProtocol, _Request] = {}
        self._timer: Any = None
        self._moved_at = 0.0  # when the latest waiting request has begun

    def admit(self, client: ClientProtocol, size: int, received: int) -> bool:
        """Return False if a request cannot fit. If it has to wait, stop reading from its client."""
        if not self._may_fit(CLIENT_COPIES_COUNT * size - received):
            return False
        running = self._running.pop(client, None)
        if running is not None and size > running.size:
            # It has further arguments.
            self._running[client] = running._replace(size=size)
        elif not self._waiting and self._has_turn(size):
            self._running[client] = _Request(size, self._clock.seconds())
        elif client not in self._waiting:
            self._waiting[client] = _Request(size, self._clock.seconds())
            client.wait_for_memory(waits=True)
            self._poll_later()
        return True

    def forget(self, client: ClientProtocol) -> None:
        """Drop the request of a closed connection."""
        self._running.pop(client, None)
        self._waiting.pop(client, None)

    def running_bytes(self) -> int:
        """Return the size of the requests that have begun and have no reply. One that is slow to arrive counts once it has."""
        return self._sizes()[0]

    def promised_bytes(self) -> int:
        """Return what the requests that are arriving still need: their rest, and one copy. A stalled one must not block others."""
        oldest, size = self._clock.seconds() - LARGE_REQUEST_TURN_SECONDS, 0
        for client, request in self._running.items():
            if request.since > oldest and client.input_bytes and not client.has_request(or_input=False):
                size += max(0, 2 * request.size - client.input_bytes)
        return size

    def _sizes(self) -> tuple[int, int]:
        """Return `running_bytes`, and what has arrived of the slow requests, whose copies are still to come."""
        oldest, running, slow = self._clock.seconds() - LARGE_REQUEST_TURN_SECONDS, 0, 0
        for client, request in list(self._running.items()):
            if client.has_request(or_input=request.since > oldest):
                running += request.size
            elif client.input_bytes > REQUEST_UNCHECKED_BYTES:
                slow += client.input_bytes
            else:
                del self._running[client]
        return running, slow

    def _has_turn(self, size: int) -> bool:
        running, slow = self._sizes()
        needed = CLIENT_COPIES_COUNT * (LARGE_REQUESTS_SHARE * (size + running) if running else size)
        return self._fits(needed + (CLIENT_COPIES_COUNT - 1) * slow)

    def _may_wait(self, client: ClientProtocol, request: _Request, now: float) -> bool:
        """Return whether a request can still get its turn. The keys may have grown since it began to wait."""
        if not self._may_fit(CLIENT_COPIES_COUNT * request.size - client.input_bytes):
            return False
        return bool(self.running_bytes()) or now < max(request.since, self._moved_at) + LARGE_REQUEST_WAIT_SECONDS

    def _poll_later(self) -> None:
        if self._waiting and self._timer is None:
            self._timer = self._clock.callLater(LARGE_REQUEST_POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._timer, now = None, self._clock.seconds()
        for client, request in list(self._waiting.items()):
            if self._has_turn(request.size):
                self._running[client], self._moved_at = _Request(request.size, now), now
            elif self._may_wait(client, request, now):
                break
            else:
                client.close_with(f"ERR {DOES_NOT_FIT}")
            self._waiting.pop(client, None)
            client.wait_for_memory(waits=False)
        self._poll_later()
