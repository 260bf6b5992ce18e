"""The entries of wait queues (`hypercache.resp.execution.blocking`): local clients, and other nodes on behalf of theirs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.resp.execution.remote_blocking import FILL, NON_CONSUMING_TYPE
from hypercache.resp.placement import key_positions
from hypercache.resp.table import ANY_CHANGE

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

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
        self.trying = False
        self.waiting.forget(self)


class BlockedClient(Waiter):
    """A blocked local client."""

    __slots__ = (
        "_pending_reply",
        "blocks",
        "empty_replies",
        "entry",
        "group",
        "missed",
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
        otherwise: bytes,
        done: Callable[[bytes], None],
    ) -> None:
        blocks = entry.blocks
        assert blocks is not None, "only blocking commands wait"
        positions = key_positions(entry, request)[: blocks.key_count]
        store_keys = [(session.store, key) for key in dict.fromkeys(request[i] for i in positions)]
        super().__init__(waiting, store_keys, blocks.kind, done, needs_key=blocks.needs_key)
        self.session = session
        self.entry, self.blocks = entry, blocks
        self.request = request
        self.timeout_reply = otherwise  # the reply on timeout
        self.missed: dict[Place, str] = {}  # keys that became ready during the current attempt, with their types
        self.empty_replies = blocks.empty_replies
        self.shared = blocks.shared  # whether its command leaves the data for other waiters
        self.group = None if blocks.group is None else blocks.group(request)
        self.reads_replica = session.readonly and "readonly" in entry.flags
        if blocks.group is not None:
            self.lane = entry.name, self.group, self.reads_replica
        elif not blocks.shared:
            self.lane = blocks.kind, blocks.needs_key
        # The reply to send if the current attempt finds nothing, once the wait is due to end.
        self._pending_reply: bytes | None = None

    @property
    def is_predictable(self) -> bool:
        """Whether a key's value shows if an attempt would succeed."""
        return not self.shared or self.kind == FILL or self.blocks.is_ready is not None

    def end(self, reply: bytes) -> None:
        """Stop waiting and deliver a reply. During an attempt this is postponed, because popped data would be lost."""
        if self.trying:
            self._pending_reply = reply
        else:
            super().end(reply)

    def tried(self, reply: bytes) -> None:
        """Handle the reply to an attempt."""
        self.trying = False
        if reply not in self.empty_replies:
            self.end(reply)
        elif self._pending_reply is not None:
            self.end(self._pending_reply)

    def cancel(self) -> None:
        """Stop waiting, because the client has its reply or has disconnected."""
        if self.session.blocked is self:
            self.session.blocked = None
            self.waiting.blocked -= 1
            self.waiting.timed -= self.timer is not None
        super().cancel()


class RemoteWaiter(Waiter):
    """The blocked clients of another node. It is `trying` from the notification until that node renews or releases the key."""

    __slots__ = ("origin_link",)

    def __init__(self, waiting: WaitQueues, requester: object, store_key: Place, kind: str, done: Callable[[bytes], None]) -> None:
        super().__init__(waiting, [store_key], kind, done, needs_key=kind == NON_CONSUMING_TYPE)
        self.origin_link = requester  # the link to that node
