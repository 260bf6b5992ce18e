"""SLOWLOG and MONITOR."""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.execution.run_as import unwrap_request
from hypercache.resp.replies import OK, array, bulk, bulks, integer
from hypercache.resp.stats.latency import Latencies
from hypercache.resp.table import command, container

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session

_ARGUMENTS_MAX_COUNT: Final = 32
_ARGUMENT_MAX_BYTES: Final = 128
_REDACTED: Final = b"(redacted)"
_CORE_MAX_MICROSECONDS: Final = 1000
"""With a threshold below this, commands run by the compiled core may count as slow."""

_ESCAPED: Final = {
    ord("\n"): b"\\n",
    ord("\r"): b"\\r",
    ord("\t"): b"\\t",
    7: b"\\a",
    8: b"\\b",
    ord('"'): b'\\"',
    ord("\\"): b"\\\\",
}


def redact_secrets(request: list[bytes]) -> list[bytes]:
    """Return the request with passwords redacted."""
    # A forwarded request carries its user's password hashes.
    request = unwrap_request(request)
    name = request[0].lower()
    if name == b"auth":
        return [request[0], *[_REDACTED] * (len(request) - 1)]
    if name == b"acl" and len(request) > 2 and request[1].lower() == b"setuser":
        return [*request[:2], *[_REDACTED] * (len(request) - 2)]
    if name == b"config" and request[1:2] and request[1].lower() == b"set":
        secret = (b"requirepass", b"masterauth", b"masteruser")
        return [
            *request[:2],
            *(_REDACTED if i and request[i + 1].lower() in secret else each for i, each in enumerate(request[2:])),
        ]
    for i, each in enumerate(request):
        # HELLO and MIGRATE.
        if each.lower() in (b"auth", b"auth2") and name in (b"hello", b"migrate"):
            return [*request[: i + 1], *[_REDACTED] * len(request[i + 1 :])]
    return request


