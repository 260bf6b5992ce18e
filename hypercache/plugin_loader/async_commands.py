"""Runs the asynchronous commands, scatter/gather commands and share queries of plug-ins (docs/internals/routing.md).

Each run is a walk (`hypercache.resp.execution.incremental`). Closing the walk cancels whatever it waits for.
"""

from functools import partial
from operator import call
from typing import TYPE_CHECKING, Any, Final

from hypercache._hook_results import FAILURES
from hypercache.errors import CommandError
from hypercache.levels import RAFT, level_of
from hypercache.plugin_loader.command_session import AsyncSession
from hypercache.plugin_loader.generators import contained_walk, internal_error, relayed
from hypercache.plugin_loader.replies import ReplyCheck
from hypercache.resp.commands.cluster.shard_queries import checked_slots, share_request
from hypercache.resp.execution.call import DeferredReplyError, note_if_large
from hypercache.resp.execution.failover import SLOT_LOST
from hypercache.resp.execution.incremental import Wait
from hypercache.resp.execution.nested_request import nested_session
from hypercache.resp.metadata.traits import IS_SHARE_QUERY
from hypercache.resp.placement import key_positions, spread_error
from hypercache.resp.replies import OK, error
from hypercache.resp.table import Command, Shares
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Sequence

    from hypercache.resp.replies import Pieces
    from hypercache.resp.session import Session
    from hypercache.resp.table import Walk

_OWN_ERROR: Final = b"-PLUGIN "
"""Marks a share query's own error, which is never retried, on its way to the client's node."""

_RETRIED: Final = (b"-CLUSTERDOWN", b"-TRYAGAIN")
_NO_FINGERPRINT: Final = b"-1"
_MAYBE_WRITTEN: Final = "; its writes may or may not have happened"
_NS_PER_SECOND: Final = 1_000_000_000


