"""FLUSHDB and FLUSHALL for Redis Cluster clients, which send them to every node. Each node empties only its own slots.

A normal flush records a timestamp for the whole store, and every key written up to then counts as deleted. That would affect all
slots, so this module deletes keys individually.
"""

from typing import TYPE_CHECKING, Any, Final

from hypercache._tasks import Task, scheduler_of
from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.resp.execution.local_run import run_here
from hypercache.resp.replies import OK, error, integer
from hypercache.routing._limits import EMPTYING_SLICE_COUNT, FORWARD_RETRY_FIRST_SECONDS
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.table import Command
    from hypercache.routing.router import Router
    from hypercache.store import Store

_INCOMPLETE: Final = "TRYAGAIN the flush is incomplete: some slots of this node are not served now"


class OwnSlotsFlush:
    """Deletes the keys in this node's own slots, in small batches so that clients are served in between.

    Args:
        is_backlogged: returns whether replicas are lagging, which slows the deletions down.
        delete: the DEL command. The deletions wait for the same guarantees as a client's DEL.
    """

    def __init__(
        self,
        router: Router,
        clock: IReactorTime,
        is_backlogged: Callable[[], bool],
        delete: Command,
        stores: Iterable[Any],
        done: Callable[[bytes], None],
    ) -> None:
        self._router = router
        self._scheduler = scheduler_of(clock)
        self._is_backlogged = is_backlogged
        self._delete = delete
        self._done = done
        self._waited = 0.0  # seconds spent waiting for a held slot, without the stall that caused the hold
        self._batches = self._key_batches(stores)
        self._delete_next_batch()

    def _continue_after(self, delay: float) -> None:
        # Keeping the task would make a reference cycle that holds the client's session.
        Task(self._scheduler, "command", self._delete_next_batch).schedule(delay)

    def _key_batches(self, stores: Iterable[Store]) -> Iterator[tuple[Store, list[bytes]]]:
        for store in stores:
            store.leases.clear()
            keys: list[bytes] = []
            unserved = self._router.waiting_of(store)
            for slot in range(SLOTS):
                while unserved is not None and unserved[slot]:
                    # The slot is this node's, but is held, for example after a stall. No keys means "wait".
                    yield store, []
                    unserved = self._router.waiting_of(store)
                # Checked for each slot, because the ring may have changed.
                owned = self._router.owned(store)
                if owned is None or owned[slot]:
                    keys += store.table.keys(slot, store.removal_ms)
                while len(keys) >= EMPTYING_SLICE_COUNT:
                    yield store, keys[:EMPTYING_SLICE_COUNT]
                    keys = keys[EMPTYING_SLICE_COUNT:]
                    unserved = self._router.waiting_of(store)
            if keys:
                yield store, keys

    def _delete_next_batch(self) -> None:
        store, keys = next(self._batches, (None, []))
        if store is None:
            self._done(OK)
            return
        if not keys:
            self._waited += FORWARD_RETRY_FIRST_SECONDS
            if self._waited < FORWARD_TIMEOUT_SECONDS:
                self._continue_after(FORWARD_RETRY_FIRST_SECONDS)
            else:
                self._done(error(_INCOMPLETE))
            return
        self._waited = 0.0

        def call(entry: Command, request: list[bytes]) -> bytes:
            return error(store.write_refusal) if store.write_refusal else integer(sum(map(store.delete, keys)))

        replies = run_here(store, [self._delete], [[b"DEL", *keys]], call, self._deleted)
        if replies is not None:
            self._deleted(replies)

    def _deleted(self, replies: list[bytes]) -> None:
        if replies[0].startswith(b"-"):
            self._done(replies[0])
        else:
            self._continue_after(FORWARD_RETRY_FIRST_SECONDS if self._is_backlogged() else 0.0)
