"""Commands that may take long are run in steps: between two of them others are served.

A *walk* is such a command: a generator that yields often, and returns the reply. Where it yields a function, that is called in a
thread, and its result sent back: for work on bytes that needs nothing else. A walk sees what others do meanwhile.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.errors import CommandError
from hypercache.limits import STEP_PAUSE_SECONDS, STEP_SECONDS
from hypercache.resp.execution.call import INTERNAL_ERROR
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.replies import Pieces, error

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command, Walk

    Done = Callable[[Any], None]


def whole(walk: Walk) -> bytes:
    """Go all steps at once; return the reply."""
    result = None
    while True:
        try:
            work = walk.send(result)
        except StopIteration as end:
            reply: bytes | Pieces = end.value
            return reply if isinstance(reply, bytes) else b"".join(reply)
        result = None if work is None else work()


def at_length(session: Session, args: list[bytes], walk: Walk) -> bytes | None:
    """Finish a command that takes long: in steps if its reply may come later, else at once. ``args`` is the very list it got."""
    steps = session.server.steps
    if steps is None or session.asked is not args:
        return whole(walk)
    session.later = partial(steps.go, session, walk)
    return None


class Steps:
    """Runs commands a step at a time, clients in turn. The reactor provides threads; ``timer`` returns monotonic seconds."""

    def __init__(self, clock: Any, timer: Callable[[], float]) -> None:
        self._clock = clock
        self._timer = timer
        # With what each is sent when it goes on.
        self._running: deque[tuple[Session, Walk, Done, Any]] = deque()

    def run(self, session: Session, entry: Command, request: list[bytes], done: Done) -> None:
        """Run a command that is declared with steps. ``done`` is called with the reply, perhaps before this returns."""
        assert entry.steps is not None, "only such commands come here"
        store, router = session.store, session.server.router
        log, guard = store.log, store.guard
        if log is not None:
            refusal = log.refuses(entry, request)
            if refusal is not None:
                done(error(refusal))
                return
            walk = entry.steps(session, request)
            log.read(lambda fault: done(error(fault)) if fault is not None else self.go(session, walk, done))
        elif entry.everywhere and router is not None and (router.relays or router.owned(store) is not None):
            submit(session, request, done)
        elif guard is not None:

            def answered(reply: bytes | Pieces) -> None:
                if not guard.hold([entry], [request], lambda fault: done(reply if fault is None else error(fault))):
                    done(reply)

            self.go(session, entry.steps(session, request), answered)
        else:
            self.go(session, entry.steps(session, request), done)

    def go(self, session: Session, walk: Walk, done: Done) -> None:
        """Run the steps of a walk, unless the session closes. ``done`` gets the reply, perhaps before this returns."""
        self._add(session, walk, done, None)

    def _add(self, session: Session, walk: Walk, done: Done, result: Any) -> None:
        if isinstance(result, Exception):
            session.server.report_failure(session.last_command, result)
            done(INTERNAL_ERROR)
            return
        self._running.append((session, walk, done, result))
        if len(self._running) == 1:
            # What takes no time is answered at once.
            self._go_on()

    def _go_on(self) -> None:
        """Go on with the first for a moment; if it is not done then, it has its next turn behind the others."""
        session, walk, done, result = self._running[0]
        if session.server.aside.away:
            # Nobody sees half of what a script does.
            session.server.aside.after(self._go_on)
            return
        end = self._timer() + STEP_SECONDS
        reply: bytes | Pieces | None = None
        work: Callable[[], Any] | None = None
        try:
            while not session.closing and work is None:
                work, result = walk.send(result), None
                if self._timer() > end:
                    break
        except StopIteration as over:
            reply = over.value
        except CommandError as refusal:
            reply = error(refusal.line)
        except Exception as failure:  # noqa: BLE001 - one command's bug must not take the connection or the node along
            session.server.report_failure(session.last_command, failure)
            reply = INTERNAL_ERROR
        self._running.popleft()
        if reply is None and work is None and not session.closing:
            self._running.append((session, walk, done, None))
        if self._running:
            self._clock.callLater(STEP_PAUSE_SECONDS, self._go_on)
        if work is not None:
            self._clock.callInThread(self._work, work, partial(self._add, session, walk, done))
        elif reply is not None:
            done(reply)

    def _work(self, work: Callable[[], Any], then: Callable[[Any], None]) -> None:
        """Do a piece of work in a thread."""
        try:
            result = work()
        except Exception as failure:  # noqa: BLE001 - it is the command's, whose client must have a reply
            result = failure
        self._clock.callFromThread(then, result)
