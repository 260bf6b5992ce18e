"""Puts a received change into a store (wire-protocol.md, section 1; consistency.md, rules 7 to 9)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

from hypercache.changes.merge import VersionedStore, receive, vector_told
from hypercache.changes.message_builder import FLUSH_COMMAND, RecordLike
from hypercache.changes.record_batches import take_records
from hypercache.changes.record_codec import EVICTED, SETS, stamp_in, value_in, value_set
from hypercache.changes.stamps import deadline_of, is_too_far_ahead
from hypercache.changes.version_vectors import Version
from hypercache.errors import MalformedMessageError
from hypercache.levels import QUORUM
from hypercache.limits import CLOCK_SKEW_MAX_SECONDS
from hypercache.wire import ErrorCode, Operation, Status
from hypercache.wire.messages import ReplicateData, ReplicateResponse, SlotRecords

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.store.store import Replay
    from hypercache.wire import Extension

_NS_PER_MS: Final = 1_000_000
_DEFAULT_STORE: Final = "default"
# Plain ints: comparing with a member of an IntEnum is a look-up more, for each message.
_SET: Final = int(Operation.SET)
_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)
_RECORDS: Final = int(Operation.RECORDS)

DONE: Final = ReplicateResponse(Status.SUCCESS, 0)
RETRY_LATER: Final = ReplicateResponse(Status.RETRY_LATER, 0)
FULL: Final = ReplicateResponse(Status.RETRY_LATER, ErrorCode.CLUSTER_FULL)
"""There is no room: who is the primary evicts (consistency.md, rule 10)."""
REFUSED: Final = ReplicateResponse(Status.ERROR, ErrorCode.MALFORMED_MESSAGE & 0xFF)
NOT_A_MEMBER: Final = ReplicateResponse(Status.ERROR, ErrorCode.NOT_AUTHORIZED)
NO_STORE: Final = ReplicateResponse(Status.ERROR, ErrorCode.MESSAGE_TOO_LARGE)


class TargetStore(VersionedStore, Protocol):
    """What applying needs of a store; `hypercache.store.Store` is the one."""

    maxmemory: int
    floor: int
    level: str
    dirty: dict[bytes, int] | None

    def put(self, key: bytes, value: bytes, deadline: int = 0) -> None:
        """Set a record under a new stamp of this node."""
        ...

    def delete(self, key: bytes) -> bool:
        """Delete a key under a new stamp of this node."""
        ...

    def set_deadline(self, key: bytes, deadline: int) -> bool:
        """Change a deadline under a new stamp of this node."""
        ...

    def apply_put(self, key: bytes, value: bytes, deadline: int, stamp: int, *, relay: bool = False) -> bool:
        """Take a record unless what is held is as late."""
        ...

    def apply_delete(self, key: bytes, stamp: int, *, relay: bool = False, evicted: bool = False) -> bool:
        """Take a deletion unless what is held is as late."""
        ...

    def apply_commands(self, key: bytes, commands: bytes, deadline: int, stamp: int, follows: int, replay: Replay) -> bool | None:
        """Take the commands that changed a long value; None where the record that they follow is not held."""
        ...

    def apply_deadline(self, key: bytes, deadline: int, stamp: int, follows: int, *, relay: bool = False) -> bool | None:
        """Take a change of deadline; None where the record that it follows is not held."""
        ...

    def apply_flush(self, stamp: int) -> None:
        """Drop everything at or under a stamp."""
        ...

    def record(self, key: bytes) -> RecordLike | None:
        """Return the live record of a key."""
        ...

    def tombstone(self, key: bytes) -> int:
        """Return the stamp under which a key was deleted, 0 where it was not."""
        ...

    def next_stamp(self) -> int:
        """Return a new stamp of this node."""
        ...


class TargetKeyspace(Protocol):
    """What applying needs of the stores; `hypercache.store.Keyspace` is the one."""

    now_ms: int
    maxmemory: int

    @property
    def aside(self) -> Mapping[str, Any]:
        """The stores, by name, of which it is not known yet whether they are those that other nodes have."""
        ...

    def advance(self, now_ms: int) -> None:
        """Set the time."""
        ...

    def by_name(self, name: str, *, create: bool = False) -> TargetStore | None:
        """Return a store."""
        ...

    def make_room(self, store: Any) -> bool:
        """Evict until the bounds of memory hold."""
        ...

    def has_room_for_copy(self, store: Any) -> bool:
        """Make room for what another node is the primary of; False where that node is to evict."""
        ...

    def has_much_room(self, store: Any, size: int) -> bool:
        """Say whether copies of so many bytes have room, without a look at each."""
        ...


class Applier:
    """Applies received changes to the stores of this node.

    Args:
        skew_max_ms: a stamp further ahead than this is put off, in milliseconds.

    Attributes:
        keyspace: as given.
        replay: runs commands on a copy of a value, ``replay(key, value, commands)``, and returns what they make of it, or None
            where they cannot run here; None where nobody can: then values come whole.
        skewed: stamps that were too far ahead.
        refuses_quorum: whether stores of level quorum take nothing from here: their primaries write by messages that name the view.
    """

    def __init__(self, keyspace: TargetKeyspace, skew_max_ms: int = int(CLOCK_SKEW_MAX_SECONDS * 1000)) -> None:
        self.keyspace = keyspace
        self._skew_max_ms = skew_max_ms
        self.skewed = 0
        self.replay: Replay | None = None
        self.refuses_quorum = False

    def apply(self, message: ReplicateData, extension: Extension | None, now_ms: int, *, member: bool) -> ReplicateResponse:
        """Apply one change.

        Args:
            message: the change.
            extension: what came with it; None from a base peer.
            now_ms: Unix milliseconds.
            member: whether the sender is a member, and so tells the other members itself.

        Returns:
            The answer.
        """
        if message.operation == _RECORDS:
            return self._apply_run(message, now_ms) if member else RETRY_LATER
        keyspace = self.keyspace
        if keyspace.aside and member and message.store in keyspace.aside:
            return RETRY_LATER
        if keyspace.now_ms != now_ms:
            keyspace.advance(now_ms)
        store = keyspace.by_name(message.store or _DEFAULT_STORE, create=True)
        if store is None:
            return NO_STORE
        if self.refuses_quorum and store.level == QUORUM:
            return NOT_A_MEMBER
        bounded = keyspace.maxmemory or store.maxmemory
        if bounded and message.operation in SETS and not (keyspace.has_room_for_copy if member else keyspace.make_room)(store):
            return FULL
        if extension is not None and extension.stamp:
            return self._apply_stamped(store, message, extension, now_ms, member=member)
        if member and store.arbiter is None:
            return self._apply_of_base_member(store, message, now_ms)
        # What enters the cluster here is a write of this node; it is stamped here and goes to all members.
        operation = message.operation
        ttl = message.ttl
        if operation == _SET:
            store.put(message.key, message.value, now_ms + -(-ttl // _NS_PER_MS) if ttl else 0)
        elif operation == _DELETE:
            store.delete(message.key)
        elif operation == _EXPIRE:
            store.set_deadline(message.key, now_ms + -(-ttl // _NS_PER_MS) if ttl else 0)
        else:
            return REFUSED
        return DONE

    def _apply_run(self, message: ReplicateData, now_ms: int) -> ReplicateResponse:
        """Apply what one message tells of several keys."""
        found = self.open_run(message.store, len(message.value), now_ms)
        if isinstance(found, ReplicateResponse):
            return found
        store, latest_ms, has_room = found
        first = take_records(store, message.value, latest_ms, has_room)
        if first < 0:
            return DONE
        try:
            return self.apply_records(SlotRecords.decode_payload(message.value), now_ms, first)
        except MalformedMessageError:
            return REFUSED

    def open_run(
        self, name: str, size: int, now_ms: int
    ) -> tuple[TargetStore, int, Callable[[Any], bool] | None] | ReplicateResponse:
        """Return the store that records are for, and on what terms it takes them (`changes.record_batches.take_records`).

        ``size`` is how long what tells of them is, in bytes.

        Returns:
            The store, the latest stamp, and what says whether there is room; or the answer where it takes none.
        """
        store = self._open(name, now_ms)
        if isinstance(store, ReplicateResponse):
            return store
        keyspace = self.keyspace
        # A record takes less memory than twice what tells of it.
        has_room = None if keyspace.has_much_room(store, 2 * size) else keyspace.has_room_for_copy
        return store, now_ms + self._skew_max_ms, has_room

    def open_unbounded(self, name: str, now_ms: int) -> TargetStore | None:
        """Return a store that takes any number of writes without a look at its memory; None where it does not."""
        store = self._open(name, now_ms)
        return None if isinstance(store, ReplicateResponse) or self.keyspace.maxmemory or store.maxmemory else store

    def _open(self, name: str, now_ms: int) -> TargetStore | ReplicateResponse:
        """Return the store that takes records by the hundred; the answer where it does not."""
        keyspace = self.keyspace
        if name in keyspace.aside:
            return RETRY_LATER
        if keyspace.now_ms != now_ms:
            keyspace.advance(now_ms)
        store = keyspace.by_name(name or _DEFAULT_STORE, create=True)
        if store is None:
            return NO_STORE
        if self.refuses_quorum and store.level == QUORUM:
            return NOT_A_MEMBER
        # Where there is an arbiter the sender has yet to hear how the store is defined.
        return store if store.arbiter is None else RETRY_LATER

    def apply_records(self, message: SlotRecords, now_ms: int, first: int = 0) -> ReplicateResponse:
        """Take records and deletions that a member saw this node lack.

        Args:
            message: what they are. Where one is refused, so are those behind it; those before it stay.
            now_ms: Unix milliseconds.
            first: how many of them were taken already.

        Returns:
            The answer.
        """
        store = self._open(message.store, now_ms)
        if isinstance(store, ReplicateResponse):
            return store
        keyspace = self.keyspace
        bounded = bool(keyspace.maxmemory or store.maxmemory)
        for record in message.records[first:]:
            stamp, value = stamp_in(record), value_in(record)
            if is_too_far_ahead(stamp, now_ms, self._skew_max_ms):
                self.skewed += 1
                return RETRY_LATER
            if value is None:
                taken = store.apply_delete(record.key, stamp, evicted=record.kind == EVICTED)
            elif bounded and not keyspace.has_room_for_copy(store):
                return FULL
            else:
                taken = store.apply_put(record.key, value, record.deadline, stamp)
            if taken and store.dirty:
                _tell_whole(store, record.key)
        return DONE

    def _apply_of_base_member(self, store: TargetStore, message: ReplicateData, now_ms: int) -> ReplicateResponse:
        """Apply what a member without stamps sent: it is stamped here, and the member tells the others itself."""
        operation = message.operation
        key = message.key
        deadline = now_ms + -(-message.ttl // _NS_PER_MS) if message.ttl else 0
        if operation == _SET:
            store.apply_put(key, message.value, deadline, store.next_stamp())
        elif operation == _DELETE:
            store.apply_delete(key, store.next_stamp())
        elif operation == _EXPIRE:
            store.apply_deadline(key, deadline, store.next_stamp(), 0)
            return DONE
        else:
            return REFUSED
        _tell_whole(store, key)
        return DONE

    def _apply_stamped(
        self, store: TargetStore, message: ReplicateData, extension: Extension, now_ms: int, *, member: bool
    ) -> ReplicateResponse:
        stamp = extension.stamp
        if is_too_far_ahead(stamp, now_ms, self._skew_max_ms):
            self.skewed += 1
            return RETRY_LATER
        operation = message.operation
        key = message.key
        # The time to live counts from the stamp and is never computed anew (rule 9).
        deadline = deadline_of(message.ttl, stamp)
        if operation != _APPLY and (store.arbiter is not None or _has_vector(extension)):
            return _apply_versioned(store, message, extension, deadline, relay=not member)
        if operation in SETS:
            if store.apply_put(key, value_set(message), deadline, stamp, relay=not member):
                _tell_whole(store, key)
        elif operation == _DELETE:
            # One that names what it follows is an eviction.
            evicted = extension.more is not None and extension.more.follows > 0
            if store.apply_delete(key, stamp, relay=not member, evicted=evicted):
                _tell_whole(store, key)
        elif operation == _EXPIRE:
            follows = extension.more.follows if extension.more is not None else 0
            if store.apply_deadline(key, deadline, stamp, follows, relay=not member) is None:
                return RETRY_LATER
        elif operation == _APPLY and not member:
            return NOT_A_MEMBER
        elif operation == _APPLY and extension.more is not None and extension.more.follows:
            return self._amend(store, message, deadline, stamp, extension.more.follows)
        elif operation == _APPLY and message.value == FLUSH_COMMAND:
            self._apply_flush(store, stamp)
        else:
            return REFUSED
        return DONE

    def _amend(self, store: TargetStore, message: ReplicateData, deadline: int, stamp: int, follows: int) -> ReplicateResponse:
        """Run the commands that changed a value, where what is held is what they changed; else the whole must come."""
        if self.replay is None or store.arbiter is not None:
            return RETRY_LATER
        if (self.keyspace.maxmemory or store.maxmemory) and not self.keyspace.has_room_for_copy(store):
            return FULL
        taken = store.apply_commands(message.key, message.value, deadline, stamp, follows, self.replay)
        if taken:
            _tell_whole(store, message.key)
        return RETRY_LATER if taken is None else DONE

    def _apply_flush(self, store: TargetStore, stamp: int) -> None:
        store.apply_flush(stamp)
        dirty = store.dirty
        if dirty:
            # What the flush has taken is not to be told as a deletion of its own, which would be later than the flush.
            for key in [key for key in dirty if store.record(key) is None and not store.tombstone(key)]:
                del dirty[key]


def _has_vector(extension: Extension) -> bool:
    return extension.more is not None and extension.more.version_vector is not None


def _apply_versioned(
    store: TargetStore, message: ReplicateData, extension: Extension, deadline: int, *, relay: bool
) -> ReplicateResponse:
    """Apply a change of a store that keeps version vectors."""
    operation, more = message.operation, extension.more
    if store.arbiter is None or operation == _EXPIRE:
        # This node has yet to hear how the store is defined; or it needs the whole, which is sent where this is put off.
        return RETRY_LATER
    vector = vector_told(extension.stamp, more.version_vector if more is not None else None)
    if vector is None or (operation != _DELETE and operation not in SETS):
        return REFUSED
    value = value_set(message) if operation != _DELETE else None
    receive(store, message.key, Version(value, deadline, extension.stamp, vector), relay=relay)
    return DONE


def _tell_whole(store: TargetStore, key: bytes) -> None:
    """Have peers told the whole of a record, where they were to hear of a change of its deadline that was made before it came."""
    dirty = store.dirty
    if dirty and dirty.get(key):
        dirty[key] = 0
