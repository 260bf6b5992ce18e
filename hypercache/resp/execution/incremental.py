"""Runs slow commands in steps, serving other clients between the steps.

Such a command is a *walk*: a generator that yields often and returns the reply. If it yields a function, that function runs in a
thread and its result is sent back; this is for self-contained work on bytes. An exception of the function is raised in the walk.
It may also yield a `Wait`. A walk sees concurrent changes.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import msgspec

from hypercache._tasks import NEXT_ITERATION_SECONDS, Task, scheduler_of
from hypercache.errors import CommandError
from hypercache.limits import STEP_PAUSE_SECONDS
from hypercache.resp.execution._limits import STEPS_PER_SLICE_MAX_COUNT
from hypercache.resp.execution.call import INTERNAL_ERROR, note_if_large
from hypercache.resp.execution.dependencies import depending
from hypercache.resp.execution.import_source import visibility_of
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.replies import Pieces, error

if TYPE_CHECKING:
    from twisted.internet.interfaces import IDelayedCall, IReactorThreads, IReactorTime

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command, Walk

    Done = Callable[[Any], None]


class Wait(msgspec.Struct, frozen=True):
    """Suspends the walk that yields it. ``start`` gets a callback, whose argument is sent back to the walk."""

    start: Callable[[Any], object]


class _Run(msgspec.Struct, eq=False):
    """A walk in the scheduler."""

    session: Session
    walk: Walk
    done: Done
    # The value to send, or the exception to raise, when it resumes.
    result: Any = None
    failure: BaseException | None = None
    timer: IDelayedCall | None = None  # its timeout
    forget: Callable[[], object] = bool  # the result of `StepScheduler.on_cancel`
    is_over: bool = False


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
    """Gives the slices of one task to the walks in turn. The reactor provides threads; ``timer`` returns monotonic seconds.

    ``wall`` returns Unix seconds. ``after_commands`` starts the replication of what a walk's nested requests have written.
    """

    def __init__(
        self,
        clock: IReactorTime,
        timer: Callable[[], float],
        *,
        wall: Callable[[], float] | None = None,
        after_commands: Callable[[], object] = bool,
    ) -> None:
        self.clock = clock
        self.after_commands = after_commands
        self._wall = wall
        self._threads = cast("IReactorThreads", clock)  # only a command that hands work to a thread needs a real reactor
        self._task = Task(scheduler_of(clock, timer), "command", self._run_slice)
        self._cancellers: dict[Session, list[Callable[[], None]]] = {}
        self._running: deque[_Run] = deque()  # the walks that wait for their next time slice
        self._current: _Run | None = None  # the one that is executing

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
        else:

            def on_reply(reply: bytes) -> None:
                if guard is None or not guard.hold([entry], [request], lambda failure: done(error(failure) if failure else reply)):
                    done(reply)

            start: Callable[[Done], None] = partial(self.go, session, entry.steps(session, request))
            (depending(session, store, start, writes=entry.may_write) if entry.uses_data else start)(on_reply)

    def go(self, session: Session, walk: Walk, done: Done, timeout: float = 0.0, timeout_reply: bytes = b"") -> None:
        """Run a walk until it ends, its session closes, or a ``timeout`` other than 0 has passed.

        ``done`` gets the reply, possibly before this returns. It is not called for a closed session.
        """
        run = _Run(session, walk, done)
        run.forget = self.on_cancel(session, partial(self._end, run))
        self._add(run)
        if timeout and not run.is_over:
            run.timer = self.clock.callLater(timeout, self._time_out, run, timeout_reply)

    def cancel(self, session: Session) -> None:
        """Close the walks of a session, without a reply, and cancel its asynchronous commands on other nodes."""
        for cancel in self._cancellers.pop(session, ()):
            cancel()

    def on_cancel(self, session: Session, cancel: Callable[[], None]) -> Callable[[], None]:
        """Have `cancel` call a function. Return the function that undoes this."""
        self._cancellers.setdefault(session, []).append(cancel)

        def forget() -> None:
            cancellers = self._cancellers.get(session, [])
            if cancel in cancellers:
                cancellers.remove(cancel)
                if not cancellers:
                    del self._cancellers[session]

        return forget

    def now_ms(self, session: Session) -> int:
        """Return the time in Unix milliseconds."""
        return session.keyspace.now_ms if self._wall is None else int(self._wall() * 1000)

    def _time_out(self, run: _Run, reply: bytes) -> None:
        run.timer = None
        self._end(run)
        run.done(reply)

    def _end(self, run: _Run) -> None:
        """Release a run. A walk that is unfinished gets GeneratorExit."""
        if run.is_over:
            return
        run.is_over = True
        run.forget()
        if run.timer is not None:
            run.timer.cancel()
        run.forget, run.timer = bool, None  # break the reference cycles
        if run is not self._current:
            run.walk.close()

    def _add(self, run: _Run, result: Any = None, failure: BaseException | None = None) -> None:
        if run.is_over:
            return
        run.result, run.failure = result, failure
        self._running.append(run)
        if len(self._running) == 1:
            # Start now, so that a short walk replies synchronously.
            self._task.run_now()

    def _run_slice(self) -> None:
        """Run the first walk for one time slice, and requeue it if it is unfinished."""
        run = self._running[0]
        session = run.session
        if session.server.scheduler.suspended:
            # A suspended script's partial writes must not be visible.
            session.server.scheduler.after(self._task.run_now)
            return
        reply: bytes | Pieces | None = None
        work: Any = None
        self._current = run
        try:
            with visibility_of(session):
                work = self._advance(run)
        except StopIteration as over:
            reply = over.value
        except CommandError as refusal:
            reply = error(refusal.line)
        except Exception as failure:  # noqa: BLE001 - a bug in one command must not crash the connection or the node
            session.server.process.report_failure(session.last_command, failure)
            reply = INTERNAL_ERROR
        if reply is not None or session.closing:
            self._end(run)
        self._current = None
        if run.is_over:
            run.walk.close()
        self._running.popleft()
        is_preempted = work is None and not run.is_over
        if is_preempted:
            self._running.append(run)
        if self._running:
            # A full pause after each short walk would limit them to 1,000 per second.
            self._task.schedule(STEP_PAUSE_SECONDS if is_preempted else 0.0)
        if reply is not None:
            run.done(reply)
        elif work is not None and not run.is_over:
            self._start_work(run, work)

    def _advance(self, run: _Run) -> Any:
        """Resume a walk until its time slice ends or it yields work, which is returned."""
        session, walk = run.session, run.walk
        result, failure, run.result, run.failure = run.result, run.failure, None, None
        for _ in range(STEPS_PER_SLICE_MAX_COUNT):
            if session.closing or run.is_over:
                break
            work = walk.send(result) if failure is None else walk.throw(failure)
            result = failure = None
            if work is not None or self._task.is_slice_over():
                return work
        return None

    def _start_work(self, run: _Run, work: Any) -> None:
        if not isinstance(work, Wait):
            self._threads.callInThread(self._work, run, work)
            return
        try:
            # The result may arrive in the middle of another operation, so the walk resumes in the next iteration.
            work.start(lambda result: self.clock.callLater(NEXT_ITERATION_SECONDS, self._add, run, result))
        except Exception as failure:  # noqa: BLE001 - the client must still get a reply
            self._add(run, None, failure)

    def _work(self, run: _Run, work: Callable[[], Any]) -> None:
        """Run a yielded function in a worker thread."""
        try:
            result = work()
        except (Exception, SystemExit) as failure:  # noqa: BLE001 - the client must still get a reply
            self._threads.callFromThread(self._add, run, None, failure)
        else:
            self._threads.callFromThread(self._add, run, result)
