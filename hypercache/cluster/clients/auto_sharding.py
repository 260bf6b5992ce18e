"""``SHARDING auto``: watches how clients use a store, and unshards it when a command needs one primary.

On a sharded store, such a command waits for the switch and is then run from the start. On a store that this node serves completely,
the command runs at once, and its use is recorded in the background, so that the store stays unsharded when the cluster grows.
"""

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from twisted.logger import Logger

from hypercache.cluster.clients._limits import SHARDING_REQUEST_SECONDS, SHARDING_RETRY_SECONDS
from hypercache.cluster_state.sharding import is_held_by_all, is_numbered, may_record_use, sharding_of, should_be_unsharded
from hypercache.cluster_state.state import Use
from hypercache.limits import SHARDING_SWITCH_SECONDS
from hypercache.raft_stores.named_stores import SWITCH_PENDING
from hypercache.resp.execution.atomicity import SEVERAL_SLOTS, atomic_slot, other_databases, spans_slots, unit_of
from hypercache.resp.execution.batch import batched_commands
from hypercache.resp.execution.run_as import unwrap_request
from hypercache.resp.metadata.traits import IS_BATCH, RUNS_TRANSACTION

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster_state.state import ControlState
    from hypercache.raft_stores.state_waiters import StateWaiters
    from hypercache.replication.ring_view import RingView
    from hypercache.resp.contracts import NamedStores, Router, StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.ring import View

    Resume = Callable[[str | None], None]

_log = Logger()


class _Status(NamedTuple):
    """One store's sharding status, derived from the cluster state."""

    unsharded: bool
    accepts: Use  # the least use that is news to the cluster and would unshard the store; `Use.NONE` if no use would
    records: Use  # like `accepts`, but without scripts if they start a switch only when they fail
    awaited_by: Use  # the least use that waits for a switch that is already due; `Use.NONE` if none is due


class _Demand(NamedTuple):
    """A request's need for one primary."""

    stores: list[StoreLike]
    use: Use
    has_other_stores: bool = False


_NO_DEMAND: Final = _Demand([], Use.NONE)


