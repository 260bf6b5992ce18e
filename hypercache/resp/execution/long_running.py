"""Suspends long-running scripts so that the event loop keeps running.

The work runs in its own greenlet and can yield at any point. While it is suspended, no other command runs on this node: commands
wait, and eventually get a BUSY error (`hypercache.resp.execution.executor`). Peers are served as usual.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from greenlet import getcurrent, greenlet

from hypercache.core._compiled import OutputGate
from hypercache.errors import CommandError
from hypercache.limits import SCRIPT_SLICE_SECONDS
from hypercache.listeners import Listeners
from hypercache.resp.execution._limits import SCRIPT_FIRST_SLICE_SECONDS, SCRIPT_POLL_SECONDS
from hypercache.resp.execution.call import INTERNAL_ERROR
from hypercache.resp.replies import error

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    Work = Callable[[], bytes]

LEFT: Final = object()
"""The value that the greenlet returns when the work is suspended."""


class ScriptScheduler:
    """Runs one suspendable piece of work at a time."""

    _clock: IReactorTime  # set together with `switch`

    def __init__(self, server: ServerContext, clock: IReactorTime | None = None) -> None:
        self._server = server
        # Runs work in the greenlet, and returns its result or the suspension marker. None without a clock.
        self.switch: Callable[[Work], Any] | None = None
        # Sends the earlier changes to the replicas before work starts. Returns False if it need not be called for a millisecond.
        self.send_changes: Callable[[], bool] = bool
        self.gate = OutputGate()  # that of the node's sockets
        self.suspended = False
        self.abandoned = False  # whether the suspended work will never end
        self.closed = False  # whether new work is refused because the node is stopping
        # The suspended command, if known, and a callback that runs before its reply is delivered.
        self.entry: Command | None = None
        self.on_end: Callable[[], None] | None = None
        self.on_suspension_changed: Listeners[[]] = Listeners()
        self.on_idle: Listeners[[]] = Listeners()  # called after suspended work has ended
        # The frozen time that the work sees, and the end of its time slice (0 until it first checks the clock).
        self._began_ms = 0
        self._slice_end = 0.0
        self._pause = 0.0  # seconds until suspended work resumes
        self._greenlet: Any = None
        self._suspended_session: Session | None = None
        self._resumption: Any = None
        self._done: Callable[[bytes], None] | None = None
        # Callbacks that wait for the suspended work to end.
        self._callbacks: list[Callable[[], None]] = []
        if clock is not None:
            self.clock = clock

    @property
    def clock(self) -> IReactorTime | None:
        """The reactor. If None, work is never suspended."""
        return None if self.switch is None else self._clock

    @clock.setter
    def clock(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._greenlet = greenlet(self._serve)
        self.switch = self._greenlet.switch

    def run(self, session: Session, work: Work) -> bytes | None:
        """Run work. Returns None if the reply is deferred through `Session.later`. Raises CommandError after `close`."""
        if self.switch is None or self.in_greenlet:
            return work()
        if self.closed:
            raise CommandError("ERR this node is stopping; the script was not run")
        if self._server.core is not None:
            self._server.core.hand_in()
        self.send_changes()
        self.gate.note_script()
        result = self.switch(work)
        if result is LEFT:
            self.leave(session)
            return None
        if isinstance(result, Exception):
            raise result
        reply: bytes = result
        return reply

    def leave(self, session: Session) -> None:
        """Record that the work is suspended, and defer its reply through `Session.later`."""
        self._began_ms = session.keyspace.now_ms
        self._set_suspended(suspended=True)
        self._resumption = self._clock.callLater(self._pause, self._resume)
        self._suspended_session, session.later = session, self._wait

    def has_suspended(self, session: Session) -> bool:
        """Return whether the reply that a session has just deferred is that of the suspended work."""
        return session is self._suspended_session and self._done is None

    def close(self) -> None:
        """Refuse new work."""
        self.closed = True
        self._server.choose_engine()

    def abandon(self) -> None:
        """Never resume the suspended work. No data command runs after this."""
        self.abandoned = True
        self._resumption.cancel()

    def answer(self, session: Session, work: Work, done: Callable[[bytes], None]) -> None:
        """Run work as soon as nothing is suspended. ``done`` is called with the reply or error, now or later."""
        if self.suspended:
            self.after(partial(self.answer, session, work, done))
            return
        try:
            reply = self.run(session, work)
        except Exception as failure:  # noqa: BLE001 - the caller must get a reply
            reply = self._reply(failure)
        if reply is not None:
            done(reply)
            return
        start, session.later = session.later, None
        assert start is not None, "the reply was deferred"
        start(done)

    def maybe_yield(self) -> None:
        """Suspend if the time slice is over. The work calls this periodically."""
        if not self.in_greenlet:
            return
        now = self._clock.seconds()
        if not self._slice_end:
            self._slice_end = now + SCRIPT_FIRST_SLICE_SECONDS
        elif now >= self._slice_end:
            self._greenlet.parent.switch(LEFT)
            self._slice_end = self._clock.seconds() + SCRIPT_SLICE_SECONDS

    def wait_until(self, is_done: Callable[[], object]) -> None:
        """Keep the work suspended until a condition is met. The work calls this, and the condition must have its own timeout."""
        self._pause = SCRIPT_POLL_SECONDS
        while not is_done():
            self._greenlet.parent.switch(LEFT)
        self._pause = 0.0

    @property
    def in_greenlet(self) -> bool:
        """Whether the caller is running inside the work's greenlet."""
        return self._greenlet is not None and getcurrent() is self._greenlet

    def after(self, then: Callable[[], None]) -> None:
        """Register a callback for when the suspended work has ended."""
        self._callbacks.append(then)

    def _wait(self, done: Callable[[bytes], None]) -> None:
        self._done = done

    def _set_suspended(self, *, suspended: bool) -> None:
        self.suspended = suspended
        self.on_suspension_changed()
        self._server.choose_engine()

    def _resume(self) -> None:
        """Resume the suspended work for one time slice, with the clock reset to its start time."""
        keyspace = self._server.keyspace
        now_ms = keyspace.now_ms
        keyspace.advance(self._began_ms)
        result = self._greenlet.switch(None)
        keyspace.advance(now_ms)
        if result is LEFT:
            self._resumption = self._clock.callLater(self._pause, self._resume)
            self._server.admission.busy_primaries.script_continues()
            return
        self._server.admission.busy_primaries.script_ended()
        self._set_suspended(suspended=False)
        # Before the reply, because the client's next script may be suspended at once.
        self._server.admission.read_only.apply_pending()
        on_end, self.on_end, self.entry, self._suspended_session = self.on_end, None, None, None
        if on_end is not None:
            on_end()
        done, self._done = self._done, None
        assert done is not None, "suspended work has a reply callback"
        done(self._reply(result) if isinstance(result, Exception) else result)
        callbacks, self._callbacks = self._callbacks, []
        for each in callbacks:
            each()
        self.on_idle()

    def _serve(self, work: Work) -> None:
        """Main loop of the greenlet."""
        leave = getcurrent().parent.switch
        while True:
            self._slice_end = 0.0
            result: Any
            try:
                result = work()
            except Exception as failure:  # noqa: BLE001 - passed to the caller as the result
                result = failure
            work = leave(result)

    def _reply(self, failure: Exception) -> bytes:
        if isinstance(failure, CommandError):
            return error(failure.line)
        self._server.process.report_failure("a script", failure)
        return INTERNAL_ERROR
