"""Work that may take long: the loop goes on while it is set aside.

It runs on a stack of its own, from which it can leave in the midst of whatever it does. While it is aside, no other command runs on
this node: they wait, and after a while are answered that it is busy (`hypercache.resp.execution.executor`). Peers are served as
always.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from greenlet import getcurrent, greenlet

from hypercache.errors import CommandError
from hypercache.limits import ASIDE_FIRST_SECONDS, ASIDE_SLICE_SECONDS
from hypercache.resp.execution.call import INTERNAL_ERROR
from hypercache.resp.replies import error

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    Work = Callable[[], bytes]

LEFT: Final = object()
"""What comes from work that has left to be gone on with."""


class Aside:
    """Runs one piece of work at a time."""

    def __init__(self, server: ServerContext) -> None:
        self._server = server
        self._clock: Any = None
        # Has the other stack run some work; returns what came of it, or that it has left. None without a clock.
        self.switch: Callable[[Work], Any] | None = None
        self.away = False
        self.abandoned = False  # whether the suspended work will never end
        self.closed = False  # whether new work is refused, because the node stops
        # About the suspended work: the command that it is, if that is known, and what is called before its reply is delivered.
        self.entry: Command | None = None
        self.on_end: Callable[[], None] | None = None
        self.came_back: Callable[[], None] = lambda: None  # called when it has ended
        # The time for which the work runs, and when its slice ends: 0 until it has looked at the clock.
        self._began_ms = 0
        self._until = 0.0
        self._stack: Any = None
        self._suspended: Session | None = None
        self._resumption: Any = None
        self._done: Callable[[bytes], None] | None = None
        # Who waits until nothing is aside.
        self._behind: list[Callable[[], None]] = []

    @property
    def clock(self) -> Any:
        """The reactor; None where all work runs to its end at once."""
        return self._clock

    @clock.setter
    def clock(self, clock: Any) -> None:
        self._clock = clock
        self._stack = greenlet(self._serve)
        self.switch = self._stack.switch

    def run(self, session: Session, work: Work) -> bytes | None:
        """Run some work. Returns None where the reply comes by `Session.later`. Raises CommandError after `close`."""
        if self.switch is None or self.is_within:
            return work()
        if self.closed:
            raise CommandError("ERR this node stops; the script was not run")
        if self._server.core is not None:
            self._server.core.hand_in()
        found = self.switch(work)
        if found is LEFT:
            self.leave(session)
            return None
        if isinstance(found, Exception):
            raise found
        reply: bytes = found
        return reply

    def leave(self, session: Session) -> None:
        """Take note that the work has left; its reply comes by `Session.later`."""
        self._began_ms = session.keyspace.now_ms
        self._set_away(away=True)
        self._resumption = self._clock.callLater(0, self._go_on)
        self._suspended, session.later = session, self._wait

    def has_suspended(self, session: Session) -> bool:
        """Return whether the reply that a session has just deferred is that of the suspended work."""
        return session is self._suspended and self._done is None

    def close(self) -> None:
        """Refuse new work."""
        self.closed = True
        self._server.choose_engine()

    def abandon(self) -> None:
        """Never resume the suspended work. No command on data runs after this."""
        self.abandoned = True
        self._resumption.cancel()

    def answer(self, session: Session, work: Work, done: Callable[[bytes], None]) -> None:
        """Run some work as soon as nothing is aside; ``done`` is called with the reply, or the error, now or later."""
        if self.away:
            self.after(partial(self.answer, session, work, done))
            return
        try:
            reply = self.run(session, work)
        except Exception as failure:  # noqa: BLE001 - whoever waits gets a reply
            reply = self._reply(failure)
        if reply is not None:
            done(reply)
            return
        start, session.later = session.later, None
        assert start is not None, "it comes later"
        start(done)

    def look(self) -> None:
        """Leave if the work has had its time: for the work itself, now and then."""
        if not self.is_within:
            return
        now = self._clock.seconds()
        if not self._until:
            self._until = now + ASIDE_FIRST_SECONDS
        elif now >= self._until:
            self._stack.parent.switch(LEFT)
            self._until = self._clock.seconds() + ASIDE_SLICE_SECONDS

    @property
    def is_within(self) -> bool:
        """Whether whoever asks is such work."""
        return self._stack is not None and getcurrent() is self._stack

    def after(self, then: Callable[[], None]) -> None:
        """Call something when nothing is aside any more."""
        self._behind.append(then)

    def _wait(self, done: Callable[[bytes], None]) -> None:
        self._done = done

    def _set_away(self, *, away: bool) -> None:
        self.away = away
        self._server.choose_engine()

    def _go_on(self) -> None:
        """Give what is aside another slice of time; for the work itself none has passed."""
        keyspace = self._server.keyspace
        now_ms = keyspace.now_ms
        keyspace.advance(self._began_ms)
        found = self._stack.switch(None)
        keyspace.advance(now_ms)
        if found is LEFT:
            self._resumption = self._clock.callLater(0, self._go_on)
            return
        self._set_away(away=False)
        on_end, self.on_end, self.entry, self._suspended = self.on_end, None, None, None
        if on_end is not None:
            on_end()
        done, self._done = self._done, None
        assert done is not None, "somebody waits for it"
        done(self._reply(found) if isinstance(found, Exception) else found)
        behind, self._behind = self._behind, []
        for each in behind:
            each()
        self.came_back()

    def _serve(self, work: Work) -> None:
        """Run one piece of work after the other, for ever."""
        leave = getcurrent().parent.switch
        while True:
            self._until = 0.0
            found: Any
            try:
                found = work()
            except Exception as failure:  # noqa: BLE001 - whoever asked for it hears of it
                found = failure
            work = leave(found)

    def _reply(self, failure: Exception) -> bytes:
        if isinstance(failure, CommandError):
            return error(failure.line)
        self._server.report_failure("a script", failure)
        return INTERNAL_ERROR
