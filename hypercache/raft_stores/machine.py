"""The Raft state machine, which combines the control plane and the stores of level raft."""

from collections import OrderedDict
from itertools import chain
from typing import TYPE_CHECKING

import msgspec
from twisted.logger import Logger

from hypercache.cluster_state.entries import EntryKind, has_import_mode, split_entry, with_import_mode, with_time_and_seed
from hypercache.cluster_state.machine import ControlMachine
from hypercache.cluster_state.state import ControlState
from hypercache.errors import MalformedMessageError
from hypercache.listeners import Listeners
from hypercache.raft_stores._limits import RAFT_PREPARED_MAX_COUNT
from hypercache.raft_stores.read_sets import ReadSetCheck
from hypercache.raft_stores.snapshot_chunks import frame, frames
from hypercache.raft_stores.stores import LoadedStores, RaftStores

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable


_log = Logger()


class LoadedMachine(msgspec.Struct):
    """A decoded snapshot."""

    control: ControlState
    stores: LoadedStores


class ClusterMachine:
    """A node's state machine (`hypercache.raft_driver.contracts.StateMachine`)."""

    def __init__(
        self,
        control: ControlMachine,
        stores: RaftStores,
        wall: Callable[[], float],
        rng: random.Random,
        is_importing: Callable[[], bool] = bool,
        read_sets: ReadSetCheck | None = None,
    ) -> None:
        self.control = control
        self.stores = stores
        # `applying_index`: the control plane entry being applied; 0 for none. `control_index`: the last applied control plane
        # entry; snapshots do not record it.
        self.applying_index = self.control_index = 0
        # Called with the old and the new cluster state after each change.
        self.on_control: Listeners[[ControlState, ControlState]] = Listeners()
        self.read_sets = read_sets or ReadSetCheck(lambda *_: None)  # the default has no access to the log
        self.is_own_entry = False  # whether this process has prepared the entry being applied. That is true at one member at most
        self._prepared: OrderedDict[tuple[int, int], bool] = OrderedDict()  # the time and seed of those that are not applied yet
        self._wall = wall
        self._rng = rng
        self._is_importing = is_importing
        control.changed.subscribe(self._changed)
        stores.flushed.subscribe(control.store_flushed)
        stores.define(control.state.stores)

    def prepare(self, data: bytes) -> bytes:
        """Fill in a proposal's timestamp, random seed and import mode, and resolve its log marks. Only the leader calls this."""
        when_ms, seed = max(int(self._wall() * 1000), self.stores.now_ms), self._rng.getrandbits(64)
        self._prepared[when_ms, seed] = True
        if len(self._prepared) > RAFT_PREPARED_MAX_COUNT:
            self._prepared.popitem(last=False)
        data = with_time_and_seed(data, when_ms, seed)
        return self.read_sets.resolved(with_import_mode(data) if self._is_importing() else data)

    def apply(self, index: int, client_id: int, data: bytes) -> bytes:
        """Apply a committed proposal and return its result, which is empty if the entry is malformed."""
        self.stores.applied_index = index
        try:
            when_ms, seed, kind, payload = split_entry(data)
        except MalformedMessageError as exc:
            _log.error("entry {index}: {fault}", index=index, fault=exc)
            return b""
        self.is_own_entry = self._prepared.pop((when_ms, seed), False)
        self.stores.set_importing(importing=has_import_mode(data))
        if kind == EntryKind.STORES:
            return self.stores.apply(when_ms, seed, payload, client_id)
        self.stores.advance(when_ms)
        if kind == EntryKind.CONTROL:
            self.applying_index = self.control_index = index
            result = self.control.apply(index, self.stores.now_ms, payload)
            self.applying_index = 0
            return result
        _log.error("entry {index} is of kind {kind}, which this release does not know", index=index, kind=kind)
        return b""

    def membership_changed(self, index: int, voters: tuple[int, ...], learners: tuple[int, ...]) -> None:
        """Record a committed, non-joint Raft configuration."""
        self.control.membership_changed(voters, learners)

    def knows(self, client_id: int) -> bool:
        """Return True if a client's proposals are applied: it is a member, or there are no members yet."""
        return self.control.knows(client_id)

    def take_forgotten(self) -> tuple[int, ...]:
        """Return and clear the list of clients whose cached results must be dropped."""
        return self.control.take_forgotten()

    # Snapshots

    def freeze(self) -> Iterable[bytes]:
        """Return a point-in-time snapshot as chunks, which may be consumed later or on another thread."""
        return chain((frame(self.control.freeze()),), self.stores.freeze())

    def load(self, stream: Iterable[bytes]) -> LoadedMachine:
        """Decode a snapshot for `adopt` without changing live state. Raises MalformedMessageError if it is corrupt."""
        payloads = frames(stream)
        control = ControlMachine.load(next(payloads, b""))
        return LoadedMachine(control, self.stores.load_frames(payloads, control.stores))

    def adopt(self, loaded: LoadedMachine) -> None:
        """Replace the state with a loaded snapshot."""
        self.stores.adopt(loaded.stores)
        self.control.adopt(loaded.control)

    def _changed(self, before: ControlState, after: ControlState) -> None:
        if before.stores is not after.stores:
            self.stores.define(after.stores)
        self.on_control(before, after)
