"""Runs slow commands in steps, serving other clients between the steps.

Such a command is a *walk*: a generator that yields often and returns the reply. If it yields a function, that function runs in a
thread and its result is sent back; this is for self-contained work on bytes. A walk sees concurrent changes.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from hypercache.errors import CommandError
from hypercache.limits import STEP_PAUSE_SECONDS, STEP_SECONDS
from hypercache.resp.execution.call import INTERNAL_ERROR, note_if_large
from hypercache.resp.execution.import_source import visibility_of
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.replies import Pieces, error

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorThreads, IReactorTime

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command, Walk

    Done = Callable[[Any], None]


def run_to_completion(walk: Walk) -> bytes:
    """Run a walk to completion and return the reply."""
    result = None
    while True:
        try:
            work = walk.send(result)
        except StopIteration as end:
            reply: bytes | Pieces = end.value
            return reply if isinstance(reply, bytes) else b"".join(reply)
        result = None if work is None else work()


def run_incrementally(session: Session, args: list[bytes], walk: Walk) -> bytes | None:
    """Run a walk in steps if its reply may be deferred, otherwise at once. ``args`` must be the command's own list object."""
    steps = session.server.local.steps
    if steps is None or session.current_request is not args:
        return run_to_completion(walk)
    session.later = partial(steps.go, session, walk)
    return None


def _note_and_reply(session: Session, request: list[bytes], done: Done, reply: bytes | Pieces) -> None:
    note_if_large(session, request, reply)
    done(reply)


class StepScheduler:
    """Round-robin scheduler for walks. The reactor provides threads; ``timer`` returns monotonic seconds."""

    def __init__(self, clock: IReactorTime, timer: Callable[[], float]) -> None:
        self._clock = clock
        self._threads = cast("IReactorThreads", clock)  # only a command that hands work to a thread needs a real reactor
        self._timer = timer
        # The running walks, each with the value to send when it resumes.
        self._running: deque[tuple[Session, Walk, Done, Any]] = deque()

    @property
    def is_running(self) -> bool:
        """Whether a walk waits for its next step."""
        return bool(self._running)

    def run(self, session: Session, entry: Command, request: list[bytes], done: Done) -> None:
        """Run a command that declares ``steps``. ``done`` is called with the reply, possibly before this returns."""
        assert entry.steps is not None, "only such commands come here"
        store, router = session.store, session.server.router
        log, guard = store.log, store.guard
        done = partial(_note_and_reply, session, request, done)
        if log is not None:
            refusal = log.refuses(entry, request)
            if refusal is not None:
                done(error(refusal))
                return
            walk = entry.steps(session, request)
            log.read(lambda failure: done(error(failure)) if failure is not None else self.go(session, walk, done))
        elif entry.everywhere and router is not None and (router.relays or router.owned(store) is not None):
            submit(session, request, done)
        elif guard is not None:

            def on_reply(reply: bytes | Pieces) -> None:
                if not guard.hold([entry], [request], lambda failure: done(reply if failure is None else error(failure))):
                    done(reply)

            self.go(session, entry.steps(session, request), on_reply)
        else:
            self.go(session, entry.steps(session, request), done)

    def go(self, session: Session, walk: Walk, done: Done) -> None:
        """Run a walk until it ends or the session closes. ``done`` gets the reply, possibly before this returns."""
        self._add(session, walk, done, None)

    def _add(self, session: Session, walk: Walk, done: Done, result: Any) -> None:
        if isinstance(result, Exception):
            session.server.process.report_failure(session.last_command, result)
            done(INTERNAL_ERROR)
            return
        self._running.append((session, walk, done, result))
        if len(self._running) == 1:
            # Start now, so that a short walk replies synchronously.
            self._run_slice()

    def _run_slice(self) -> None:
        """Run the first walk for one time slice, and requeue it if it is unfinished."""
        session, walk, done, result = self._running[0]
        if session.server.scheduler.suspended:
            # A suspended script's partial writes must not be visible.
            session.server.scheduler.after(self._run_slice)
            return
        end = self._timer() + STEP_SECONDS
        reply: bytes | Pieces | None = None
        work: Callable[[], Any] | None = None
        try:
            with visibility_of(session):
                while not session.closing and work is None:
                    work, result = walk.send(result), None
                    if self._timer() > end:
                        break
        except StopIteration as over:
            reply = over.value
        except CommandError as refusal:
            reply = error(refusal.line)
        except Exception as failure:  # noqa: BLE001 - a bug in one command must not crash the connection or the node
            session.server.process.report_failure(session.last_command, failure)
            reply = INTERNAL_ERROR
        self._running.popleft()
        if reply is None and work is None and not session.closing:
            self._running.append((session, walk, done, None))
        if self._running:
            self._clock.callLater(STEP_PAUSE_SECONDS, self._run_slice)
        if work is not None:
            self._threads.callInThread(self._work, work, partial(self._add, session, walk, done))
        elif reply is not None:
            done(reply)

    def _work(self, work: Callable[[], Any], then: Callable[[Any], None]) -> None:
        """Run a yielded function in a worker thread."""
        try:
            result = work()
        except Exception as failure:  # noqa: BLE001 - the client must still get a reply
            result = failure
        self._threads.callFromThread(then, result)
