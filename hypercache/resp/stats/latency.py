"""LATENCY commands: events above ``latency-monitor-threshold``, and per-command histograms."""

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.replies import array, bulk, integer, mapping, text, verbatim
from hypercache.resp.table import Command, CommandFunction, command, container

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.resp.session import Session

_GROUP: Final = "server"
_BAR_WIDTH: Final = 56
_SAMPLES_COUNT: Final = 160
"""Samples kept per event, as in Redis."""
_COMMAND_EVENTS: Final = frozenset(("command", "fast-command"))
_MAY_BE_COMMAND: Final = frozenset(("command", "script", "event-loop"))


class Latencies:
    """Latency spikes by event: ``fast-command``, ``command`` (all other commands), ``cluster-wait``, and the names of pauses."""

    def __init__(self) -> None:
        self.threshold_ms = 0  # minimum duration to record; 0 disables the monitor
        # Samples by event: Unix time in seconds, and the longest duration in that second in milliseconds.
        self.events: dict[str, deque[tuple[int, int]]] = {}
        self._max_ms: dict[str, int] = {}
        self.cpu_ms: dict[str, int] = {}  # the CPU time of each event's longest sample, if it is known

    def note(self, event: str, now_s: int, took_ms: int, cpu_ms: int | None = None) -> None:
        """Record a latency spike."""
        if took_ms >= self._max_ms.get(event, 0):
            self._max_ms[event] = took_ms
            self.cpu_ms.pop(event, None)
            self.cpu_ms |= {} if cpu_ms is None else {event: cpu_ms}
        samples = self.events.setdefault(event, deque(maxlen=_SAMPLES_COUNT))
        if samples and samples[-1][0] == now_s:
            took_ms = max(took_ms, samples.pop()[1])
        samples.append((now_s, took_ms))

    def sample(self, event: str, now_ms: int, seconds: float) -> None:
        """Record an internal task's duration if it reaches the threshold."""
        took_ms = int(seconds * 1000)
        if 0 < self.threshold_ms <= took_ms:
            self.note(event, now_ms // 1000, took_ms)

    def note_pause(self, event: str, now_ms: int, seconds: float, cpu_seconds: float) -> None:
        """Record a pause of the event loop if it reaches the threshold, unless a slow command has reported most of it."""
        took_ms = int(seconds * 1000)
        if not 0 < self.threshold_ms <= took_ms:
            return
        for name in _COMMAND_EVENTS.intersection(self.events) if event in _MAY_BE_COMMAND else ():
            at_s, reported_ms = self.events[name][-1]
            # A command's sample has the time at which it began.
            if at_s >= (now_ms - took_ms) // 1000 - 1 and took_ms <= 2 * reported_ms and reported_ms <= took_ms:
                if reported_ms == self._max_ms[name]:
                    self.cpu_ms[name] = min(reported_ms, int(cpu_seconds * 1000))
                return
        self.note(event, now_ms // 1000, took_ms, int(cpu_seconds * 1000))

    def latest(self) -> list[tuple[str, int, int, int]]:
        """Return each event's name, latest time, latest duration and all-time maximum."""
        return [(event, *samples[-1], self._max_ms[event]) for event, samples in self.events.items()]

    def forget(self, events: Iterable[str]) -> int:
        """Remove events and return how many existed."""
        known = self.events.keys() & set(events)
        for event in known:
            del self.events[event], self._max_ms[event]
            self.cpu_ms.pop(event, None)
        return len(known)


def _latency(
    name: str, arity: int, summary: str, flags: str = "admin noscript loading stale", since: str = "2.8.13", **more: Any
) -> Callable[[CommandFunction], Command]:
    return command(f"latency|{name}", arity, flags, summary, group=_GROUP, since=since, **more)


@_latency(
    "latest",
    2,
    "Returns the latest latency samples for all events.",
    tips="request_policy:all_nodes response_policy:special nondeterministic_output",
    direct="quiet",
    complexity="O(N) for N events",
)
def latency_latest(session: Session, args: list[bytes]) -> bytes:
    """Reply with the latest and the maximum sample of each event."""
    rows = session.server.monitor.latencies.latest()
    return array([array([text(event), *map(integer, numbers)]) for event, *numbers in rows])


@_latency(
    "history",
    3,
    "Returns timestamp-latency samples for an event.",
    syntax="event",
    tips="request_policy:all_nodes response_policy:special nondeterministic_output",
    direct="quiet",
    complexity="O(1)",
)
def latency_history(session: Session, args: list[bytes]) -> bytes:
    samples = session.server.monitor.latencies.events.get(args[2].decode(errors="replace"), ())
    return array([array([integer(when), integer(took)]) for when, took in samples])


@_latency(
    "reset",
    -2,
    "Resets the latency data for one or more events.",
    syntax="[event...]",
    tips="request_policy:all_nodes response_policy:all_succeeded",
    direct="quiet",
    complexity="O(N) for N events",
)
def latency_reset(session: Session, args: list[bytes]) -> bytes:
    """Reset the named events, or all, and reply with their number."""
    latencies = session.server.monitor.latencies
    return integer(latencies.forget([name.decode(errors="replace") for name in args[2:]] or list(latencies.events)))


@_latency(
    "doctor",
    2,
    "Returns a human-readable latency analysis report.",
    tips="request_policy:all_nodes response_policy:special nondeterministic_output",
    direct="quiet",
    complexity="O(1)",
)
def latency_doctor(session: Session, args: list[bytes]) -> bytes:
    """Reply with a summary of the events and pointers to further data."""
    latencies = session.server.monitor.latencies
    if not latencies.threshold_ms:
        report = 'Latency monitoring is off. Enable it with "CONFIG SET latency-monitor-threshold <milliseconds>".\n'
    else:
        report = "".join(
            f"{event}: {len(latencies.events[event])} samples, the last {took} ms, the longest {max_ms} ms"
            + (f" with {latencies.cpu_ms[event]} ms of CPU time.\n" if event in latencies.cpu_ms else ".\n")
            for event, _, took, max_ms in latencies.latest()
        )
        report = report or f"Nothing has taken {latencies.threshold_ms} ms.\n"
    return verbatim(session.resp, f"{report}See SLOWLOG GET for slow commands, and /metrics on the admin port for all latencies.\n")


@_latency(
    "histogram",
    -2,
    "Returns the cumulative distribution of latencies of commands.",
    since="7.0.0",
    syntax="[command...]",
    tips="request_policy:all_nodes response_policy:special nondeterministic_output",
    direct="quiet",
    complexity="O(N) for N described commands",
)
def latency_histogram(session: Session, args: list[bytes]) -> bytes:
    """Reply with call counts and cumulative histograms in microseconds, for the named commands or all."""
    server = session.server
    server.stats.settle()
    if len(args) > 2:
        named = [server.table.named(name) for name in args[2:]]
        chosen = [each for entry in named if entry is not None for each in (entry, *entry.subcommands.values())]
    else:
        chosen = server.table.called()
    replies = []
    for entry in chosen:
        counts = entry.durations.by_microseconds()
        if counts:
            histogram = mapping(session.resp, [(integer(bound), integer(count)) for bound, count in counts.items()])
            calls = (bulk(b"calls"), integer(sum(entry.durations.counts)))
            replies.append((text(entry.name), mapping(session.resp, [calls, (bulk(b"histogram_usec"), histogram)])))
    return mapping(session.resp, replies)


@_latency(
    "graph",
    3,
    "Returns a chart of the latency samples of an event.",
    syntax="event",
    complexity="O(1)",
    tips="request_policy:all_nodes response_policy:special nondeterministic_output",
    direct="quiet",
)
def latency_graph(session: Session, args: list[bytes]) -> bytes:
    """Reply with a summary and one horizontal bar per sample, oldest first."""
    event, latencies = args[2].decode(errors="replace"), session.server.monitor.latencies
    if event not in latencies.events:
        raise CommandError(f"ERR No samples available for event '{event}'")
    samples, now_s = latencies.events[event], session.keyspace.now_ms // 1000
    high, low = max(took for _, took in samples), min(took for _, took in samples)
    all_time = next(row[3] for row in latencies.latest() if row[0] == event)
    lines = [f"{event} - high {high} ms, low {low} ms (all time high {all_time} ms)"]
    lines += [f"{now_s - at:>6} s ago {took:>6} ms {'#' * max(1, _BAR_WIDTH * took // max(1, high))}" for at, took in samples]
    return verbatim(session.resp, "".join(f"{line}\n" for line in lines))


latency = container(
    "latency",
    "A container for latency diagnostics commands.",
    (latency_latest, latency_history, latency_graph, latency_reset, latency_doctor, latency_histogram),
    group=_GROUP,
    since="2.8.13",
    usage=(
        "DOCTOR",
        "    Return a human-readable latency report.",
        "GRAPH <event>",
        "    Return a bar chart of the samples for the <event> class.",
        "HISTORY <event>",
        "    Return time-latency samples for the <event> class.",
        "HISTOGRAM [COMMAND ...]",
        "    Return a cumulative distribution of latencies of commands.",
        "LATEST",
        "    Return the latest latency samples for all events.",
        "RESET [<event> ...]",
        "    Reset latency data of one or more <event> classes.",
    ),
)
