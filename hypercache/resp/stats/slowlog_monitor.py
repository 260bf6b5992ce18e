"""SLOWLOG, COMMANDLOG and MONITOR."""

from collections import Counter, deque
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp._client_identity import ClientIdentity, identify
from hypercache.resp.acl.visibility import Subject, may_see, subject_of
from hypercache.resp.arguments import parse_int
from hypercache.resp.execution.run_as import unwrap_request
from hypercache.resp.metadata.traits import RUNS_TRANSACTION, SKIP_SLOWLOG
from hypercache.resp.replies import OK, array, bulk, bulks, integer
from hypercache.resp.stats.latency import Latencies
from hypercache.resp.table import command, container

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.stats.hot_keys import HotKeys

_ARGUMENTS_MAX_COUNT: Final = 32
_ARGUMENT_MAX_BYTES: Final = 128
_ENTRIES_COUNT: Final = 128
_SLOW_MICROSECONDS: Final = 10_000
_LARGE_BYTES: Final = 1 << 20
_NEVER: Final = 1 << 62
_REDACTED: Final = b"(redacted)"
_CORE_MAX_MICROSECONDS: Final = 10
"""With a threshold below this, even the commands that the compiled core never times, such as MULTI, may count as slow."""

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
    if name == b"acl" and len(request) > 2 and request[1].lower() in (b"setuser", b"getuser", b"deluser"):
        return [*request[:2], *[_REDACTED] * (len(request) - 2)]
    if name == b"config" and request[1:2] and request[1].lower() == b"set":
        secret = (
            *(b"requirepass", b"requirepass-second", b"masterauth", b"masteruser", b"primaryauth", b"primaryuser"),
            *(b"tls-key-file-pass", b"tls-client-key-file-pass"),
        )
        return [
            *request[:2],
            *(_REDACTED if i and request[i + 1].lower() in secret else each for i, each in enumerate(request[2:])),
        ]
    if name in (b"hello", b"migrate"):
        for i, each in enumerate(request):
            if each.lower() in (b"auth", b"auth2"):
                return [*request[: i + 1], *[_REDACTED] * len(request[i + 1 :])]
    return request


def _without_arguments(server: ServerContext, request: list[bytes]) -> list[bytes]:
    """Return the name of a request's command or subcommand, and a placeholder if it has arguments."""
    entry = server.table.resolve(request)
    count = 1 if entry is None else 1 + entry.name.count("|")
    return [*request[:count], _REDACTED] if len(request) > count else request


class _Entry(msgspec.Struct):
    """An entry of a command log."""

    numbers: tuple[int, int, int]  # the id, the Unix time, and the duration or size
    arguments: list[bytes]
    subject: Subject
    address: str
    name: bytes

    def format(self, reader: Session) -> bytes:
        is_visible = may_see(reader.server, reader.account.permissions, self.subject)
        arguments = self.arguments if is_visible else _without_arguments(reader.server, self.arguments)
        return array([*map(integer, self.numbers), bulks(arguments), bulk(self.address.encode()), bulk(self.name)])


