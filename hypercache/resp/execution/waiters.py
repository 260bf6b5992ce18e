"""The entries of wait queues (`hypercache.resp.execution.blocking`): clients, and other nodes on behalf of theirs."""

from functools import partial
from typing import TYPE_CHECKING, Any

from hypercache.limits import CLOSED_CLIENT_SECONDS
from hypercache.resp.execution._put_back import put_back
from hypercache.resp.execution.failover import NO_PRIMARY
from hypercache.resp.execution.remote_blocking import FILL, NON_CONSUMING_TYPE
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import error, null_array
from hypercache.resp.table import ANY_CHANGE

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.execution.blocking import Place, WaitQueues
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command


class Waiter:
    """Base class of the entries in a key's wait queue."""

    __slots__ = ("_done", "kind", "lane", "needs_key", "number", "reads_replica", "since", "store_keys", "timer", "waiting")

    def __init__(
        self, waiting: WaitQueues, store_keys: list[Place], kind: str, done: Callable[[bytes], None], *, needs_key: bool
    ) -> None:
        self.waiting = waiting
        self.store_keys = store_keys
        self.kind = kind
        self.needs_key = needs_key  # whether it is also served when a key is deleted or changes type
        self.reads_replica = False  # whether its attempts may run on this node's replica, which may lag (READONLY)
        self.timer: Any = None  # the timeout call; None to wait forever
        self.since = 0.0  # the reactor time at which its first client blocked; the order of the queue
        self.number = next(waiting.arrivals)
        self.lane: Hashable = self.number  # the name of its lane in each queue (`hypercache.resp.execution.wait_queue`)
        self._done: Callable[[bytes], None] | None = done

    @property
    def order(self) -> tuple[float, int]:
        """Its position among the waiters of other lanes."""
        return self.since, self.number

    @property
    def trying(self) -> bool:
        """Whether it is being served."""
        return self in self.waiting.attempts

    @trying.setter
    def trying(self, trying: bool) -> None:
        if trying:
            self.waiting.attempts.add(self)
        else:
            self.waiting.attempts.discard(self)

    @property
    def awaits_deletion(self) -> bool:
        """Whether a missing key may end the wait."""
        return self.needs_key or self.kind == FILL

    @property
    def watches_table(self) -> bool:
        """Whether it needs every change of this node's copy of a key, including replicated ones."""
        return self.kind == ANY_CHANGE or self.reads_replica

    @property
    def is_predictable(self) -> bool:
        """Whether a key's value shows if an attempt would succeed."""
        return False

    @property
    def over(self) -> bool:
        """Whether the wait has ended or was cancelled."""
        return self._done is None

    def end(self, reply: bytes) -> None:
        """Stop waiting and deliver a reply."""
        done = self._done
        self.cancel()
        if done is not None:
            done(reply)

    def cancel(self) -> None:
        """Stop waiting without a reply."""
        self._done = None
        if self.timer is not None and self.timer.active():
            self.timer.cancel()
        self.timer = None  # one that has fired still refers to this waiter
        self.waiting.attempts.discard(self)
        self.waiting.forget(self)


