"""Runs a command on behalf of another one, exactly like a client's request: checked, paused, routed and confirmed."""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.resp.execution._limits import NESTED_REQUEST_POLL_SECONDS
from hypercache.resp.execution.engine import Engine
from hypercache.resp.execution.failover import as_given_up
from hypercache.resp.parser import RequestParser
from hypercache.resp.replies import error
from hypercache.resp.session import Session, internal_session

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.core._compiled import CommitWait
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.table import CommandTable


def nested_session(outer: Session, store: StoreLike) -> Session:
    """Return a session with the user and protocol of another one. Its commands are forwarded to any node, never redirected."""
    session = internal_session(outer.server, store, outer.last_ms)
    session.account, session.resp, session.writes = outer.account, outer.resp, outer.writes
    session.client_id, session.address, session.import_source = outer.client_id, outer.address, outer.import_source
    session.nesting, session.subject = outer.nesting + 1, outer.subject
    session.name, session.find_client = outer.name, outer.find_client
    return session


class NestedRequest:
    """One request of a session without a connection. ``done`` gets the reply, possibly before `start` returns."""

    def __init__(self, session: Session, table: CommandTable, done: Callable[[bytes], None]) -> None:
        steps = session.server.local.steps
        assert steps is not None, "only commands that may wait have nested requests"
        self._steps = steps
        self._session = session
        self._done = done
        self._engine = Engine(session, table, RequestParser(), self._resume)
        self._is_busy = self._is_over = False

    def start(self, request: list[bytes]) -> None:
        """Run the request."""
        self._run(lambda now_ms: self._engine.run([request], now_ms, 0))

    def cancel(self) -> None:
        """Stop waiting, as if the client had disconnected. A write may still take effect."""
        self._is_over = self._session.closing = True
        self._engine.close()

    def _resume(self) -> None:
        if not (self._is_busy or self._is_over):
            self._run(lambda now_ms: self._engine.feed(b"", now_ms))

    def _run(self, feed: Callable[[int], bytes | list[bytes]]) -> None:
        engine, session, steps = self._engine, self._session, self._steps
        self._is_busy = True
        try:
            reply = feed(steps.now_ms(session))
            steps.after_commands()
        finally:
            self._is_busy = False
        if self._is_over:
            return
        if not engine.stalled:
            self._is_busy = True
            engine.stop_waking()
            assert isinstance(reply, bytes), "the engine joins its replies"
            # A client's connection would be closed instead, because this node cannot serve it.
            reply = error(session.withheld_error) if session.withheld_error else reply
            if (wait := session.dependencies.take()) is None:
                self._end(reply)
            else:
                wait.hold(partial(self._released, reply, wait))
        elif not engine.waiting:
            steps.clock.callLater(NESTED_REQUEST_POLL_SECONDS if session.server.halts else 0, self._resume)

    def _released(self, reply: bytes, wait: CommitWait, is_committed: bool) -> None:
        self._end(reply if is_committed else as_given_up(self._session, reply, wait))

    def _end(self, reply: bytes) -> None:
        if not self._is_over:
            self._is_over = True
            self._done(reply)
