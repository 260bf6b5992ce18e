"""Heartbeats, sent to each member every 0.5 s by default with this node's CPU load. Silent links are aborted."""

from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

import psutil

from hypercache.cluster._limits import REST_HEARTBEATS_COUNT
from hypercache.errors import RequestError
from hypercache.limits import HEARTBEAT_INTERVAL_SECONDS, LINK_SILENCE_SECONDS
from hypercache.net.reactor.idle import idle_detector_of
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.wire.messages import Heartbeat

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster.nodes.membership import Membership
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire.messages import HeartbeatResponse

LOAD_MAX: Final = 10_000


def cpu_load() -> int:
    """Return the machine's CPU use since the last call, in units of 0.01 %; 0 if it cannot be read."""
    try:
        percent: float = psutil.cpu_percent(None)
    except OSError:
        return 0
    return min(LOAD_MAX, round(percent * 100))


class Heartbeats:
    """Sends heartbeats over every member's link.

    A link is aborted after ``silence`` seconds without traffic, unless this node itself was blocked that long, in which case data
    may be waiting to be read. ``load`` returns the CPU use in units of 0.01 %.

    An idle node skips most heartbeats to a member that recently sent anything other than a heartbeat response.
    """

    def __init__(
        self,
        membership: Membership,
        *,
        clock: IReactorTime,
        wall: Callable[[], float],
        load: Callable[[], int] = cpu_load,
        interval: float = HEARTBEAT_INTERVAL_SECONDS,
        silence: float = LINK_SILENCE_SECONDS,
    ) -> None:
        self._membership = membership
        self._clock = clock
        self._wall = wall
        self._load = load
        self._interval = interval
        self._silence = silence
        # Per link, the number of consecutive heartbeat intervals without traffic.
        self._silent: dict[PeerLink, int] = {}
        # Per link, when the last heartbeat response arrived.
        self._responded_at: WeakKeyDictionary[PeerLink, float] = WeakKeyDictionary()
        self._idle_detector = idle_detector_of(clock)
        self._beats = self._last_load = 0
        self._beat = PeriodicTask(self._send, clock)

    def start(self) -> None:
        """Start sending heartbeats."""
        self._beat.start(self._interval)

    def stop(self) -> None:
        """Stop sending heartbeats."""
        self._beat.stop()

    def _send(self) -> None:
        self._beats += 1
        send_to_all = not self._idle_detector.is_on or not self._beats % REST_HEARTBEATS_COUNT
        if send_to_all:
            self._last_load = self._load()
        message = Heartbeat(self._membership.identity.node_id, int(self._wall() * 1e9), self._last_load)
        now = self._clock.seconds()
        known, self._silent = self._silent, {}
        for link in self._membership.links():
            # Any traffic proves that the peer is alive.
            silence = link.silence(now)
            if silence >= self._interval:
                self._silent[link] = known.get(link, 0) + 1
            if silence > self._silence and 2 * self._silent.get(link, 0) * self._interval > self._silence:
                link.cut(f"nothing was received for {self._silence:g} seconds")
            elif send_to_all or silence >= self._interval or link.last_received == self._responded_at.get(link):
                if link.unanswered_since is None:
                    link.unanswered_since = now
                link.request(message).addCallback(self._on_response, link).addErrback(_unanswered)

    def _on_response(self, response: HeartbeatResponse, link: PeerLink) -> None:
        self._responded_at[link] = link.last_received
        link.unanswered_since = None


def _unanswered(failure: Failure) -> None:
    """Ignore a failed heartbeat. The link's request timeout and the silence check handle it."""
    failure.trap(RequestError)
