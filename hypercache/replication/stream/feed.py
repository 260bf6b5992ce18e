"""What the feeds to members (`unit_feed`) and to base peers (`base_feed`) have in common: an outbox, a send window and a back-off.

A request always has the record's state at send time. Each response, matched by request number, frees space in the window.
"""

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, ClassVar, Final, NamedTuple

from hypercache.backoff import Backoff
from hypercache.changes.message_builder import RequestBuilder
from hypercache.changes.outbox import Change, Outbox
from hypercache.limits import (
    REPLICATION_OUTBOX_MAX_COUNT,
    REPLICATION_RETRY_FIRST_MS,
    REPLICATION_RETRY_MAX_MS,
    REPLICATION_WINDOW_BYTES,
    REPLICATION_WINDOW_COUNT,
)
from hypercache.replication.send_window import SendWindow
from hypercache.replication.stream.request_writer import RequestWriter, Sent
from hypercache.wire import ErrorCode, Message, Status
from hypercache.wire.messages import GenericError, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

_RETRYABLE: Final = frozenset((ErrorCode.RATE_LIMITED, ErrorCode.NOT_LEADER, ErrorCode.STALE_RING, ErrorCode.SHUTTING_DOWN))
_BACKOFF_MS: Final = Backoff(REPLICATION_RETRY_FIRST_MS, REPLICATION_RETRY_MAX_MS)


class FeedLimits(NamedTuple):
    """The limits of one feed."""

    max_frame: int  # the largest payload that the peer accepts, in bytes
    window_count: int = REPLICATION_WINDOW_COUNT  # requests in flight
    window_bytes: int = REPLICATION_WINDOW_BYTES
    outbox_count: int = REPLICATION_OUTBOX_MAX_COUNT  # queued keys. Beyond it, the feed overflows


class Feed(ABC):
    """Chooses the next requests for one peer, and what to send again after a response.

    Args:
        reference_to: as in `RequestBuilder`.

    Attributes:
        extended: whether the peer speaks version 0x02, and gets stamps, floors and tombstones.
        outbox: the queued keys.
        framer: encodes the requests.
        writer: numbers the requests and adds them to the window.
        window: the requests in flight.
        overflowed: whether the peer lacks changes until it has compared its copies.
        attempts: number of consecutive failures, which determines the back-off.
        retry_at_ms: when refused changes are retried, in Unix milliseconds; 0 if there are none.
        refused: number of requests that the peer has answered with an error.
        failures: number of times that the peer may not have applied a request.
        copies: number of full copies started. Only base peers get them.
    """

    extended: ClassVar[bool]

    def __init__(self, limits: FeedLimits, reference_to: Callable[[bytes], bytes | None] | None = None) -> None:
        self.outbox: Outbox[str] = Outbox(limits.outbox_count)
        self.framer = RequestBuilder(extended=self.extended, max_frame=limits.max_frame, reference_to=reference_to)
        self.window: SendWindow[Sent] = SendWindow(limits.window_count, limits.window_bytes)
        self.writer = RequestWriter(self.framer, self.window)
        self.overflowed = False
        self.attempts = self.retry_at_ms = 0
        self.refused = self.failures = self.copies = 0

    @property
    @abstractmethod
    def has_unsent(self) -> bool:
        """Whether changes are queued or waiting for a retry."""

    @property
    @abstractmethod
    def has_background(self) -> bool:
        """Whether existing records are yet to be sent: a backfill, or a base peer's full copy."""

    @abstractmethod
    def changed(self, store: str, whole: Mapping[bytes, Change], deadlines: Mapping[bytes, Change] | None = None) -> None:
        """Queue changed keys."""

    @abstractmethod
    def acknowledged(self, number: int) -> None:
        """Handle a success response."""

    @abstractmethod
    def on_failure(self, number: int, response: Message | None, now_ms: int) -> None:
        """Handle any other response. It is None if none arrived and the outcome is unknown."""

    @abstractmethod
    def retry_now(self, now_ms: int) -> None:
        """Retry with the next send, without waiting for the back-off."""

    @property
    def is_in_sync(self) -> bool:
        """Whether everything has been sent and acknowledged."""
        return not (self.window.requests or self.retry_at_ms or self.overflowed) and self.is_idle

    @property
    def is_idle(self) -> bool:
        """Whether nothing is queued, now or for a retry. Requests may still be in flight."""
        return not (self.has_unsent or self.has_background)

    @property
    def is_behind(self) -> bool:
        """Whether the peer may lack changes even after all requests in flight."""
        return self.has_unsent or self.overflowed

    @property
    def backs_off(self) -> bool:
        """Whether the peer has refused changes, and has not accepted them since."""
        return self.attempts > 0

    @property
    def waiting(self) -> int:
        """Number of queued keys. For an offline member, these are its hints."""
        return len(self.outbox)

    @property
    def oversized(self) -> int:
        """Number of records too large for the peer's frames."""
        return self.framer.oversized


def backoff_ms(attempts: int) -> int:
    """Return the delay after a failure that follows ``attempts`` others."""
    return int(_BACKOFF_MS.delay(max(0, attempts)))


def is_success(response: object) -> bool:
    """Return True if a response says that the peer has accepted the request."""
    return isinstance(response, ReplicateResponse) and response.status == Status.SUCCESS


def is_full(response: object) -> bool:
    """Return True if a response says that the peer has no memory for the records."""
    return (
        isinstance(response, ReplicateResponse)
        and response.status == Status.RETRY_LATER
        and response.error_code == ErrorCode.CLUSTER_FULL
    )


def is_retryable(response: Message) -> bool:
    """Return True if a refusal is temporary."""
    if isinstance(response, ReplicateResponse):
        return response.status == Status.RETRY_LATER
    return isinstance(response, GenericError) and response.error_code in _RETRYABLE