class CommandMonitor:
    """A node's slow log, latency monitor and MONITOR clients."""

    def __init__(self, server: ServerContext) -> None:
        self._server = server
        self._next_id = 0
        self.timer: Callable[[], int] = lambda: 0  # monotonic clock in nanoseconds
        self.took_ns = 0
        self._slower_than = 10_000
        self.slow_ns = self._slower_than * 1000
        self.entries: deque[bytes] = deque(maxlen=128)  # encoded SLOWLOG GET entries, newest first
        self.monitors: dict[Session, None] = {}  # sessions in MONITOR mode
        self._sampler: Callable[[Session, list[bytes]], None] | None = None
        self.is_observed = False  # whether there is a MONITOR client or a sampler
        self.latencies = Latencies()
        self.reports_latencies = True  # whether INFO reports command latencies
        self.percentiles: tuple[float, ...] = (50.0, 99.0, 99.9)  # the percentiles that INFO reports

    @property
    def slower_than(self) -> int:
        """Slow log threshold in microseconds; negative disables the log."""
        return self._slower_than

    @slower_than.setter
    def slower_than(self, microseconds: int) -> None:
        self._slower_than = microseconds
        self._update_threshold()

    @property
    def latency_threshold(self) -> int:
        """LATENCY threshold in milliseconds; 0 disables it."""
        return self.latencies.threshold_ms

    @latency_threshold.setter
    def latency_threshold(self, milliseconds: int) -> None:
        self.latencies.threshold_ms = milliseconds
        self._update_threshold()

    def _update_threshold(self) -> None:
        """Recompute the minimum duration at which a command is recorded."""
        thresholds = [self._slower_than * 1000] if self._slower_than >= 0 else []
        if self.latencies.threshold_ms:
            thresholds.append(self.latencies.threshold_ms * 1_000_000)
        self.slow_ns = min(thresholds, default=1 << 62)
        self._server.choose_engine()

    @property
    def capacity(self) -> int:
        """Maximum number of slow log entries."""
        return self.entries.maxlen or 0

    @capacity.setter
    def capacity(self, count: int) -> None:
        self.entries = deque(list(self.entries)[:count], maxlen=count)

    @property
    def observes_all(self) -> bool:
        """Whether every command must be observed, however fast it is."""
        return self.is_observed or 0 <= self._slower_than < _CORE_MAX_MICROSECONDS

    def note_slow(self, session: Session, request: list[bytes], microseconds: int) -> None:
        """Record a slow command."""
        threshold_ms = self.latencies.threshold_ms
        if threshold_ms and microseconds >= threshold_ms * 1000:
            entry = self._server.table.resolve(request)
            event = "fast-command" if entry is not None and "fast" in entry.flags else "command"
            self.latencies.note(event, session.last_ms // 1000, microseconds // 1000)
        if not 0 <= self._slower_than <= microseconds:
            return
        arguments = [
            each
            if len(each) <= _ARGUMENT_MAX_BYTES
            else b"%b... (%d more bytes)" % (each[:_ARGUMENT_MAX_BYTES], len(each) - _ARGUMENT_MAX_BYTES)
            for each in redact_secrets(request)[:_ARGUMENTS_MAX_COUNT]
        ]
        if len(request) > _ARGUMENTS_MAX_COUNT:
            arguments[-1] = b"... (%d more arguments)" % (len(request) - _ARGUMENTS_MAX_COUNT + 1)
        numbers = map(integer, (self._next_id, session.last_ms // 1000, microseconds))
        self.entries.appendleft(array([*numbers, bulks(arguments), bulk(session.address.encode()), bulk(session.name)]))
        self._next_id += 1

    def observe(self, session: Session, request: list[bytes]) -> None:
        """Pass a connection's command to the sampler and the MONITOR clients."""
        if self._sampler is not None:
            self._sampler(session, request)
        if self.monitors:
            self.show(session, request)

    def sample_with(self, sampler: Callable[[Session, list[bytes]], None] | None) -> None:
        """Pass each command to a function; None stops that. As with MONITOR, commands run in Python meanwhile."""
        self._sampler = sampler
        self._observers_changed()

    def _observers_changed(self) -> None:
        self.is_observed = bool(self.monitors) or self._sampler is not None
        self._server.choose_engine()

    def show(self, session: Session, request: list[bytes]) -> None:
        """Send a command to the MONITOR clients."""
        entry = self._server.table.resolve(request)
        hidden = request[0].lower() in (b"auth", b"config", b"monitor", b"acl", b"debug")
        if hidden or entry is None or not entry.accepts(len(request)):
            return
        header = f"{session.last_ms / 1000:.6f} [{max(0, session.keyspace.index_of(session.store))} {session.address}]"
        line = b"+%b %b\r\n" % (header.encode(), b" ".join(map(_quoted, redact_secrets(request))))
        for each in list(self.monitors):
            # A monitor does not see its own RESET.
            if each is not session or entry.name != "reset":
                each.push(line)

    def watch(self, session: Session) -> None:
        """Put a session in MONITOR mode."""
        self.monitors[session] = None
        self._observers_changed()

    def leave(self, session: Session) -> None:
        """Take a session out of MONITOR mode."""
        if session in self.monitors:
            del self.monitors[session]
            self._observers_changed()


def _quoted(data: bytes) -> bytes:
    escaped = (_ESCAPED.get(each) or (bytes((each,)) if 0x20 <= each < 0x7F else b"\\x%02x" % each) for each in data)
    return b'"%b"' % b"".join(escaped)


_FLAGS: Final = "admin loading stale"


_command = partial(command, group="server", since="2.2.12")


@_command("monitor", 1, "admin noscript loading stale", "Listens for all requests received by the server.", since="1.0.0")
def monitor(session: Session, args: list[bytes]) -> bytes:
    session.server.monitor.watch(session)
    return OK


@_command(
    "slowlog|get",
    -2,
    _FLAGS,
    "Returns the slow log's entries.",
    syntax="[#count]",
    tips="request_policy:all_nodes nondeterministic_output",
    direct="quiet",
)
def slowlog_get(session: Session, args: list[bytes]) -> bytes:
    """Reply with the latest slow commands: ``SLOWLOG GET [count]``."""
    count = parse_int(args[2]) if len(args) > 2 else 10
    if count < -1:
        raise CommandError("ERR count should be greater than or equal to -1")
    entries = list(session.server.monitor.entries)
    return array(entries if count == -1 else entries[:count])


@_command(
    "slowlog|len",
    2,
    _FLAGS,
    "Returns the number of entries in the slow log.",
    tips="request_policy:all_nodes response_policy:agg_sum nondeterministic_output",
    direct="quiet",
)
def slowlog_len(session: Session, args: list[bytes]) -> bytes:
    return integer(len(session.server.monitor.entries))


@_command(
    "slowlog|reset",
    2,
    _FLAGS,
    "Clears all entries from the slow log.",
    tips="request_policy:all_nodes response_policy:all_succeeded",
    direct="quiet",
)
def slowlog_reset(session: Session, args: list[bytes]) -> bytes:
    session.server.monitor.entries.clear()
    return OK


slowlog = container(
    "slowlog",
    "A container for slow log commands.",
    (slowlog_get, slowlog_len, slowlog_reset),
    group="server",
    since="2.2.12",
    usage=(
        "GET [<count>]",
        "    Return top <count> entries from the slowlog (default: 10, -1 mean all).",
        "    Entries are made of:",
        "    id, timestamp, time in microseconds, arguments array, client IP and port,",
        "    client name",
        "LEN",
        "    Return the length of the slowlog.",
        "RESET",
        "    Reset the slowlog.",
    ),
    usage_since="6.2.0",
)
