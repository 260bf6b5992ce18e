"""The supervisor's side of one worker: starts its process, watches it, copies its log and restarts it.

If the supervisor dies, Linux kills the workers. On other systems they stop when their channel closes. A restarted worker gets the
settings that the others have: those of the proxy's start, the reloadable changes since then, and the values from CONFIG SET.
"""

import json
import os
import signal
import socket
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred, succeed
from twisted.internet.error import ProcessExitedAlready
from twisted.internet.protocol import ProcessProtocol
from twisted.internet.task import deferLater
from twisted.logger import Logger, LogLevel

from hypercache.access._audit_destination import descriptor_of
from hypercache.backoff import Backoff
from hypercache.errors import LinkLostError, RequestError
from hypercache.listeners import Listeners
from hypercache.net.reactor.interfaces import installed_reactor
from hypercache.roles.workers._limits import (
    WORKER_HUNG_SECONDS,
    WORKER_LOG_LINE_MAX_BYTES,
    WORKER_OUTPUT_SECONDS,
    WORKER_REPORT_SECONDS,
    WORKER_REQUEST_SECONDS,
    WORKER_RESTART_FIRST_SECONDS,
    WORKER_RESTART_MAX_SECONDS,
    WORKER_STABLE_SECONDS,
    WORKER_START_POLL_SECONDS,
    WORKER_STOP_SECONDS,
)
from hypercache.roles.workers.assignment import (
    AUDIT_DESCRIPTOR,
    CHANNEL_DESCRIPTOR,
    HANDOVER_DESCRIPTOR,
    REMOVED_STATUS,
    Assignment,
    as_text,
)
from hypercache.roles.workers.channel import Channel
from hypercache.roles.workers.connections import serve_socket

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from twisted.internet.interfaces import IDelayedCall
    from twisted.python.failure import Failure

    from hypercache.net.reactor.interfaces import IReactor

REMOVED: Final = "it was removed from the cluster"
"""The reason of an exit after which a worker is always restarted, because it then joins as a new member."""

_log = Logger()
_BACKOFF: Final = Backoff(WORKER_RESTART_FIRST_SECONDS, WORKER_RESTART_MAX_SECONDS)
_SYSTEMD_VARIABLES: Final = ("NOTIFY_SOCKET", "WATCHDOG_", "LISTEN_")