class AutoSharding:
    """The automatic sharding of a node or proxy (`hypercache.resp.contracts.AutoSharding`).

    If ``eager`` is False, a script that works on the sharded store does not start a switch.
    """

    def __init__(
        self, stores: NamedStores, waiters: StateWaiters, ring: RingView, router: Router, *, clock: IReactorTime, eager: bool = True
    ) -> None:
        self._stores = stores
        self._waiters = waiters
        self._ring = ring
        self._router = router
        self._clock = clock
        self._eager = eager
        self._state: ControlState | None = None  # the state that `_statuses` describes
        self._statuses: dict[str, _Status] = {}
        # The uses that this node is getting recorded, and those that it has given up on, with the time of the next attempt.
        self._requested: set[tuple[str, Use]] = set()
        self._failed_until: dict[tuple[str, Use], float] = {}
        ring.changed.subscribe(self._ring_changed)

    def records(self, session: Session, store: StoreLike) -> bool:
        """Return True if this node serves all of a store and must report the first access to several slots."""
        return self._status(store.name).records is not Use.NONE and not session.clustered and self._is_local(store)

    def delays_scripts(self, session: Session, store: StoreLike) -> bool:
        """Return True if scripts on a store may have to wait for a switch."""
        status = self._status(store.name)
        return not (status.unsharded or session.clustered) and Use.SCRIPT in (status.records, status.awaited_by)

    @staticmethod
    def slot_of(entry: Command, request: list[bytes]) -> int:
        """Return `atomic_slot` for the compiled core. A command that names a database counts as accessing several slots."""
        return SEVERAL_SLOTS if entry.databases is not None and entry.databases(request) else atomic_slot(entry, request)

    def delay(self, session: Session, entry: Command, request: list[bytes]) -> Callable[[Resume], None] | None:
        """Return None if a request may run now, otherwise a function that starts its wait for a switch.

        That function's argument is called later: with None to run the request, or with an error text.
        """
        if session.clustered or (session.keyspace.alone and self._is_local(session.store)):
            return None
        demand = self._demand(session, entry, request) if self._may_matter(session, entry) else _NO_DEMAND
        names = self._awaited(session, demand)
        if not names:
            demand = self._demand_of_scripts(session, entry, request)
            names = self._awaited(session, demand)
        return partial(self._wait, session, entry.name, names, demand) if names else None

    def observe(self, session: Session, entry: Command, request: list[bytes]) -> None:
        """Record the use of the stores that this node serves completely by a request that is about to run."""
        if session.scripted or session.clustered or not self._may_matter(session, entry):
            return
        demand = self._demand(session, entry, request)
        for store in demand.stores if demand.use is Use.CROSS_SLOT else ():
            if self._is_local(store):
                self.record(session, store, entry.name)

    def record(self, session: Session, store: StoreLike, command: str) -> None:
        """Record in the background that a client's command has accessed several slots, or has tried to."""
        if not session.clustered and self._may_request(store.name, _Demand([store], Use.CROSS_SLOT)):
            self._request(session, command, store.name, Use.CROSS_SLOT)

    # Decisions

    def _status(self, name: str) -> _Status:
        state = self._waiters.state()
        if state is not self._state:
            self._state, self._statuses = state, {}
        status = self._statuses.get(name)
        if status is None:
            status = self._statuses[name] = _status_in(state, name, eager=self._eager)
        return status

    def _is_local(self, store: StoreLike) -> bool:
        return not self._router.relays and self._router.owned(store) is None

    def _may_matter(self, session: Session, entry: Command) -> bool:
        """Return False if a request cannot concern sharding, without looking at its keys."""
        status = self._status(session.store.name)
        return bool(
            status.records or status.awaited_by or entry.databases or (status.unsharded and RUNS_TRANSACTION in entry.traits)
        )

    def _demand(self, session: Session, entry: Command, request: list[bytes]) -> _Demand:
        unit, store = unit_of(session, entry, request), session.store
        spans = spans_slots(session, entry, unit)
        others = {other: each for each, arguments in unit for other in other_databases(session, each, arguments)}
        # MOVE and COPY stay within one slot, so they work between two sharded stores. Only numbered stores share their primary.
        if others and is_numbered(store.name):
            stores = [store, *others]
            if (
                spans
                or not all(each.has_keys for each in others.values())
                or any(self._status(each.name).unsharded for each in stores)
            ):
                return _Demand(stores, Use.CROSS_SLOT, has_other_stores=True)
        if spans:
            return _Demand([store], Use.CROSS_SLOT)
        return _Demand([store], Use.SCRIPT) if any(each.runs_script for each, _ in unit) else _NO_DEMAND

    def _demand_of_scripts(self, session: Session, entry: Command, request: list[bytes]) -> _Demand:
        """Return the demand of scripts that may use other databases. It is a precaution: their real use is recorded as they run."""
        table, keyspace, store = session.server.table, session.keyspace, session.store
        unit = batched_commands(table, request) if IS_BATCH in entry.traits else unit_of(session, entry, request)
        calls = [unwrap_request(arguments) for each, arguments in unit if each.runs_script]
        numbers = {number for call in calls if len(call) > 2 for number in session.server.scripting.databases_for(call)}
        if not numbers or not is_numbered(store.name):
            return _NO_DEMAND
        named = (keyspace.by_index(number) for number in sorted(numbers - keyspace.mapped.keys()))
        others = [other for other in named if other is not None and other is not store]
        status = self._status(store.name)
        if not others or not (status.unsharded or status.accepts or status.awaited_by):
            return _NO_DEMAND
        return _Demand([store, *others], Use.SCRIPT, has_other_stores=True)

    def _awaited(self, session: Session, demand: _Demand) -> list[str]:
        """Return the names of the stores whose switch a request must wait for."""
        # The node of a forwarded command has decided already, unless it did not see the other stores.
        may_request = not session.forwarded or demand.has_other_stores
        return [store.name for store in demand.stores if self._waits(store, demand, may_request=may_request)]

    def _waits(self, store: StoreLike, demand: _Demand, *, may_request: bool) -> bool:
        status, use = self._status(store.name), demand.use
        if status.unsharded or self._is_local(store) or self._is_cut_off():
            return False
        return Use.NONE < status.awaited_by <= use or (may_request and self._may_request(store.name, demand))

    def _is_cut_off(self) -> bool:
        """Return True if this node has no majority, so that nothing can be decided."""
        return bool(self._ring.suspects)

    def _may_request(self, name: str, demand: _Demand) -> bool:
        status, use = self._status(name), demand.use
        least = status.accepts if demand.has_other_stores else status.records
        return Use.NONE < least <= use and self._clock.seconds() >= self._failed_until.get((name, use), 0.0)

    # Switching

    def _wait(self, session: Session, command: str, names: list[str], demand: _Demand, resume: Resume) -> None:
        use = demand.use
        for name in names:
            if self._may_request(name, demand):
                self._request(session, command, name, use)

        def pending(state: ControlState) -> list[str]:
            due = (name for name in names if (name, use) in self._requested or should_be_unsharded(state, name, state.ring))
            return [] if self._is_cut_off() else [name for name in due if name not in state.layout.unsharded]

        def end() -> None:
            left = pending(self._waiters.state())
            # Deferred, because an entry may be being applied.
            self._clock.callLater(0, resume, SWITCH_PENDING.format(name=left[0]) if left else None)

        self._waiters.when(lambda state: not pending(state), end, SHARDING_SWITCH_SECONDS)

    def _ring_changed(self, old: View, new: View) -> None:
        """End the waits once this node is cut off, because no switch can follow."""
        if self._is_cut_off():
            self._waiters.applied(self._waiters.state())

    def _request(self, session: Session, command: str, name: str, use: Use) -> None:
        if (name, use) in self._requested:
            return
        self._requested.add((name, use))
        _log.info(
            "store {name} needs one primary: {client} sent {command}, which {reason}",
            name=name,
            client="a client of another node" if session.forwarded else f"client {session.address}",
            command="EXEC" if command == "hypercache.batch" else command.upper(),
            reason="accesses several slots" if use is Use.CROSS_SLOT else "may access any key",
        )
        self._attempt(name, use, self._clock.seconds() + SHARDING_REQUEST_SECONDS)

    def _attempt(self, name: str, use: Use, deadline: float) -> None:
        """Propose the record until the cluster state has it or rules it out."""

        def on_reply(reply: bytes) -> None:
            if Use.NONE < self._status(name).accepts <= use:
                if self._clock.seconds() < deadline:
                    self._clock.callLater(SHARDING_RETRY_SECONDS, self._attempt, name, use, deadline)
                    return
                reason = reply[1:].decode(errors="replace").strip()
                _log.warn("the use of store {name} could not be recorded: {reason}", name=name, reason=reason)
                self._failed_until[name, use] = self._clock.seconds() + SHARDING_REQUEST_SECONDS
            self._requested.discard((name, use))
            self._waiters.applied(self._waiters.state())

        self._stores.record_use(name, cross_slot=use is Use.CROSS_SLOT, done=on_reply)


def _status_in(state: ControlState, name: str, *, eager: bool) -> _Status:
    known, unsharded = sharding_of(state, name), name in state.layout.unsharded
    accepts = records = awaited_by = Use.NONE
    if state.ring and known.use is not Use.CROSS_SLOT and may_record_use(state, name):
        accepts = Use.SCRIPT if known.use is Use.NONE else Use.CROSS_SLOT
        records = accepts if eager and known.eager else Use.CROSS_SLOT
    if not unsharded and should_be_unsharded(state, name, state.ring):
        # Scripts work on a sharded store too, so they do not wait while data moves.
        awaited_by = Use.SCRIPT if is_held_by_all(state, name, state.ring) else Use.CROSS_SLOT
    return _Status(unsharded, accepts, records, awaited_by)
