"""Metrics of the cluster protocol: counters and latencies per message type, and link counters (docs/reference/metrics.md)."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Annotated, Final, get_type_hints

from hypercache.net.histogram import PERCENTILES, Latency
from hypercache.net.peers.lifecycle import LinkState

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire.schema import Schema


class LinkCounters:
    """Counters summed over all links. Each is declared here with its help text and appears in every metrics output."""

    auth_failures: Annotated[int, "Failed peer authentications."] = 0
    deadlines_missed: Annotated[int, "Requests that timed out."] = 0
    garbage_bytes: Annotated[int, "Received bytes that were not part of a frame."] = 0
    handshakes_dropped: Annotated[int, "Links dropped at the limit of concurrent handshakes or non-member links."] = 0
    links_broken: Annotated[int, "Links closed because of a malformed or altered frame, or too many errors."] = 0
    links_cut: Annotated[int, "Links aborted because the peer did not read."] = 0
    links_replaced: Annotated[int, "Links closed in favour of another link to the same node."] = 0
    rate_limited: Annotated[int, "Messages delayed or rejected by their link's rate limit."] = 0
    refused_requests: Annotated[int, "Requests and streams not started because too many are open."] = 0
    refused_stream_messages: Annotated[int, "Stream messages rejected because of a full window or too many streams."] = 0
    tls_failures: Annotated[int, "Connections with a TLS error, or that tried TLS on a plaintext port."] = 0
    unexpected_answers: Annotated[int, "Responses that matched no pending request."] = 0


LINK_COUNTERS: Final[dict[str, str]] = {
    name: hint.__metadata__[0] for name, hint in get_type_hints(LinkCounters, include_extras=True).items()
}
"""The help text of each counter, by name."""


class Meter:
    """The metrics of one message type.

    Attributes:
        sent, received: message counts.
        errors: received messages that could not be handled. For GenericError, the number received.
        round_trips: the time from sending a request of this type to reading its response.
        handling: the local time from receiving a message of this type until its response is ready.
    """

    __slots__ = ("errors", "handling", "received", "round_trips", "sent")

    def __init__(self) -> None:
        self.sent = 0
        self.received = 0
        self.errors = 0
        self.round_trips = Latency()
        self.handling = Latency()

    def handled(self, count: int, seconds: float, deferred: int = 0) -> None:
        """Record a batch of received messages. Each counts with the batch's average handling time.

        Args:
            count: the number of messages.
            seconds: their total handling time.
            deferred: how many have deferred responses. The caller records each of those with `took`.
        """
        self.received += count
        if count > deferred:
            self.handling.record(seconds / count, count - deferred)

    def took(self, seconds: float) -> None:
        """Record the handling time of a message whose response was deferred."""
        self.handling.record(seconds)


class MessageMetrics(LinkCounters):
    """The metrics of all message types, and the link counters."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._meters: defaultdict[int, Meter] = defaultdict(Meter)
        # Returns the `Meter` of a type. It is called per message, so it is a C method instead of a Python function.
        self.meter = self._meters.__getitem__

    def __iter__(self) -> Iterator[tuple[str, Meter]]:
        """Yield the class name and `Meter` of each type that was sent or received."""
        for message_type, meter in sorted(self._meters.items()):
            cls = self._schema.by_type(message_type)
            yield cls.__name__ if cls is not None else f"Unknown_{message_type:02x}", meter

    def message_stats(self) -> dict[str, int | float]:
        """Return the metrics of each type, with keys such as ``Heartbeat_sent``.

        The suffixes are ``_sent``, ``_received``, ``_errors``, ``_latency_ms`` (moving average of round trips) and ``_handling_ms``
        (moving average of handling times). Both times also have ``_p50_ms``, ``_p90_ms``, ``_p99_ms``, ``_p999_ms`` and
        ``_slowest_ms``.
        """
        stats: dict[str, int | float] = {}
        for name, meter in self:
            stats[f"{name}_sent"] = meter.sent
            stats[f"{name}_received"] = meter.received
            stats[f"{name}_errors"] = meter.errors
            for kind, latency in (("latency", meter.round_trips), ("handling", meter.handling)):
                stats[f"{name}_{kind}_ms"] = latency.average_seconds * 1000
                for percentile, thousandths in PERCENTILES.items():
                    stats[f"{name}_{kind}_{percentile}_ms"] = latency.percentile(thousandths) * 1000
                stats[f"{name}_{kind}_slowest_ms"] = latency.slowest_seconds * 1000
        return stats

    def link_stats(self) -> dict[str, int]:
        """Return the link counters by name."""
        return {name: getattr(self, name) for name in LINK_COUNTERS}

    def get_stats(self) -> dict[str, int | float]:
        """Return `message_stats` and `link_stats` combined."""
        return self.message_stats() | self.link_stats()


def links_by_state(links: Iterable[PeerLink]) -> dict[str, int]:
    """Return how many links are in each state."""
    counts = dict.fromkeys(LinkState, 0)
    for link in links:
        counts[link.state] += 1
    return {state.name.lower(): count for state, count in counts.items()}