class AsyncCommand:
    """The `Command.function` of an asynchronous command. ``inspectors`` are called with each request, and may raise."""

    def __init__(self, command: Command, inspectors: Sequence[Callable[[Sequence[bytes]], Any]]) -> None:
        self._command = command
        self._inspectors = inspectors
        self._check = ReplyCheck(command.name)
        self._timeout_line = f"ERR plug-in command '{command.name}' timed out after {command.timeout:g} seconds"
        if "write" in command.flags:
            self._timeout_line += _MAYBE_WRITTEN

    def __call__(self, session: Session, args: list[bytes]) -> bytes | None:
        """Defer the reply to a client's own request. Run one of a transaction or a script to completion."""
        command, router = self._command, session.server.router
        if session.current_request is not args or session.scripted or session.server.local.steps is None:
            if command.cluster_wide and "write" in command.flags:
                # It would start a change of the cluster's state, and could not wait for the outcome.
                raise CommandError(f"ERR plug-in command '{command.name}' cannot run in a transaction or a script")
            return self._run_to_completion(session, args)
        if command.cluster_wide and router is not None and router.relays:
            session.later = lambda done: router.run_on_any(session, command, args, partial(self._adapt, session, done))
        else:
            session.later = partial(self.start, session, args)
        return None

    def _adapt(self, session: Session, done: Callable[[bytes], None], reply: bytes) -> None:
        """Pass on the reply to a forwarded command."""
        if (adapt_reply := self._command.adapt_reply) is not None:
            try:
                reply = _joined(self._check(adapt_reply(session, reply)))
            except CommandError as refusal:
                reply = error(refusal.line)
            except FAILURES as failure:
                reply = error(internal_error(self._command.name, session, failure).line)
        done(reply)

    def start(self, session: Session, args: list[bytes], done: Callable[[Any], None]) -> None:
        """Start a run that may wait. ``done`` gets the reply, possibly before this returns."""
        steps = session.server.local.steps
        assert steps is not None, "without a scheduler, commands run to completion"

        monitor, took_ns = session.server.monitor, 0

        def timed(resume: Callable[[], Any]) -> Any:
            nonlocal took_ns
            began = monitor.timer()
            try:
                return resume()
            finally:
                took_ns += monitor.timer() - began

        def finish(reply: bytes) -> None:
            # As for blocking commands, the slow log leaves out the time spent waiting.
            if took_ns >= monitor.slow_ns:
                monitor.note_slow(session, args, took_ns // 1000)
            note_if_large(session, args, reply, took_ns)
            done(reply)

        walk = relayed(self.walk(session, args, may_wait=True), timed, _joined)
        steps.go(session, walk, finish, self._command.timeout, error(self._timeout_line))

    def walk(self, outer: Session, args: list[bytes], *, may_wait: bool) -> Walk:
        """Run the command, and wait for what the store's level requires of a read."""
        command = self._command
        session = AsyncSession(outer, command, args, may_wait=may_wait)
        try:
            if command.shares is not None:
                return (yield from self._gather(session))
            # A transaction or a script waits for these as a whole.
            log, guard = (session.target.log, session.target.guard) if may_wait else (None, None)
            if log is not None and (refusal := log.refuses(command, args) or (yield Wait(log.read))):
                raise CommandError(refusal)
            if IS_SHARE_QUERY in command.traits:
                reply = yield from self._answer_share(session)
            else:
                reply = self._check((yield from self._run(session, partial(self._begin, session, args))))
            # The router holds the replies of commands with keys.
            if guard is not None and not (command.cluster_wide or key_positions(command, args)):
                failure = yield Wait(lambda done: guard.hold([command], [args], done) or done(None))
                if failure is not None:
                    raise CommandError(failure)
            return reply
        finally:
            session.end()

    def _run_to_completion(self, session: Session, args: list[bytes]) -> bytes:
        timer, walk = session.server.monitor.timer, self.walk(session, args, may_wait=False)
        end = timer() + self._command.timeout * _NS_PER_SECOND
        try:
            while timer() < end:
                next(walk)
        except StopIteration as over:
            return _joined(over.value)
        walk.close()
        raise CommandError(self._timeout_line)

    def _begin(self, session: AsyncSession, args: list[bytes]) -> Any:
        for inspect_request in self._inspectors:
            inspect_request(args)
        return self._command.function(session, args)

    def _run(self, session: AsyncSession, function: Callable[[], Any]) -> Generator[Any, Any, Any]:
        """Run a function of the plug-in. After each pause, update the time, and stop if this node no longer serves the keys."""
        command, outer, store = self._command, session.outer, session.target
        steps, router, log = session.server.local.steps, session.server.router, store.log
        if steps is None or not session.may_wait:
            return contained_walk(command.name, session, function, call, may_wait=False)
        is_routed = router is not None and log is None and not (command.touches_session or outer.readonly)
        slots = {slot_of(session.request[i]) for i in key_positions(command, session.request)} if is_routed else ()

        def step(resume: Callable[[], Any]) -> Any:
            if session.keyspace.now_ms != (now_ms := steps.now_ms(session)):
                session.keyspace.advance(now_ms)
            if store.log is not log:
                raise CommandError(f"ERR the store '{store.name}' was dropped while plug-in command '{command.name}' ran")
            owned = router.owned(store) if slots and router is not None else None
            if owned is not None and not all(owned[slot] for slot in slots):
                moved = f"ERR the keys of plug-in command '{command.name}' have moved to another node{_MAYBE_WRITTEN}"
                raise CommandError(moved if session.has_written else SLOT_LOST)
            return resume()

        return contained_walk(command.name, session, function, step)

    def _answer_share(self, session: AsyncSession) -> Walk:
        """Answer ``hypercache.share name fingerprint argument …``. The slot assignment must be the sender's before and after."""
        outer, args = session.outer, session.request
        is_checked = session.may_wait and session.target.log is None
        if is_checked:
            session.owned = checked_slots(outer, args[2])
        try:
            reply = _joined(self._check((yield from self._run(session, partial(self._begin, session, args[3:])))))
        except CommandError as refusal:
            reply = error(refusal.line)
        if is_checked:
            checked_slots(outer, args[2])
        return _OWN_ERROR + reply[1:] if reply.startswith(b"-") else reply

    def _gather(self, session: AsyncSession) -> Walk:
        """Run rounds of share queries until a ``join`` returns the reply."""
        begin = partial(self._begin, session, session.request)
        function: Callable[[], Any] = begin
        previous = None  # the fingerprint at the start of the previous round
        while isinstance(shares := (yield from self._run(session, function)), Shares):
            if function is not begin:
                yield
            began, replies = yield from _query(session, shares)
            if shares.same_assignment and previous not in (None, _fingerprint(session)):
                function, previous = begin, None
            else:
                function, previous = partial(shares.join, replies), began
        return self._check(shares)


def _joined(reply: bytes | Pieces) -> bytes:
    return reply if isinstance(reply, bytes) else b"".join(reply)


def _fingerprint(session: AsyncSession) -> bytes:
    """Return the fingerprint of the slot assignment, unless it does not matter for the store."""
    router, store = session.server.router, session.target
    if router is None or not session.may_wait or level_of(store) == RAFT:
        return _NO_FINGERPRINT
    return b"%d" % router.assignment_fingerprint(store)


def _query(session: AsyncSession, shares: Shares) -> Generator[Any, Any, tuple[bytes, list[bytes]]]:
    """Run one round. Return the fingerprint at its start and the replies of all primaries, or raise the first error."""
    name = session.entry.name
    entry = session.server.table.share_queries.get(shares.entry.name) if isinstance(shares.entry, Command) else None
    if entry is None:
        raise CommandError(f"ERR the Shares of plug-in command '{name}' name no share query that its module exports")
    if not isinstance(shares.arguments, list | tuple) or not all(isinstance(each, bytes) for each in shares.arguments):
        raise CommandError(f"ERR the arguments in the Shares of plug-in command '{name}' must be a list of bytes")
    while True:
        began = _fingerprint(session)
        outcome = yield from _query_once(session, entry, share_request(entry, began, *shares.arguments))
        if isinstance(outcome, list):
            return began, outcome
        # A new assignment gets a new timeout for retries, as for other commands. The command's own timeout limits this loop.
        if not outcome.startswith(_RETRIED) or began == _fingerprint(session):
            raise CommandError((outcome.removeprefix(_OWN_ERROR).removeprefix(b"-"))[:-2].decode("utf-8", "surrogateescape"))
        yield


def _query_once(session: AsyncSession, entry: Command, request: list[bytes]) -> Generator[Any, Any, list[bytes] | bytes]:
    """Return the replies of all primaries to a share query, or one error reply."""
    router, store, steps = session.server.router, session.target, session.server.local.steps
    query = entry.function
    assert isinstance(query, AsyncCommand), "share queries are asynchronous"
    owned = None if router is None or store.log is not None else router.owned(store)
    relays = router is not None and router.relays
    if not session.may_wait and (relays or (owned is not None and 0 in owned)):
        raise CommandError(f"ERR {spread_error(store, f'{session.entry.name.upper()} in a transaction or a script')}")
    if router is None or steps is None or not session.may_wait or (owned is None and not relays):
        try:
            reply = _joined((yield from query.walk(session.outer, request, may_wait=session.may_wait)))
        except CommandError as refusal:
            return error(refusal.line)
        return reply if reply.startswith(b"-") else [reply]
    sender = nested_session(session, store)
    replies: list[bytes] = []

    def keep(found: list[bytes]) -> bytes:
        replies.extend(found)
        return OK

    def run_here(_: Command, own_request: list[bytes]) -> bytes:
        raise DeferredReplyError(partial(query.start, sender, own_request))

    try:
        if store.level == RAFT:
            reply = yield Wait(partial(router.run_on_any, sender, entry, request))
            return reply if reply.startswith(b"-") else [reply]
        reply = yield Wait(partial(router.run_on_primaries, sender, session.entry, Shares(entry, request[3:], keep), run_here))
        return replies if reply == OK else reply
    finally:
        sender.closing = True
        steps.cancel(sender)
