"""A leader's state for one follower: log position and in-flight requests (dissertation, section 10.2.1)."""

from collections import deque
from enum import Enum

import msgspec

from hypercache.raft._limits import RAFT_REQUESTS_MAX_COUNT
from hypercache.raft.snapshot import SnapshotMeta


class ProgressState(Enum):
    """The replication mode for a follower."""

    PROBE = "probe"
    """One AppendEntries at a time, to find where the logs match."""
    REPLICATE = "replicate"
    """Pipelined AppendEntries, without waiting for responses."""
    SNAPSHOT = "snapshot"
    """The needed entries are compacted: snapshot chunks, one at a time."""


class Request(msgspec.Struct, frozen=True, gc=False):
    """An in-flight AppendEntries."""

    exchange: int
    prev: int  # its prev_log_index
    last: int  # the index of its last entry; `prev` for a heartbeat
    size: int  # size of its entries in bytes
    tick: int


class Progress:
    """The progress of one follower. ``next_index`` is the first entry to send."""

    __slots__ = (
        "_inflight",
        "_inflight_bytes",
        "_requests",
        "_unmatched",
        "acked_exchange",
        "acked_tick",
        "active",
        "arrival",
        "awaited",
        "chunk_end",
        "chunk_exchange",
        "chunk_last",
        "chunk_tick",
        "commit_sent",
        "due",
        "match",
        "next",
        "offset",
        "paused",
        "since",
        "snapshot",
        "state",
    )

    def __init__(self, next_index: int, since: int = 0) -> None:
        self.match = 0  # the highest index known to be durable on the follower
        self.arrival = 0  # rank of that acknowledgement among those of all followers
        self.next = next_index  # the next index to send
        self.state = ProgressState.PROBE
        self.paused = False  # whether a probe or a snapshot chunk is in flight
        self.due = True  # whether the next flush must send it something, as a heartbeat or to confirm a read
        self.active = True  # whether it has responded since the last quorum check
        self.acked_exchange = 0  # the latest request that it answered in this term
        self.acked_tick = -1  # the tick at which that request was sent
        self.awaited = 0  # the highest index whose commit the follower waits for
        self.commit_sent = 0  # the commit index that it will know once all messages arrive
        # The last exchange before this object was created. Responses to that and earlier requests are stale.
        self.since = since
        self.snapshot = SnapshotMeta()  # the snapshot being sent
        # `offset`: start of the next chunk, in bytes.
        # `chunk_end`: end of the chunk in flight.
        # `chunk_exchange`: its exchange number; 0 if none is in flight.
        # `chunk_tick`: when it was sent.
        self.offset = self.chunk_end = self.chunk_exchange = self.chunk_tick = 0
        self.chunk_last = False  # whether that is the last chunk
        self._requests: deque[Request] = deque()
        # The requests with entries. Their window space is freed by any response that acknowledges those entries.
        self._inflight: deque[Request] = deque()
        self._inflight_bytes = 0
        # Abandoned requests whose responses may still arrive. A response without an exchange number is matched by order, and must
        # not be attributed to a later request.
        self._unmatched = 0

    def probe(self, next_index: int) -> None:
        """Switch to probing."""
        self.state = ProgressState.PROBE
        self.next = max(next_index, self.match + 1)
        self.paused = False
        self._forget()

    def send_snapshot(self, snapshot: SnapshotMeta) -> None:
        """Start sending a snapshot."""
        self.state = ProgressState.SNAPSHOT
        self.snapshot = snapshot
        self.offset = self.chunk_exchange = 0
        self.paused = False
        self._forget()

    def lost(self) -> None:
        """Drop all in-flight requests and restart from the follower's last known position."""
        if self.state is ProgressState.SNAPSHOT:
            self.paused = False
            self.chunk_exchange = 0
            self._forget()
        else:
            self.probe(self.match + 1 if self.state is ProgressState.REPLICATE else self.next)
        self._unmatched = 0

    def window_open(self, max_count: int, max_bytes: int) -> bool:
        """Return whether the window allows another AppendEntries. The last one may exceed the byte limit.

        Bytes count until they are durable, requests only until they have arrived. So a follower with a hung disk gets entries.
        """
        inflight = self._inflight
        has_room = len(inflight) < max_count or inflight[-max_count].exchange <= self.acked_exchange
        return has_room and self._inflight_bytes < max_bytes

    def sent(self, request: Request) -> None:
        """Record a sent AppendEntries."""
        self._requests.append(request)
        if request.size:
            self._inflight.append(request)
            self._inflight_bytes += request.size
        if len(self._requests) > RAFT_REQUESTS_MAX_COUNT:
            self._requests.popleft()
            self._unmatched += 1

    def answered(self, exchange: int) -> Request | None:
        """Return the request for a response, and drop earlier ones, which it supersedes. Exchange 0 means the oldest."""
        requests = self._requests
        if not exchange and self._unmatched:
            self._unmatched -= 1
            return None
        if not requests or 0 < exchange < requests[0].exchange:
            return None
        while requests:
            request = requests.popleft()
            if exchange in (0, request.exchange):
                return request
        return None

    def matched(self, index: int) -> bool:
        """Record that the follower has the log up to ``index``. Return whether `match` advanced."""
        inflight = self._inflight
        while inflight and inflight[0].last <= index:
            self._inflight_bytes -= inflight.popleft().size
        if index >= self.next:
            self.next = index + 1
        if index <= self.match:
            return False
        self.match = index
        return True

    def replicate(self) -> None:
        """Switch to pipelined replication, starting after `match`."""
        self.state = ProgressState.REPLICATE
        self.next = self.match + 1
        self.paused = False
        self._forget()

    def _forget(self) -> None:
        self._unmatched += len(self._requests)
        self._requests.clear()
        self._inflight.clear()
        self._inflight_bytes = 0
