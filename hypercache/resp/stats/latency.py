"""What takes long: LATENCY, of commands from a bound on (``latency-monitor-threshold``), and of all in a histogram."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from hypercache.resp.replies import array, bulk, integer, mapping, text, verbatim
from hypercache.resp.table import Command, CommandFunction, command, container

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.resp.session import Session

_GROUP: Final = "server"
_SAMPLES_COUNT: Final = 160
"""So many are kept of each event, as in Redis."""


class Latencies:
    """What took long, by event: ``expire-cycle``, ``fast-command`` for commands that take no time, ``command`` for others."""

    def __init__(self) -> None:
        self.threshold_ms = 0  # from how many milliseconds on one is noted; 0: none is
        # By name, when there was one (Unix seconds) and how long the longest of that second took, in milliseconds.
        self.events: dict[str, deque[tuple[int, int]]] = {}
        self._most: dict[str, int] = {}

    def note(self, event: str, now_s: int, took_ms: int) -> None:
        """Note that something took long."""
        samples = self.events.setdefault(event, deque(maxlen=_SAMPLES_COUNT))
        if samples and samples[-1][0] == now_s:
            took_ms = max(took_ms, samples.pop()[1])
        samples.append((now_s, took_ms))
        self._most[event] = max(took_ms, self._most.get(event, 0))

    def sample(self, event: str, now_ms: int, seconds: float) -> None:
        """Note what the node itself did, if it took long."""
        took_ms = int(seconds * 1000)
        if 0 < self.threshold_ms <= took_ms:
            self.note(event, now_ms // 1000, took_ms)

    def latest(self) -> list[tuple[str, int, int, int]]:
        """Return of each event the last time, how long that took, and the longest ever."""
        return [(event, *samples[-1], self._most[event]) for event, samples in self.events.items()]

    def forget(self, events: Iterable[str]) -> int:
        """Forget events; return how many there were."""
        return sum(self.events.pop(event, None) is not None for event in events)


def _latency(
    name: str, arity: int, summary: str, flags: str = "admin noscript loading stale", since: str = "2.8.13"
) -> Callable[[CommandFunction], Command]:
    return command(f"latency|{name}", arity, flags, summary, group=_GROUP, since=since)


@_latency("latest", 2, "Returns the latest latency samples for all events.")
def latency_latest(session: Session, args: list[bytes]) -> bytes:
    """Answer the last sample of each event, and the longest."""
    rows = session.server.observed.latencies.latest()
    return array([array([text(event), *map(integer, numbers)]) for event, *numbers in rows])


@_latency("history", 3, "Returns timestamp-latency samples for an event.")
def latency_history(session: Session, args: list[bytes]) -> bytes:
    samples = session.server.observed.latencies.events.get(args[2].decode(errors="replace"), ())
    return array([array([integer(when), integer(took)]) for when, took in samples])


@_latency("reset", -2, "Resets the latency data for one or more events.")
def latency_reset(session: Session, args: list[bytes]) -> bytes:
    """Forget the events that are named, or all; answer how many."""
    latencies = session.server.observed.latencies
    return integer(latencies.forget([name.decode(errors="replace") for name in args[2:]] or list(latencies.events)))


@_latency("doctor", 2, "Returns a human-readable latency analysis report.")
def latency_doctor(session: Session, args: list[bytes]) -> bytes:
    """Answer what is known, and where more is."""
    latencies = session.server.observed.latencies
    if not latencies.threshold_ms:
        known = 'Nothing is sampled: "CONFIG SET latency-monitor-threshold <milliseconds>" begins with that.\n'
    else:
        known = "".join(
            f"{event}: {len(latencies.events[event])} samples, the last {took} ms, the longest {most} ms.\n"
            for event, _, took, most in latencies.latest()
        )
        known = known or f"No command has taken {latencies.threshold_ms} ms.\n"
    return verbatim(session.resp, f"{known}SLOWLOG GET has the slow commands, the admin port's /metrics the latencies of all.\n")


@_latency("histogram", -2, "Returns the cumulative distribution of latencies of commands.", since="7.0.0")
def latency_histogram(session: Session, args: list[bytes]) -> bytes:
    """Answer how often commands were called, and how many took up to so many microseconds: of those that are named, or of all."""
    server = session.server
    server.settle()
    if len(args) > 2:
        named = [server.table.named(name) for name in args[2:]]
        chosen = [each for entry in named if entry is not None for each in (entry, *entry.subcommands.values())]
    else:
        chosen = server.table.called()
    shown = []
    for entry in chosen:
        counts = entry.durations.by_microseconds()
        if counts:
            histogram = mapping(session.resp, [(integer(bound), integer(count)) for bound, count in counts.items()])
            calls = (bulk(b"calls"), integer(sum(entry.durations.counts)))
            shown.append((text(entry.name), mapping(session.resp, [calls, (bulk(b"histogram_usec"), histogram)])))
    return mapping(session.resp, shown)


latency = container(
    "latency",
    "A container for latency diagnostics commands.",
    (latency_latest, latency_history, latency_reset, latency_doctor, latency_histogram),
    group=_GROUP,
    since="2.8.13",
    usage=(
        "DOCTOR",
        "    Say what is known of latencies, and where more is.",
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
