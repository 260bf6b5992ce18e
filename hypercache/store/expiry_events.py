"""Publishes the ``expired`` event of each key, even if its primary changes while it expires.

Every replica expires keys by its own clock, but only the primary publishes events. So that another node can take over, the primary
replicates each expiry that it has published as a deletion, and the other replicas remember the keys that they have expired until
that deletion arrives. A new primary publishes those that remain.

The deletion is a revision of the expired record (`hypercache.store.replica.REVISIONS_COUNT`), so that it does not win over a
concurrent write. A version vector cannot express that, so stores with a conflict resolver do not take part.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.slots import slot_of
from hypercache.store._limits import EXPIRY_EVENTS_AT_ONCE_COUNT, EXPIRY_EVENTS_MAX_COUNT, EXPIRY_EVENTS_MAX_SECONDS
from hypercache.store.replica import note_removal

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.store.store import Store

_SWEEP_COUNT: Final = 512
"""Entries checked per maintenance step."""


class ExpiryEvents:
    """The events of one store that no primary is known to have published. Its methods take that store.

    ``is_enabled`` is false until the node has a cluster state: others have published the keys that expired while it was down.
    """

    __slots__ = ("_due", "is_enabled")

    def __init__(self) -> None:
        self.is_enabled = False
        self._due: deque[tuple[bytes, int]] = deque()  # the keys and stamps that this node has taken over

    def is_shared(self, store: Store) -> bool:
        """Return True if the events of a store are handed over between its replicas."""
        has_replicas = store.dirty is not None and not store.alone and store._log is None
        if not (has_replicas and self.is_enabled and store._histories is None):
            return False
        # A plug-in's listener may have only `Events.happened`.
        publishes = getattr(store._events, "is_enabled", None)
        return publishes is not None and bool(publishes("x"))

    def expired(self, store: Store, key: bytes, stamp: int) -> None:
        """Handle a record of a shared store that has just expired."""
        if store.owned is None or store.owned[slot_of(key)]:
            _publish(store, key, stamp)
        else:
            self.keep(store, key, stamp)

    def keep(self, store: Store, key: bytes, stamp: int) -> None:
        """Remember an expired record of another primary. A slot that is served here already has had all such records."""
        if store.owned is not None and not store.owned[slot_of(key)]:
            self._sweep(store, 2)
            entries = store._tombstones.unpublished
            entries[key] = stamp, store.now_ms + int(EXPIRY_EVENTS_MAX_SECONDS * 1000)
            if len(entries) > EXPIRY_EVENTS_MAX_COUNT:
                entries.popitem(last=False)

    def take_over(self, store: Store) -> None:
        """Publish the remaining events of the slots that this node now serves. Call it before commands run on them."""
        owned, entries = store.owned, store._tombstones.unpublished
        if not entries:
            return
        for key in [key for key in entries if owned is None or owned[slot_of(key)]]:
            stamp, until = entries.pop(key)
            if until > store.now_ms and store.is_later(key, stamp + 1):
                self._due.append((key, stamp))
        for _ in range(min(len(self._due), EXPIRY_EVENTS_AT_ONCE_COUNT)):
            _publish(store, *self._due.popleft())

    def maintain(self, store: Store, out_of_time: Callable[[], bool]) -> None:
        """Publish the events that are due, and forget those that are too old or were written again, until ``out_of_time()``."""
        while self._due:
            _publish(store, *self._due.popleft())
            if out_of_time():
                return
        self._sweep(store, _SWEEP_COUNT)

    def _sweep(self, store: Store, count: int) -> None:
        entries = store._tombstones.unpublished
        for _ in range(min(count, len(entries))):
            key, (stamp, until) = entries.popitem(last=False)
            if until > store.now_ms and store.is_later(key, stamp + 1):
                entries[key] = stamp, until


def _publish(store: Store, key: bytes, stamp: int) -> None:
    if store._events is not None:
        store._events.happened(store, "x", "expired", key)
    commits = store.table.commits
    if commits is not None and store.table.awaits_commit:
        # The event waits for this commit. If the deletion left before it, a failover in between would lose the event.
        commits.hold(commits.next_position(), partial(_on_commit, store, key, stamp))
    else:
        _replicate(store, key, stamp)


def _on_commit(store: Store, key: bytes, stamp: int, is_committed: bool) -> None:
    # Also if a planned change has moved the slot meanwhile, because the new primary would repeat the event.
    if is_committed:
        _replicate(store, key, stamp)


def _replicate(store: Store, key: bytes, stamp: int) -> None:
    # A record with an earlier stamp has come from another node since, because the expired one was a stale write.
    if store.dirty is not None and store.is_later(key, stamp + 1) and not store.table.stamp_of(key):
        note_removal(store, key, stamp + 1, had_deadline=True)
        store.dirty[key] = -(stamp + 1)