class CommandLog:
    """The latest commands whose duration or size reached a threshold. ``changed`` is called when the threshold changes."""

    def __init__(self, threshold: int, changed: Callable[[], None]) -> None:
        self._threshold = threshold
        self._changed = changed
        self._next_id = 0
        self.entries: deque[_Entry] = deque(maxlen=_ENTRIES_COUNT)  # newest first

    @property
    def threshold(self) -> int:
        """The minimum in microseconds or bytes; negative disables the log."""
        return self._threshold

    @threshold.setter
    def threshold(self, threshold: int) -> None:
        self._threshold = threshold
        self._changed()

    @property
    def minimum(self) -> int:
        """The threshold, or a value that no command reaches if the log is disabled."""
        return _NEVER if self._threshold < 0 else min(self._threshold, _NEVER)

    @property
    def capacity(self) -> int:
        """Maximum number of entries."""
        return self.entries.maxlen or 0

    @capacity.setter
    def capacity(self, count: int) -> None:
        self.entries = deque(list(self.entries)[:count], maxlen=count)

    def add(self, session: Session, request: list[bytes], value: int) -> None:
        """Record a command if ``value`` reaches the threshold."""
        if value < self.minimum:
            return
        subject = subject_of(session, unwrap_request(request), _ARGUMENTS_MAX_COUNT)
        request = redact_secrets(request)
        arguments = [
            each
            if len(each) <= _ARGUMENT_MAX_BYTES
            else b"%b... (%d more bytes)" % (each[:_ARGUMENT_MAX_BYTES], len(each) - _ARGUMENT_MAX_BYTES)
            for each in request[:_ARGUMENTS_MAX_COUNT]
        ]
        if len(request) > _ARGUMENTS_MAX_COUNT:
            arguments[-1] = b"... (%d more arguments)" % (len(request) - _ARGUMENTS_MAX_COUNT + 1)
        run = session.server.scripting.running if session.scripted else None
        client = session if run is None else run.caller
        entry = _Entry((self._next_id, session.last_ms // 1000, value), arguments, subject, client.address, client.name)
        self.entries.appendleft(entry)
        self._next_id += 1

        def complete(found: ClientIdentity) -> None:
            entry.address, entry.name = found.address, found.name

        if client.find_client is not None:
            identify(client, complete)


def request_size(request: list[bytes]) -> int:
    """Return the size of a request in RESP."""
    # Formatting each distinct size once makes this 3 times faster for a million arguments.
    sizes = Counter(map(len, request))
    return len(f"*{len(request)}\r\n") + sum(count * (size + len(f"${size}\r\n\r\n")) for size, count in sizes.items())


class CommandMonitor:
    """A node's command logs, latency monitor, hot key tracker and MONITOR clients."""

    def __init__(self, server: ServerContext, *, logs_sizes: bool = True, timer: Callable[[], int] = lambda: 0) -> None:
        self._server = server
        self.timer = timer  # monotonic clock in nanoseconds
        self.took_ns = 0
        self.slow = CommandLog(_SLOW_MICROSECONDS, self.update_thresholds)
        self.large_requests = CommandLog(_LARGE_BYTES if logs_sizes else -1, self.update_thresholds)
        self.large_replies = CommandLog(_LARGE_BYTES if logs_sizes else -1, self.update_thresholds)
        self.hot_keys: HotKeys | None = None  # the current or last session of HOTKEYS
        # The engines call `note_slow` and `note_sizes` only for commands that reach one of these.
        self.slow_ns = self.slow.minimum * 1000
        self.request_bytes, self.reply_bytes = self.large_requests.minimum, self.large_replies.minimum
        self.monitors: dict[Session, None] = {}  # sessions in MONITOR mode
        self._sampler: Callable[[Session, list[bytes]], None] | None = None
        self.is_observed = False  # whether there is a MONITOR client or a sampler
        self.latencies = Latencies()
        self.reports_latencies = True  # whether INFO reports command latencies
        self.percentiles: tuple[float, ...] = (50.0, 99.0, 99.9)  # the percentiles that INFO reports

    @property
    def latency_threshold(self) -> int:
        """LATENCY threshold in milliseconds; 0 disables it."""
        return self.latencies.threshold_ms

    @latency_threshold.setter
    def latency_threshold(self, milliseconds: int) -> None:
        self.latencies.threshold_ms = milliseconds
        self.update_thresholds()

    def update_thresholds(self) -> None:
        """Recompute from which duration and sizes on the engines report a command."""
        self.slow_ns = min(self.slow.minimum * 1000, self.latencies.threshold_ms * 1_000_000 or _NEVER, _NEVER)
        self.request_bytes = self.large_requests.minimum
        self.reply_bytes = 0 if self.tracks_hot_keys else self.large_replies.minimum
        self._server.choose_engine()

    @property
    def tracks_hot_keys(self) -> bool:
        """Whether a session of HOTKEYS is active."""
        return self.hot_keys is not None and self.hot_keys.is_active

    @property
    def observes_all(self) -> bool:
        """Whether every command must be observed, however fast it is."""
        return self.is_observed or self.tracks_hot_keys or self.slow.minimum < _CORE_MAX_MICROSECONDS

    def note_slow(self, session: Session, request: list[bytes], microseconds: int) -> None:
        """Record a slow command."""
        threshold_ms, entry = self.latencies.threshold_ms, self._server.table.resolve(request)
        if entry is not None and SKIP_SLOWLOG in entry.traits:
            return
        if threshold_ms and microseconds >= threshold_ms * 1000:
            event = "fast-command" if entry is not None and "fast" in entry.flags else "command"
            self.latencies.note(event, session.last_ms // 1000, microseconds // 1000)
        self.slow.add(session, request, microseconds)

    def note_cluster_wait(self, now_ms: int, took_ns: int) -> None:
        """Record that commands have waited for another node, a Raft log, a loader or a new primary."""
        self.latencies.sample("cluster-wait", now_ms, took_ns / 1e9)

    def note_sizes(self, session: Session, request: list[bytes], reply_bytes: int, took_ns: int = 0) -> None:
        """Record a command that this node has run in the logs of large requests and replies, and for HOTKEYS."""
        request = unwrap_request(request)
        entry = self._server.table.resolve(request)
        # The commands of a transaction or batch are recorded individually.
        if entry is None or entry.between_nodes or RUNS_TRANSACTION in entry.traits:
            return
        request_bytes = request_size(request)
        self.large_requests.add(session, request, request_bytes)
        self.large_replies.add(session, request, reply_bytes)
        if self.hot_keys is not None and not session.scripted and self.hot_keys.poll():
            self.hot_keys.add(entry, request, took_ns, request_bytes + reply_bytes)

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
        subject, request = subject_of(session, unwrap_request(request), len(request)), redact_secrets(request)
        whole, redacted = (_monitor_line(header, each) for each in (request, _without_arguments(self._server, request)))
        for each in list(self.monitors):
            # A monitor does not see its own RESET.
            if each is not session or entry.name != "reset":
                each.push(whole if may_see(self._server, each.account.permissions, subject) else redacted)

    def watch(self, session: Session) -> None:
        """Put a session in MONITOR mode."""
        self.monitors[session] = None
        self._observers_changed()

    def leave(self, session: Session) -> None:
        """Take a session out of MONITOR mode."""
        if session in self.monitors:
            del self.monitors[session]
            self._observers_changed()


def _monitor_line(header: str, request: list[bytes]) -> bytes:
    return b"+%b %b\r\n" % (header.encode(), b" ".join(map(_quoted, request)))


def _quoted(data: bytes) -> bytes:
    escaped = (_ESCAPED.get(each) or (bytes((each,)) if 0x20 <= each < 0x7F else b"\\x%02x" % each) for each in data)
    return b'"%b"' % b"".join(escaped)


_FLAGS: Final = "admin loading stale"


_command = partial(command, group="server", since="2.2.12")


@_command(
    "monitor",
    1,
    "admin noscript loading stale",
    "Listens for all requests received by the server.",
    since="1.0.0",
    complexity="O(1)",
)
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
    complexity="O(N) for N returned entries",
)
def slowlog_get(session: Session, args: list[bytes]) -> bytes:
    """Reply with the latest slow commands: ``SLOWLOG GET [count]``."""
    return _latest(session, session.server.monitor.slow, _parse_count(args[2]) if len(args) > 2 else 10)


def _parse_count(argument: bytes) -> int:
    refusal = "count should be greater than or equal to -1"
    count = parse_int(argument, refusal)
    if count < -1:
        raise CommandError(f"ERR {refusal}")
    return count


def _latest(session: Session, log: CommandLog, count: int) -> bytes:
    return array([each.format(session) for each in islice(log.entries, None if count == -1 else count)])


@_command(
    "slowlog|len",
    2,
    _FLAGS,
    "Returns the number of entries in the slow log.",
    tips="request_policy:all_nodes response_policy:agg_sum nondeterministic_output",
    direct="quiet",
    complexity="O(1)",
)
def slowlog_len(session: Session, args: list[bytes]) -> bytes:
    return integer(len(session.server.monitor.slow.entries))


@_command(
    "slowlog|reset",
    2,
    _FLAGS,
    "Clears all entries from the slow log.",
    tips="request_policy:all_nodes response_policy:all_succeeded",
    direct="quiet",
    complexity="O(N) for N entries",
)
def slowlog_reset(session: Session, args: list[bytes]) -> bytes:
    session.server.monitor.slow.entries.clear()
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


_LOG_TYPE: Final = "type=(SLOW|LARGE-REQUEST|LARGE-REPLY)"


def _log_of(session: Session, kind: bytes) -> CommandLog:
    logs = session.server.monitor
    log = {b"slow": logs.slow, b"large-request": logs.large_requests, b"large-reply": logs.large_replies}.get(kind.lower())
    if log is None:
        raise CommandError("ERR type should be one of the following: slow, large-request, large-reply")
    return log


_commandlog = partial(command, group="server", since="8.1.0", direct="quiet")


@_commandlog(
    "commandlog|get",
    4,
    _FLAGS,
    "Returns the latest entries of a command log.",
    syntax=f"#count {_LOG_TYPE}",
    complexity="O(N) for N returned entries",
    tips="request_policy:all_nodes nondeterministic_output",
)
def commandlog_get(session: Session, args: list[bytes]) -> bytes:
    count = _parse_count(args[2])
    return _latest(session, _log_of(session, args[3]), count)


@_commandlog(
    "commandlog|len",
    3,
    _FLAGS,
    "Returns the number of entries in a command log.",
    syntax=_LOG_TYPE,
    complexity="O(1)",
    tips="request_policy:all_nodes response_policy:agg_sum nondeterministic_output",
)
def commandlog_len(session: Session, args: list[bytes]) -> bytes:
    return integer(len(_log_of(session, args[2]).entries))


@_commandlog(
    "commandlog|reset",
    3,
    _FLAGS,
    "Empties a command log.",
    syntax=_LOG_TYPE,
    complexity="O(N) for N entries",
    tips="request_policy:all_nodes response_policy:all_succeeded",
)
def commandlog_reset(session: Session, args: list[bytes]) -> bytes:
    _log_of(session, args[2]).entries.clear()
    return OK


commandlog = container(
    "commandlog",
    "A container for the logs of slow commands, large requests and large replies.",
    (commandlog_get, commandlog_len, commandlog_reset),
    group="server",
    since="8.1.0",
    usage=(
        "GET <count> (SLOW|LARGE-REQUEST|LARGE-REPLY)",
        "    Return the latest <count> entries, or all for -1. An entry has an ID, a Unix time, the",
        "    duration in microseconds or the size in bytes, the arguments, and the client's address and name.",
        "LEN (SLOW|LARGE-REQUEST|LARGE-REPLY)",
        "    Return the number of entries.",
        "RESET (SLOW|LARGE-REQUEST|LARGE-REPLY)",
        "    Remove all entries.",
    ),
)