class WorkerProcess:
    """One worker, through all its restarts.

    ``assignment`` takes the worker's number and returns what a new process must know. ``directory`` is its working directory.
    """

    def __init__(self, number: int, assignment: Callable[[int], Assignment], directory: Path, reactor: IReactor) -> None:
        self.number = number
        self.topics: Mapping[str, Callable[..., Any]] = {}  # answers the worker's requests; set before `start`
        self.restarts = 0
        self.report: dict[str, Any] = {}  # the latest of the current process (`WorkerService.report`); empty before the first
        self.channel: Channel | None = None
        self.handover: socket.socket | None = None
        self.is_restarted = False  # whether a process that exits is replaced
        self.reports_often = True  # whether the proxy's start waits for the next report
        self.on_report: Listeners[[]] = Listeners()
        self.on_exit: Listeners[[str]] = Listeners()  # gets the reason, while `report` is still that of the process
        self._assignment = assignment
        self._directory = directory
        self._reactor = reactor
        self._child: Any = None
        self._silent_seconds = 0.0
        self._spawned_at = 0.0
        self._early_exits = 0
        self._timer: IDelayedCall | None = None  # the next restart, or the end of the wait for a stop
        self._stopped: Deferred[None] | None = None

    @property
    def pid(self) -> int:
        """The process id; 0 while it does not run."""
        return (self._child and self._child.pid) or 0

    @property
    def is_responsive(self) -> bool:
        """Whether it has answered the last request for a report."""
        return bool(self.report) and not self._silent_seconds

    def start(self) -> None:
        """Start a process."""
        self._spawned_at, self._silent_seconds = self._reactor.seconds(), 0.0
        try:
            self._spawn()
        except OSError as error:
            self._ended(f"cannot start a process: {error.strerror}")

    def stop(self) -> Deferred[None]:
        """Stop the process gracefully, and kill it after `WORKER_STOP_SECONDS`. The Deferred fires when it has exited."""
        self._cancel_timer()
        self._stopped = Deferred()
        if self._child is None:
            return succeed(None)
        self._signal(signal.SIGTERM)
        self._timer = self._reactor.callLater(WORKER_STOP_SECONDS, self._kill, f"it has not stopped in {WORKER_STOP_SECONDS:g} s")
        return self._stopped

    async def request(self, topic: str, **arguments: Any) -> Any:
        """Return the worker's result. Raises RequestError, or LinkLostError if it does not run."""
        if self.channel is None:
            raise LinkLostError("it has exited")
        return await self.channel.request(topic, **arguments)

    async def refresh(self) -> None:
        """Update `report`. Raises RequestError."""
        self.report = await self.request("report")
        self._silent_seconds = 0.0
        self.on_report()

    def _spawn(self) -> None:
        environment = {name: value for name, value in os.environ.items() if not name.startswith(_SYSTEMD_VARIABLES)}
        # The worker must find the same code and plug-ins, and use the same kind of reactor.
        environment["PYTHONPATH"] = os.pathsep.join(sys.path)
        arguments = [sys.executable, "-P", "-m", __package__, type(installed_reactor()).__module__, f"worker-{self.number}"]
        assignment = self._assignment(self.number)
        audit = descriptor_of(assignment.settings.audit.file)
        control, their_control = socket.socketpair()
        with their_control:
            self.channel = channel = Channel(self.topics, self._reactor, lambda: None)
            serve_socket(control, lambda _: channel, self._reactor)
            self.handover, their_handover = socket.socketpair(type=socket.SOCK_SEQPACKET)
            self.handover.setblocking(False)
            with their_handover:
                inherited = {CHANNEL_DESCRIPTOR: their_control.fileno(), HANDOVER_DESCRIPTOR: their_handover.fileno()}
                if audit is not None:
                    inherited[AUDIT_DESCRIPTOR] = audit
                self._child = self._reactor.spawnProcess(  # type: ignore[attr-defined]
                    _Output(self.number, self._ended, self._reactor),
                    sys.executable,
                    arguments,
                    environment,
                    os.fspath(self._directory),
                    childFDs={0: "w", 1: "r", 2: "r", **inherited},
                )
        self._child.write(as_text(replace(assignment, inherits_audit_file=audit is not None)).encode())
        self._child.closeStdin()
        _log.info("worker {number} started with pid {pid}", number=self.number, pid=self.pid)
        ensureDeferred(self._watch(channel))

    async def _watch(self, channel: Channel) -> None:
        """Request reports, and kill the process if it hangs. A stall of the supervisor counts as only one timeout."""
        while channel is self.channel and self._stopped is None:
            try:
                await self.refresh()
            except LinkLostError:
                return
            except RequestError:
                self._silent_seconds += WORKER_REQUEST_SECONDS + self._report_interval()
                if self._silent_seconds >= WORKER_HUNG_SECONDS:
                    self._kill(f"it has not responded for {WORKER_HUNG_SECONDS:g} s")
                    return
            await deferLater(self._reactor, self._report_interval())

    def _report_interval(self) -> float:
        is_starting = self.reports_often or not self.report.get("accepts")
        return WORKER_START_POLL_SECONDS if is_starting else WORKER_REPORT_SECONDS

    def _kill(self, reason: str) -> None:
        _log.error("killing worker {number}: {reason}", number=self.number, reason=reason)
        self._signal(signal.SIGKILL)

    def _signal(self, number: int) -> None:
        with suppress(ProcessExitedAlready):
            self._child.signalProcess(number)

    def _ended(self, reason: str) -> None:
        channel, self.channel, self._child = self.channel, None, None
        if channel is not None:
            channel.close()
        if self.handover is not None:
            self.handover.close()
            self.handover = None
        self._cancel_timer()
        self.on_exit(reason)
        self.report = {}
        if self._stopped is not None:
            self._stopped.callback(None)
        elif self.is_restarted or reason == REMOVED:
            self._restart_later(reason)

    def _restart_later(self, reason: str) -> None:
        if self._reactor.seconds() - self._spawned_at >= WORKER_STABLE_SECONDS:
            self._early_exits = 0
        delay = _BACKOFF.delay(self._early_exits)
        self._early_exits += 1
        _log.emit(
            LogLevel.warn if reason == REMOVED else LogLevel.error,
            "worker {number} has exited ({reason}); restarting it in {delay:g} s",
            number=self.number,
            reason=reason,
            delay=delay,
        )
        self._timer = self._reactor.callLater(delay, self._restart)

    def _restart(self) -> None:
        self.restarts += 1
        self.start()

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()


class _Output(ProcessProtocol):
    """Copies a process' output to the log, and calls ``ended`` with the reason for its exit."""

    def __init__(self, number: int, ended: Callable[[str], None], reactor: IReactor) -> None:
        self._number = number
        self._ended = ended
        self._reactor = reactor
        self._unfinished = {1: b"", 2: b""}
        self._last_critical = ""
        self._timer: IDelayedCall | None = None

    def childDataReceived(self, childFD: int, data: bytes) -> None:  # noqa: N803 - Twisted's name
        *lines, rest = (self._unfinished[childFD] + data).split(b"\n")
        if len(rest) > WORKER_LOG_LINE_MAX_BYTES:
            lines, rest = [*lines, rest], b""
        self._unfinished[childFD] = rest
        for line in filter(None, lines):
            self._copy(line.decode(errors="replace"))

    def _copy(self, line: str) -> None:
        try:
            event = json.loads(line)
            level = LogLevel.levelWithName(event["level"].replace("warning", "warn"))
            logger, text = Logger(event["logger"]), event["message"]
        except Exception:  # noqa: BLE001 - any other output, such as the traceback of a fatal signal
            event, level, logger, text = {}, LogLevel.error, _log, line
        if level is LogLevel.critical:
            self._last_critical = text.partition("\n")[0].removeprefix("cannot start: ")
        traced = {name: event[name] for name in ("trace_id", "request_id") if name in event}
        logger.emit(level, "worker {worker}: {text}", worker=self._number, text=text, **traced)

    def processExited(self, reason: Failure) -> None:
        # A process that a plug-in has started may keep the pipes open.
        assert self.transport is not None
        self._timer = self._reactor.callLater(WORKER_OUTPUT_SECONDS, self.transport.loseConnection)

    def processEnded(self, reason: Failure) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        for descriptor in self._unfinished:
            self.childDataReceived(descriptor, b"\n")
        status: Any = reason.value
        if status.signal:
            self._ended(f"signal {status.signal}")
        elif status.exitCode == REMOVED_STATUS:
            self._ended(REMOVED)
        else:
            self._ended(self._last_critical or f"exit status {status.exitCode}")
