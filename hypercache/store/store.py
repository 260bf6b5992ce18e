"""A named store: bytes under bytes, with deadlines, memory accounting and eviction.

`hypercache.store.table` holds the records, `hypercache.store.replica` has what is done with changes from other nodes,
`hypercache.store.versioned` what stores do that keep version vectors, `hypercache.store.maintenance` what goes on in the background
and when memory is full, `hypercache.store.field_expiry` what becomes of values parts of which expire.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import compress
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol

from xxhash import xxh3_128_intdigest

from hypercache.core import COMPILED
from hypercache.levels import ASYNC
from hypercache.limits import (
    AMENDED_VALUE_MIN_BYTES,
    EVICTION_SAMPLES_COUNT,
    TOMBSTONE_TTL_SECONDS,
    TOMBSTONES_MAX_COUNT,
)
from hypercache.slots import SLOTS, slot_of
from hypercache.store.eviction import NO_EVICTION, EvictionPolicy
from hypercache.store.field_expiry import Parted
from hypercache.store.histories import Histories
from hypercache.store.missing_keys import MissingKeys
from hypercache.store.operation_log import OperationLog
from hypercache.store.replica import held_by_table
from hypercache.store.table import TICK_MS
from hypercache.store.tombstones import Tombstones
from hypercache.values import encoded, measured

if TYPE_CHECKING:
    import random
    from collections.abc import Iterator, Sequence

    from hypercache.store.replica import Backing
    from hypercache.store.table import Frozen

_IDLE_MAX_TICKS: Final = (1 << 30) - 1
_GAP_BYTES: Final = 1 << 20
_RANDOM_KEY_TRIES: Final = 100
_PATTERN_MAX_BYTES: Final = 256
"""The compiled table takes no longer ones."""


Replay = Callable[[bytes, Any, bytes], Any]
"""Runs commands on a value under a key, which may change, and returns what they make of it; None where they cannot run."""


class Awaited(Protocol):
    """Who waits for keys."""

    def changed(self, store: Any, key: bytes) -> None:
        """Hear that a key has a new value."""
        ...

    def awaits(self, store: Any, key: bytes) -> bool:
        """Say whether somebody waits for a key."""
        ...


class Events(Protocol):
    """Who hears of what happens to keys."""

    def happened(self, store: Any, family: str, event: str, key: bytes) -> None:
        """Hear of one event.

        ``family`` is the class of the event, as ``notify-keyspace-events`` names it: ``g`` for any type, ``$`` for strings, ``h``
        for hashes.
        """
        ...


class Pattern(Protocol):
    """What keys may have to fit (`hypercache.resp.glob.Glob`)."""

    text: bytes
    matches_all: bool
    matches: Callable[[bytes], object]


class Condition(property):
    """An attribute of a store on which it depends whether commands may go straight to its table (`Table.direct`)."""

    def __set_name__(self, owner: type, name: str) -> None:
        def change(store: Any, value: Any) -> None:
            setattr(store, f"_{name}", value)
            store.judge()

        # It is read without a step in Python.
        super().__init__(attrgetter(f"_{name}"), change)


class Store(Parted):
    """One named store.

    Args:
        origin: the node's id, the lower half of each stamp made here.
        rng: for samples; a seeded one makes eviction repeatable.
        samples: how many keys an eviction looks at.
        maxmemory: this store's own bound, in bytes; 0 for none but the node's.
        ttl_ms: how long a key lives that is written without a deadline, in milliseconds; 0 for ever.
        tombstones_max: how many deleted keys are remembered while replicating.
        tombstone_ttl_ms: for how long, in milliseconds.
        memory: what the tables of a node take together; None for a store by itself.

    Attributes:
        table: the records, and what compiled commands need to know of the store.
        now_ms: the time of the current batch, Unix milliseconds; `advance` sets it.
        dirty: the journal of keys that peers must hear of, None while nothing is replicated: 0 where the whole record (or
            its deletion) must be told, or the stamp that a mere change of deadline followed.
        operation_log: the last commands that changed long values.
        floor: records at or under this stamp do not exist (a flush left it); 0 for none.
        before_flush: told of the store before a local flush empties it; None for nobody.
        log: what its commands go through instead of being run at once; None for nothing.
        owned: 1 for each slot whose primary this node is; None for all. Only from those is anything evicted.
        alone: no other node holds any of this: nothing is remembered of deleted keys.
        expires_alone: whether a key is gone as soon as its deadline has passed here. Where it is not (level `quorum`), it stays, to
            be read and compared like any other, until its primary deletes it by a write: when a command looks at it there, or by
            `due_keys` and `delete_expired`.
        forgets: whether deletions that are old enough are forgotten: not while somebody who may not have heard of them is away.
        received: the keys that changes from other nodes changed, like `dirty`; None where nobody wants to know.
        lapsed: the keys that have expired, or that a log has changed, for clients that have read them; None where nobody wants to
            know, or where more has changed than keys can say.
        level: what the store promises of a write: `async`, `quorum` or `raft`.
        arbiter: decides between writes that knew nothing of each other (`hypercache.changes.merge`): such a store keeps
            vectors. None where the later stamp wins.
        replicas: how many nodes hold each key; 0 for the node's setting.
        created: the entry of the control plane that made it: another store of its name has another; 0 for one that is always there.
        exchanges: how often its content was exchanged or replaced as a whole.
        guard: what the replies of its commands wait for; None for nothing.
        awaited: hears of new values that are no strings: clients wait for them; None for nobody.
        source: where keys that it lacks come from; None for nowhere.
        pressure: has its writes wait while what they change cannot be kept elsewhere in time; None for nothing. It goes with a
            guard: without one, and without a source, commands run at once.
        backing: the storage tier behind it; None for none. Then an eviction is no deletion.
        events: hears what happens to keys; None for nobody.
        soonest: no deadline is earlier, of a key or a part of its value, Unix milliseconds.
        volatile: how many keys have a deadline.
        hits, misses, expired, evicted: counters.
    """

    __slots__ = (
        "_arbiter",
        "_guard",
        "_log",
        "_pressure",
        "_source",
        "_ttl_ms",
        "awaited",
        "before_flush",
        "created",
        "exchanges",
        "level",
        "name",
        "operation_log",
        "replicas",
    )

    events = Condition()
    log = Condition()
    guard = Condition()
    source = Condition()
    pressure = Condition()
    ttl_ms = Condition()
    maxmemory = held_by_table("limit", "This store's own bound, in bytes; 0 for none but the node's.")
    hits = held_by_table("hits", "How many keys were found.")
    misses = held_by_table("misses", "How many were not.")

    def __init__(
        self,
        name: str,
        *,
        origin: int,
        rng: random.Random,
        policy: EvictionPolicy = NO_EVICTION,
        samples: int = EVICTION_SAMPLES_COUNT,
        maxmemory: int = 0,
        ttl_ms: int = 0,
        tombstones_max: int = TOMBSTONES_MAX_COUNT,
        tombstone_ttl_ms: int = int(TOMBSTONE_TTL_SECONDS * 1000),
        memory: Any = None,
    ) -> None:
        super().__init__(origin, rng, Tombstones(tombstones_max, tombstone_ttl_ms), policy, samples, memory)
        self._arbiter: Any = None
        self._ttl_ms = 0
        self._log = self._guard = self._source = self._pressure = self._events = None
        self.operation_log = OperationLog()
        self.name = name
        self.maxmemory = maxmemory
        self.ttl_ms = ttl_ms
        self.before_flush: Callable[[Store], None] | None = None
        self.level = ASYNC
        self.replicas = 0
        self.created = self.exchanges = 0
        self.awaited: Awaited | None = None

    def judge(self) -> None:
        """See whether nothing but the table decides about commands now, or only a guard besides, or a log."""
        table = self.table
        plain = not self._ttl_ms and all(
            each is None for each in (self._events, self._log, self._source, self._arbiter, self._backing)
        )
        table.direct = plain and self._expires_alone and self._guard is None and self._pressure is None
        table.guarded = plain and self._guard is not None
        table.logged = self._log is not None

    @property
    def is_bare(self) -> bool:
        """Whether to set a string is nothing but a write to the table, of which nobody is to hear but by `dirty`."""
        return not self._ttl_ms and self._arbiter is None and self._events is None and self.table.lapsed is None

    @property
    def expires_alone(self) -> bool:
        """Whether a key is gone as soon as its deadline has passed here."""
        return self._expires_alone

    @expires_alone.setter
    def expires_alone(self, expires_alone: bool) -> None:
        self._expires_alone = expires_alone
        self._digests.clear()
        self._joint_digests.clear()
        self.judge()

    @property
    def backing(self) -> Backing | None:
        """The storage tier behind the store; None for none. Then a key that is not here may exist all the same."""
        return self._backing

    @backing.setter
    def backing(self, backing: Backing | None) -> None:
        self._backing = backing
        self._tombstones.raises_floors = backing is None
        self.judge()

    @property
    def arbiter(self) -> Any:
        """What decides between writes that knew nothing of each other; None where the later stamp wins."""
        return self._arbiter

    @arbiter.setter
    def arbiter(self, arbiter: Any) -> None:
        self._arbiter = arbiter
        if arbiter is None:
            self._histories = None
        elif self._histories is None:
            self._histories = Histories(self._tombstones.ttl_ms)
        self.judge()

    # Time

    def advance(self, now_ms: int) -> None:
        """Set the time of what follows, Unix milliseconds; the stamps follow the wall clock and never go back."""
        self.table.advance(now_ms)

    # Reading

    def get(self, key: bytes) -> Any:
        """Return the value of a live key and count it as used, else None."""
        table = self.table
        value = None if self._expires_now(key) else table.get(key)
        if value is None:
            table.misses += 1
            if self._events is not None:
                self._events.happened(self, "m", "keymiss", key)
        else:
            table.hits += 1
            table.use(key)
        return value

    def contains(self, key: bytes) -> bool:
        """Say whether the key is live."""
        return self.peek(key) is not None

    def touch(self, key: bytes) -> bool:
        """Count the key as used; False where it is not live."""
        if self.peek(key) is None:
            return False
        self.table.use(key)
        return True

    def deadline(self, key: bytes) -> int | None:
        """Return the deadline of a live key (0: none), None where there is no such key."""
        return None if self._expires_now(key) else self.table.deadline(key)

    def mark(self, key: bytes) -> bytes:
        """Return a string that changes with every write of the key, for WATCH. It is valid on this node only."""
        if self._expires_now(key) or self.table.deadline(key) is None:
            if self._missing is None:
                self._missing = MissingKeys()
                self.table.report_writes(self._missing)
            return self._missing.token(key, self.stamp)
        mark = b"%d %d" % (self.exchanges, self.table.stamp_of(key))
        # In a store of level raft, different records on two members can have the same stamp.
        return mark if self._log is None else b"%b %b" % (mark, self.content_mark(key))

    def content_mark(self, key: bytes) -> bytes:
        """Return a digest of the key's value and deadline, empty if it is not live. It is the same on every member."""
        found = None if self._expires_now(key) else self.table.record(key)
        return b"" if found is None else b"%d %d" % (found[1], xxh3_128_intdigest(encoded(found[0])))

    def idle_seconds(self, key: bytes) -> int | None:
        """Return the seconds since the key was last used, None where it is not live."""
        if self.peek(key) is None:
            return None
        return self.table.idle_ticks(key) * TICK_MS // 1000

    def frequency(self, key: bytes) -> int | None:
        """Return the use counter (0 to 255), None where the key is not live or the policy counts no uses."""
        return self.table.frequency(key) if self.table.counts_uses and self.contains(key) else None

    def held(self, key: bytes) -> tuple[Any, int, int] | None:
        """Return what is held of a key, which may have expired: the value, where in memory, the seconds since it was last used."""
        table = self.table
        value = table.get(key)
        return None if value is None else (value, table.place_of(key), table.idle_ticks(key) * TICK_MS // 1000)

    def set_use(self, key: bytes, *, idle_seconds: int | None, frequency: int | None) -> None:
        """Have a key be as one that was last used so long ago, or so often, whichever its eviction policy goes by."""
        given = frequency if self.table.counts_uses else idle_seconds
        if given is not None:
            self.table.set_use(key, min((idle_seconds or 0) * 1000 // TICK_MS, _IDLE_MAX_TICKS), frequency or 0)

    def memory_of(self, key: bytes) -> int | None:
        """Return about what the record takes of memory, in bytes, None where the key is not live."""
        return self.table.size_of(key) if self.contains(key) else None

    def __len__(self) -> int:
        return self.count

    def average_ttl_ms(self) -> int:
        """Return the mean life left of a sample of the keys that expire, in milliseconds."""
        sample = [d for key in self._sample(20, volatile_only=True) if (d := self.deadline(key))]
        return sum(d - self.now_ms for d in sample) // len(sample) if sample else 0

    def keys(self) -> Iterator[bytes]:
        """Yield the live keys; the store must not change meanwhile."""
        for slot in self.slots_in_use():
            yield from self._live_keys(slot)

    def scan(self, cursor: int, count: int, pattern: Pattern | None = None) -> tuple[int, list[bytes]]:
        """Return the next cursor (0: the end) and the live keys of some whole slots that fit a pattern, any where there is none.

        At least ``count`` keys are looked at, unless the end is near. A cursor is a slot. A key never changes its slot: one that is
        there from the first call to the last is returned, once.
        """
        found: list[bytes] = []
        if not 0 <= cursor < SLOTS:
            return 0, found
        table: Any = self.table
        if COMPILED and not table.settles and (pattern is None or len(pattern.text) <= _PATTERN_MAX_BYTES):
            now_ms = self.now_ms if self._expires_alone else 0
            cursor, found = table.scan(cursor, count, now_ms, b"*" if pattern is None else pattern.text)
            return cursor, found
        seen = 0
        for slot in compress(range(cursor, SLOTS), self.table.slots(False)[cursor:]):
            keys = self._live_keys(slot)
            found += keys if pattern is None or pattern.matches_all else filter(pattern.matches, keys)
            seen += len(keys)
            if seen >= count:
                return (slot + 1) % SLOTS, found
        return 0, found

    def random_key(self, owned: Sequence[int] | None = None) -> bytes | None:
        """Return a live key, any with about the same chance; None where there is none.

        ``owned`` has a 1 for each slot whose keys count.
        """
        for _ in range(_RANDOM_KEY_TRIES):
            sample = self.table.sample(1, False, owned)
            if not sample:
                return None
            if self.contains(sample[0]):
                return sample[0]
        # Nearly all have expired, or are still to come back after a flush.
        slots = self.slots_in_use()
        return next((key for slot in slots if owned is None or owned[slot] for key in self._live_keys(slot)), None)

    # Writing

    def put(self, key: bytes, value: Any, deadline: int = 0) -> None:
        """Set a record under a new stamp. ``deadline`` is in Unix milliseconds; 0 for none but the store's own `ttl_ms`."""
        table = self.table
        if self._ttl_ms and not deadline:
            deadline = table.now_ms + self._ttl_ms
        if self._arbiter is not None:
            self._succeed(key)
        new = table.put(key, value, deadline, table.next_stamp())
        if new and self._tombstones.count:
            self._tombstones.discard(slot_of(key), key)
        if table.dirty is not None:
            table.dirty[key] = 0
        if new and self._events is not None:
            self._events.happened(self, "n", "new", key)
        if type(value) is not bytes:
            self._watch_parts(key, value)
            if self.awaited is not None:
                self.awaited.changed(self, key)

    def own(self, key: bytes) -> Any:
        """Return the value of a live key and count it as used, None where there is none.

        One that is no string may be changed in place, if it is given to `replace` then: what a frozen copy needs was copied.
        """
        return self._lend(key, self.get(key))

    def replace(self, key: bytes, value: Any, by: Sequence[bytes] | None = None) -> None:
        """Set a value and keep the key's deadline, if it has one.

        Args:
            key: the key.
            value: the value.
            by: a command that makes this value of the one before on any node, whatever the time and the luck there: of a long value
                the other nodes are told no more than that. None where there is none, or it is no shorter than the value.
        """
        deadline = self.deadline(key) or 0
        tells = self.dirty is not None and self._arbiter is None
        if by is None or not tells or (len(value) if type(value) is bytes else measured(value)) < AMENDED_VALUE_MIN_BYTES:
            self.put(key, value, deadline)
            return
        follows = self.table.stamp_of(key)
        self.put(key, value, deadline)
        if follows:
            self.operation_log.note(key, follows, self.stamp, by)

    def patch(self, key: bytes, at: int, piece: bytes, by: Sequence[bytes]) -> int:
        """Write a piece into a string, which is made as long as that needs with zeros.

        Args:
            key: a key that holds a string, or nothing.
            at: where the piece begins.
            piece: what is written.
            by: the command that does it, as for `replace`.

        Returns:
            How long the string is then.
        """
        # Nobody may have the value meanwhile: where it is long, it is not copied.
        value = None if self._expires_now(key) or self.table.patch(key, at, piece) < 0 else self.table.get(key)
        if value is None:
            old = self.peek(key) or b""
            if at - len(old) > _GAP_BYTES and COMPILED and not self.table.copies:
                # Memory that is zero already is not written to.
                self.replace(key, bytes(at + len(piece)), by)
                self.table.patch(key, 0, old)
                return self.table.patch(key, at, piece)
            view = memoryview(old)
            value = b"".join((view[:at], bytes(max(0, at - len(old))), piece, view[at + len(piece) :]))
        self.replace(key, value, by)
        return len(value)

    def apply_commands(self, key: bytes, commands: bytes, deadline: int, stamp: int, follows: int, replay: Replay) -> bool | None:
        """Take a change from elsewhere that is told by the commands that made it.

        Args:
            key: the key.
            commands: in RESP, one after the other; none where the deadline alone has changed.
            deadline: Unix milliseconds; 0 for none.
            stamp: the change's stamp.
            follows: the stamp of the record that was changed.
            replay: runs them on a value (`hypercache.raft_stores.command_replay.Replayer.replay`).

        Returns:
            True where it was taken, False where what is held here is later, None where the whole must be had: the record that it
            follows is not the one held here, or the commands cannot run.
        """
        if not self._is_later(key, stamp):
            return False
        if self.table.stamp_of(key) != follows:
            return None
        value = self.table.get(key)
        if commands:
            value = replay(key, self._lend(key, value), commands)
        if value is None:
            return None
        if type(value) is not bytes:
            self._watch_parts(key, value)
        return self.apply_put(key, value, deadline, stamp)

    def delete(self, key: bytes) -> bool:
        """Delete a live key; False where there is none."""
        if self._expires_now(key) or self.table.deadline(key) is None:
            return False
        self._delete(key)
        if self.awaited is not None:
            self.awaited.changed(self, key)
        return True

    def set_deadline(self, key: bytes, deadline: int) -> bool:
        """Change when a live key expires; at or before now deletes it. ``deadline`` is in Unix milliseconds; 0 for never.

        Returns:
            False where there is no such key.
        """
        if self.peek(key) is None:
            return False
        if deadline and deadline <= self.now_ms:
            return self.delete(key)
        if self._arbiter is not None:
            self._succeed(key)
        # What a record has seen is told with the whole of it.
        followed = self.table.stamp_of(key) if self._arbiter is None else 0
        stamp = self.table.next_stamp()
        self.table.retime(key, deadline, stamp)
        if self.operation_log and self.operation_log.leads_to(key, followed):
            self.operation_log.note(key, followed, stamp, ())
        if self.dirty is not None:
            if followed:
                self.dirty.setdefault(key, followed)
            else:
                self.dirty[key] = 0
        return True

    def flush(self) -> None:
        """Empty the store at once; the memory comes back little by little, by `tend`, or when memory is full."""
        if self.before_flush is not None:
            self.before_flush(self)
        self._empty()
        if self.dirty is not None:
            self.floor = self.next_stamp()

    def discard_all(self) -> None:
        """Empty the store as if nothing had ever been in it: nobody is told, and what comes from elsewhere is taken again."""
        self._empty()
        self.lapsed = None
        self._tombstones.clear()
        self._invalidate_marks()

    def exchange(self, other: Store) -> None:
        """Exchange what is in two stores; each keeps its name and its bounds. No other node may hold any of it.

        That takes no time, but where a journal is kept: then every record is written anew.
        """
        both = (self, other)
        for store in both:
            if store.before_flush is not None:
                store.before_flush(store)
        self.table.exchange(other.table)
        self._due, other._due = other._due, self._due
        self._renewed, other._renewed = other._renewed, self._renewed
        self._digests, other._digests = other._digests, self._digests
        for store in both:
            store.exchanges += 1
            if store._missing is not None:
                store._missing.discard_if(store.contains)
            store._joint_digests.clear()
            if store.operation_log:
                store.operation_log.clear()
            store.lapsed = None
            if store.dirty is not None:
                store.floor = store.next_stamp()
                for key in list(store.keys()):
                    store.table.retime(key, store.table.deadline(key) or 0, store.next_stamp())
                    store.dirty[key] = 0

    # Copies

    def blank(self, now_ms: int) -> Store:
        """Return an empty store for drafts of changes to this one.

        Its time is ``now_ms``, since that of the last log entry may be long ago. It stops short of this store's next deadline:
        only the log expires keys.
        """
        store = Store(self.name, origin=0, rng=self._rng, ttl_ms=self._ttl_ms)
        store.advance(max(self.now_ms, min(now_ms, self.soonest - 1)))
        return store

    def freeze(self) -> Frozen:
        """Return the records as of now; what changes later does not change them."""
        self._renewed.clear()
        return self.table.freeze()

    def become(self, other: Store) -> None:
        """Hold what another store holds, which is given up for it."""
        self.table.adopt(other.table)
        self._due = other._due
        self._invalidate_marks()

    def load(self, key: bytes, value: Any, deadline: int) -> None:
        """Put a record of a frozen copy into a store that is being filled; it has no stamp of its own."""
        self.table.put(key, value, deadline, 0)
        if type(value) is not bytes:
            self._watch_parts(key, value)

    # Inside

    def _invalidate_marks(self) -> None:
        """Change the mark of every key: writes may have happened that this store has not seen."""
        self.exchanges += 1
        if self._missing is not None:
            self._missing.discard_if(lambda key: True)

    def _empty(self) -> None:
        self.table.empty()
        if self._due is not None:
            self._due.empty()
        self.operation_log.clear()
        if self._histories is not None:
            self._histories.clear()
        if self.dirty is not None:
            self.dirty.clear()