class BlockedClient(Waiter):
    """A client's blocking command, from before its first attempt."""

    __slots__ = (
        "_awaits_commit",
        "_discards",
        "_is_overdue",
        "_on_end",
        "_uncommitted_store",
        "blocks",
        "empty_replies",
        "entry",
        "group",
        "has_one_key",
        "is_counted",
        "missed",
        "pending_reply",
        "request",
        "session",
        "shared",
        "timeout_reply",
    )

    def __init__(
        self,
        waiting: WaitQueues,
        session: Session,
        entry: Command,
        request: list[bytes],
        done: Callable[[bytes], None],
    ) -> None:
        blocks = entry.blocks
        assert blocks is not None, "only blocking commands wait"
        positions, store = key_positions(entry, request), session.store
        self.has_one_key = len(positions) == 1  # including destinations
        if self.has_one_key:
            store_keys = [(store, request[positions[0]])]
        else:
            store_keys = [(store, key) for key in dict.fromkeys(request[i] for i in positions[: blocks.key_count])]
        Waiter.__init__(self, waiting, store_keys, blocks.kind, done, needs_key=blocks.needs_key)
        self.session = session
        self.entry, self.blocks = entry, blocks
        self.request = request
        self.timeout_reply = b""  # the reply on timeout; empty until an attempt has got nothing
        self.missed: dict[Place, str] = {}  # keys that became ready during the current attempt, with their types
        self.empty_replies = blocks.empty_replies
        self.shared = blocks.shared  # whether its command leaves the data for other waiters
        self.group: Hashable = None
        self.reads_replica = session.readonly and "readonly" in entry.flags
        self.is_counted = False  # whether INFO and CLIENT LIST show it as blocked
        # The reply to send if the current attempt finds nothing, once the wait is due to end.
        self.pending_reply: bytes | None = None
        self._on_end: list[Callable[[bool], None]] | None = None  # called with whether it has been served
        # Its store, while the first attempt's empty reply may reflect a write that is not committed, or lacks the lease.
        self._uncommitted_store: StoreLike | None = None
        self._discards = _discards_of(store)  # before the first attempt
        self._awaits_commit = False  # whether that commit may still arrive
        self._is_overdue = False

    def choose_lane(self) -> None:
        """Set `group` and `lane`. The request must be valid."""
        blocks = self.blocks
        if blocks.group is not None:
            self.group = blocks.group(self.request)
            self.lane = self.entry.name, self.group, self.reads_replica
        elif not blocks.shared:
            self.lane = blocks.kind, blocks.needs_key

    @property
    def is_predictable(self) -> bool:
        """Whether a key's value shows if an attempt would succeed."""
        return not self.shared or self.kind == FILL or self.blocks.is_ready is not None

    @property
    def empty_reply(self) -> bytes:
        """The reply of a command that has got nothing, also before its first attempt."""
        reply = self.timeout_reply or null_array(self.session.resp)
        if reply in self.empty_replies:
            return reply
        # The nil of RESP3 sorts after that of RESP2.
        return max(self.empty_replies) if self.session.resp == 3 else min(self.empty_replies)

    def found_nothing(self, reply: bytes) -> None:
        """Keep the empty reply of the first attempt for the timeout, and follow the commit of what it has read.

        Another node has responded only after that commit.
        """
        self.timeout_reply = reply
        store = self.session.store
        commits = store.table.commits if store.log is None else None
        if commits is None:
            return
        if commits.discards != self._discards:
            self._uncommitted_store = store
        elif any(map(self.waiting.is_local, self.store_keys)) and (position := commits.position_for(store.table)):
            self._uncommitted_store, self._awaits_commit = store, True
            commits.hold(position, self._on_commit)

    def _on_commit(self, is_committed: bool) -> None:
        self._awaits_commit = False
        if is_committed:
            self._uncommitted_store = None
        if self._is_overdue:
            self.waiting.call_soon(partial(self._time_out, b""))

    def _time_out(self, reply: bytes) -> None:
        """End the wait after the commit of what the first attempt has read. If that was given up, make one more attempt."""
        self._is_overdue = True
        if self.over or self._awaits_commit:
            return
        if self._uncommitted_store is None or self.trying or self.session.is_disconnected():
            self.end(reply)
            return
        self._uncommitted_store, self._discards = None, _discards_of(self.session.store)
        self.pending_reply = reply
        self.waiting.try_again(self)

    def block(self) -> None:
        """Make this the session's blocked command, and start its timeout. Its first attempt has got nothing."""
        self.session.blocked, self.is_counted = self, True
        if seconds := self.blocks.seconds(self.request):
            self.timer = self.waiting.call_at_timeout(seconds, self._time_out, b"")
        self.waiting.blocked += 1
        self.waiting.timed += self.timer is not None

    # Ending

    def end(self, reply: bytes) -> None:
        """Stop waiting and deliver a reply; if it is empty, that of the timeout, unless the connection is closing.

        During an attempt this is postponed, because popped data would be lost.
        """
        if not self.trying:
            self._finish(reply or self._reply_at_timeout(), is_served=False)
        elif self.pending_reply is None:
            self.pending_reply = reply

    def _reply_at_timeout(self) -> bytes:
        """Return the first attempt's reply. Like that of any read, it is held until the commit, and fails without one."""
        if self.session.is_finishing:
            return b""
        if (store := self._uncommitted_store) is not None:
            if store.table.commits is None or store.table.commits.discards != self._discards:
                return error(NO_PRIMARY)
            self.session.dependencies.add(store.table, False)
        return self.timeout_reply

    def end_after_command(self, reply: bytes) -> None:
        """Like `end`, but the client gets the reply, and runs its next commands, when no other command is running."""
        done = self._done
        if done is not None and not self.trying:
            self._done = lambda final: self.waiting.call_soon(partial(done, final))
        self.end(reply)

    def abandon(self) -> None:
        """Stop waiting, because the client has closed. Its later commands still run."""
        self.session.has_left = True
        self.end_after_command(b"")

    def unblock(self, reply: bytes, done: Callable[[bool], None]) -> None:
        """Like `end`. ``done`` gets whether this call has ended the wait, possibly before it returns."""
        is_first = self.pending_reply is None
        self._on_end = [*(self._on_end or ()), lambda is_served: done(is_first and not is_served)]
        self.end(reply)

    def tried(self, reply: bytes) -> None:
        """Handle the reply to an attempt."""
        self.waiting.attempts.discard(self)
        self.waiting.abandoned.discard(self)
        if reply not in self.empty_replies:
            if self._done is None or self.session.closing:
                self._put_back(reply)
            elif self.blocks.undo is not None and not reply.startswith(b"-") and self._has_given_up():
                self._put_back(reply)
                reply, self.session.has_left = self.empty_reply, True
            elif self.is_counted and self.blocks.undo is not None and self.waiting.is_local(self.store_keys[0]):
                self._done = partial(self._reply_at_commit, self._done)
            self._finish(reply, is_served=True)
            return
        self.session.dependencies.forget_deferred()
        if self.pending_reply is not None:
            self.end(self.pending_reply)

    def _has_given_up(self) -> bool:
        is_late = self.waiting.now() - self.since > CLOSED_CLIENT_SECONDS
        return self.session.has_left or (is_late and self.session.is_disconnected())

    def _put_back(self, reply: bytes) -> None:
        self.waiting.abandoned.add(self)
        done = partial(self.waiting.abandoned.discard, self)
        self.waiting.call_soon(partial(put_back, self.session, self.entry, self.request, reply, done))

    def _reply_at_commit(self, done: Callable[[bytes], None], reply: bytes) -> None:
        """Keep a reply until it may leave, so that its data can be put back if the client disconnects meanwhile."""

        def release(is_committed: bool) -> None:
            session = self.session
            if session.closing or session.is_disconnected():
                session.has_left = True
                if is_committed:
                    self._put_back(reply)
            if not session.closing:
                done(self.empty_reply if session.has_left else reply)

        store = self.session.store
        commits = store.table.commits if store.log is None else None
        if commits is not None and (position := commits.position_for(store.table)):
            commits.hold(position, release)
        else:
            done(reply)

    def _finish(self, reply: bytes, *, is_served: bool) -> None:
        done, on_end, self._on_end = self._done, self._on_end, None
        self.cancel()
        if done is not None:
            done(reply)
        for callback in on_end or ():
            callback(is_served)

    def cancel(self) -> None:
        """Stop waiting, because the client has its reply or has disconnected."""
        if self.trying:
            self.waiting.abandoned.add(self)
        if self.session.blocked is self:
            self.session.blocked = None
        if self.is_counted:
            self.is_counted = False
            self.waiting.blocked -= 1
            self.waiting.timed -= self.timer is not None
        Waiter.cancel(self)
        on_end, self._on_end = self._on_end, None
        for callback in on_end or ():
            callback(False)


def _discards_of(store: StoreLike) -> int:
    commits = store.table.commits
    return 0 if commits is None else commits.discards


class RemoteWaiter(Waiter):
    """The blocked clients of another node. It is `trying` from the notification until that node renews or releases the key."""

    __slots__ = ("origin_link",)

    def __init__(self, waiting: WaitQueues, requester: object, store_key: Place, kind: str, done: Callable[[bytes], None]) -> None:
        super().__init__(waiting, [store_key], kind, done, needs_key=kind == NON_CONSUMING_TYPE)
        self.origin_link = requester  # the link to that node
