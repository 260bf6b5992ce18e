"""What a storage node does with the changes that nodes send it: everything of one read becomes one write of the backend."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredList, ensureDeferred, succeed
from twisted.logger import Logger, LogLevel
from zope.interface import implementer

from hypercache.changes.apply import DONE, NOT_A_MEMBER, REFUSED, RETRY_LATER
from hypercache.changes.message_builder import FLUSH_COMMAND
from hypercache.changes.record_codec import SETS, value_set
from hypercache.changes.stamps import deadline_of, is_too_far_ahead
from hypercache.errors import BackendError, BackendRefusedError
from hypercache.interfaces import IReplicator
from hypercache.limits import STORAGE_BATCH_MAX_BYTES
from hypercache.net.outage_log import Outage
from hypercache.storage_tier.records import StoredRecord
from hypercache.storage_tier.server.batch_bisect import Singling
from hypercache.wire import ErrorCode, Extension, Operation, Status
from hypercache.wire.messages import ReplicateData, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from hypercache.net.peers.protocol import PeerLink

_log = Logger()
_DEFAULT_STORE: Final = "default"
_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)

Answer = Deferred["ReplicateResponse"]

ALONE: Final = ReplicateResponse(Status.ERROR, ErrorCode.MESSAGE_TOO_LARGE)
"""The answer to a change that is refused by itself: what comes behind it may be taken."""


@implementer(IReplicator)
class Intake:
    """Writes received changes to a backend, and answers each when the backend has it.

    Towards the links it is what `hypercache.changes.apply.Applier` is to a cache node, and its replicator: it has nobody to
    tell.
    """

    def __init__(self, backend: Any, *, node_id: int, batch: int, skew_max_ms: int, wall: Callable[[], float], clock: Any) -> None:
        self._backend = Singling(backend, node_id=node_id, wall=wall)
        self._batch = batch  # so many records are written at once, even if the read goes on
        self._skew_max_ms = skew_max_ms
        self.strings_only = False  # the backend would return other values as strings
        self._gathered: list[tuple[StoredRecord, Answer]] = []
        self._gathered_bytes = 0
        self._under_way: set[Deferred[Any]] = set()
        self._outage = Outage(_log, clock, "the backend does not take what is written", "the backend takes what is written again")
        self._refusal = Outage(
            _log, clock, "the backend refuses a record, and takes others", "the backend refuses no record any more"
        )
        # `put_off`: how many were answered retry later; `refused`: how many the backend refused while it took others; `skewed`:
        # stamps that were too far ahead.
        self.records = self.put_off = self.refused = self.skewed = 0

    def apply(
        self, message: ReplicateData, extension: Extension | None, now_ms: int, *, member: bool
    ) -> ReplicateResponse | Answer:
        """Take a change.

        ``extension``: what came with it; None from a base peer. ``member``: whether the sender is a member: nobody else has
        anything to say here. Returns the answer, or a Deferred that fires with it when the backend has the change, or could not
        take it.
        """
        if not member:
            return NOT_A_MEMBER
        if extension is None or not extension.stamp:
            # Without a stamp nobody knows what it comes after.
            return ALONE
        stamp = extension.stamp
        if is_too_far_ahead(stamp, now_ms, self._skew_max_ms):
            self.skewed += 1
            return RETRY_LATER
        operation = message.operation
        store = message.store or _DEFAULT_STORE
        if operation in SETS:
            if self.strings_only and operation != Operation.SET:
                return self._refuse(f"{message.key[:64]!r} in {store}", BackendRefusedError("the backend holds only strings"))
            deadline = deadline_of(message.ttl, stamp)
            return self._gather(StoredRecord(store, message.key, value_set(message), deadline, stamp))
        if operation == _DELETE:
            if extension.more is not None and extension.more.follows:
                # An eviction is for who has records in memory.
                return DONE
            return self._gather(StoredRecord(store, message.key, None, 0, stamp))
        if operation == _EXPIRE:
            # What it follows lies with the backend: the sender is to send the whole (consistency.md, rule 8).
            return RETRY_LATER
        if operation == _APPLY and message.value == FLUSH_COMMAND:
            return self._raise_floor(store, stamp)
        return ALONE

    def poke(self) -> None:
        """The read is over: write what it brought."""
        if self._gathered:
            gathered, self._gathered, self._gathered_bytes = self._gathered, [], 0
            self._follow(self._write(gathered))

    look = poke
    """What links call once they have read."""

    def flush(self) -> Deferred[Any]:
        """Return a Deferred that fires when all that was taken is written."""
        self.poke()
        return DeferredList([_copy(each) for each in self._under_way]) if self._under_way else succeed(None)

    def activate(self) -> None:
        """There are members: they send on their own."""

    def link_up(self, link: PeerLink) -> None:
        """A member can be reached: it sends on its own."""

    def link_down(self, link: PeerLink) -> None:
        """The link is lost; what came over it is written all the same."""

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Another link takes a link's place."""

    # Inside

    def _gather(self, record: StoredRecord) -> Answer:
        answer: Answer = Deferred()
        self._gathered.append((record, answer))
        self._gathered_bytes += len(record.value) if record.value is not None else 0
        if len(self._gathered) >= self._batch or self._gathered_bytes >= STORAGE_BATCH_MAX_BYTES:
            self.poke()
        return answer

    def _raise_floor(self, store: str, stamp: int) -> Answer:
        # What was sent before the flush is written before it.
        self.poke()
        answer: Answer = Deferred()
        self._follow(self._write_floor(store, stamp, answer))
        return answer

    async def _write(self, gathered: list[tuple[StoredRecord, Answer]]) -> None:
        try:
            refused = await self._backend.write([record for record, _ in gathered])
        except Exception as error:  # noqa: BLE001 - whoever sent it must hear of it, whatever it is
            self.put_off += len(gathered)
            response = self._put_off(error)
            for _, answer in gathered:
                answer.callback(response)
            return
        self._outage.worked()
        self.records += len(gathered) - len(refused)
        for place, (record, answer) in enumerate(gathered):
            if place in refused:
                answer.callback(self._refuse(f"{record.key[:64]!r} in {record.store}", refused[place]))
            else:
                answer.callback(DONE)

    async def _write_floor(self, store: str, stamp: int, answer: Answer) -> None:
        try:
            fault = await self._backend.set_floor(store, stamp)
        except Exception as error:  # noqa: BLE001 - as above
            answer.callback(self._put_off(error))
            return
        answer.callback(DONE if fault is None else self._refuse(f"the flush of {store}", fault))

    def _follow(self, work: Coroutine[Any, Any, None]) -> None:
        under_way = ensureDeferred(work)
        self._under_way.add(under_way)
        under_way.addBoth(lambda _: self._under_way.discard(under_way))

    def _put_off(self, error: Exception) -> ReplicateResponse:
        """Return the answer to what the backend does not take because it takes nothing."""
        passes = isinstance(error, BackendError) and error.retryable
        self._outage.failed(error, LogLevel.warn if passes else LogLevel.error)
        return RETRY_LATER if passes else REFUSED

    def _refuse(self, what: str, error: Exception) -> ReplicateResponse:
        """Return the answer to what the backend does not take, though it takes others."""
        self.refused += 1
        self._refusal.failed(f"{what}: {error}", LogLevel.error)
        return ALONE


def _copy(work: Deferred[Any]) -> Deferred[Any]:
    """Return a Deferred that fires when another one has."""
    done: Deferred[Any] = Deferred()

    def pass_on(result: Any) -> Any:
        done.callback(None)
        return result

    work.addBoth(pass_on)
    return done
