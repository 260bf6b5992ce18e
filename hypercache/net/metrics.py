"""Metrics of the cluster protocol: counters and latencies per message type, and link counters (docs/reference/metrics.md)."""

from collections import defaultdict
from typing import TYPE_CHECKING, Annotated, Any, Final, get_type_hints

from hypercache.net.histogram import PERCENTILES, Latency, LoadedLatency
from hypercache.net.peers.lifecycle import LinkState
from hypercache.wire.message import MessageId

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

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


class _Sum:
    """A counter of a `TotalMeter`."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, total: TotalMeter, owner: type | None = None) -> Any:
        if total is None:
            return self
        return total.others[self._name] + sum(getattr(meter, self._name) for meter in total.links)

    def __set__(self, total: TotalMeter, value: int) -> None:
        total.others[self._name] += value - self.__get__(total)


class TotalMeter(Meter):
    """The metrics of one message type on all links. Counters are summed when read, so a message is counted only once."""

    __slots__ = ("links", "others")

    sent: Any = _Sum()
    received: Any = _Sum()
    errors: Any = _Sum()

    def __init__(self) -> None:
        self.links: set[Meter] = set()  # the meters of the open links
        self.others = dict.fromkeys(("sent", "received", "errors"), 0)  # the counts that are in none of those
        super().__init__()

    def open_link(self) -> Meter:
        """Return a meter that contributes to this one."""
        meter = Meter()
        meter.round_trips.parent, meter.handling.parent = self.round_trips, self.handling
        self.links.add(meter)
        return meter

    def close_link(self, meter: Meter) -> None:
        """Release a link's meter, and keep its counts."""
        self.links.remove(meter)
        for name in self.others:
            self.others[name] += getattr(meter, name)


class LinkMeters(dict[MessageId, Meter]):
    """The meters of one link, by `Message.ID`. `meter` returns one, and creates it at first use."""

    __slots__ = ("_metrics", "meter")

    def __init__(self, metrics: MessageMetrics) -> None:
        self._metrics = metrics
        # It is called per message, so it is a C method instead of a Python function.
        self.meter: Callable[[MessageId], Meter] = self.__getitem__

    def __missing__(self, message_type: MessageId) -> Meter:
        meter = self[message_type] = self._metrics.meter(message_type).open_link()
        return meter

    def close(self) -> None:
        """Release the meters. Later messages count in the totals only."""
        for message_type, meter in self.items():
            self._metrics.meter(message_type).close_link(meter)
        self.clear()
        self.meter = self._metrics.meter


class MessageMetrics(LinkCounters):
    """The metrics of all message types, and the link counters."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._meters: defaultdict[MessageId, TotalMeter] = defaultdict(TotalMeter)
        self.meter = self._meters.__getitem__  # returns the meter of a type

    def __iter__(self) -> Iterator[tuple[str, Meter]]:
        """Yield the class name and `Meter` of each type that was sent or received."""
        for message_type, meter in sorted(self._meters.items(), key=lambda item: (type(item[0]) is str, item[0])):
            yield self.name_of(message_type), meter

    def name_of(self, message_id: MessageId) -> str:
        """Return the name of a message."""
        cls = self._schema.by_id(message_id)
        if cls is not None:
            return self._schema.name_of(cls)
        return message_id if isinstance(message_id, str) else f"Unknown_{message_id:02x}"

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

    def as_numbers(self) -> dict[str, Any]:
        """Return the state as nested numbers, in which the metrics of several processes can be added up."""
        meters = {
            message_type: {
                "counts": {"sent": meter.sent, "received": meter.received, "errors": meter.errors},
                "latencies": {"round_trips": meter.round_trips.as_numbers(), "handling": meter.handling.as_numbers()},
            }
            for message_type, meter in self._meters.items()
        }
        return {"links": self.link_stats(), "meters": meters}

    def load_numbers(self, numbers: Mapping[str, Any]) -> None:
        """Replace the state with one from `as_numbers`. It is for metrics that no link records to."""
        for name, count in numbers["links"].items():
            setattr(self, name, count)
        for message_type, state in numbers["meters"].items():
            latencies = {name: LoadedLatency(each) for name, each in state["latencies"].items()}
            for name, value in (state["counts"] | latencies).items():
                setattr(self.meter(message_type), name, value)

    def get_stats(self) -> dict[str, int | float]:
        """Return `message_stats` and `link_stats` combined."""
        return self.message_stats() | self.link_stats()


def links_by_state(links: Iterable[PeerLink]) -> dict[str, int]:
    """Return how many links are in each state."""
    counts = dict.fromkeys(LinkState, 0)
    for link in links:
        counts[link.state] += 1
    return {state.name.lower(): count for state, count in counts.items()}
