"""Holds and refuses the scripts that write to a store which is unsharded only for its scripts. Other commands keep running."""

from typing import TYPE_CHECKING, Final

from hypercache.resp.execution.atomicity import other_databases, unit_of
from hypercache.resp.execution.batch import batched_commands
from hypercache.resp.metadata.traits import IS_BATCH
from hypercache.serving import Request, StoreKind, Verdict
from hypercache.serving.reasons import MAJORITY_LATE

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.replication.ring_view import RingView
    from hypercache.resp import ServerContext, Session
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.table import Command
    from hypercache.serving import Event, Serving

_TOO_LATE: Final = "READONLY this node does not reach a majority of the voters in time"


class ScriptGate:
    """Applies the decisions of ``serving`` on script writes. The majority fence limits how long they are held."""

    def __init__(self, serving: Serving, ring: RingView, server: ServerContext, clock: IReactorTime | None) -> None:
        self._serving = serving
        self._ring = ring
        self._server = server
        self._clock = clock
        self._waiting: list[Callable[[str | None], None]] = []  # the functions that resume the held commands
        serving.changed.subscribe(self._apply)

    @property
    def has_waiting_scripts(self) -> bool:
        """Whether some command waits here."""
        return bool(self._waiting)

    def _apply(self, _: Event) -> None:
        serving, admission = self._serving, self._server.admission
        verdict = serving.decide(StoreKind.SCRIPTED, Request.SCRIPT_WRITE).verdict
        # If all commands are held, scripts wait with them.
        holds = verdict is Verdict.HOLD and not serving.holds(StoreKind.SCRIPTED, Request.WRITE)
        admission.check_script_writes(self._refusal if verdict is Verdict.REFUSE or serving.is_set(MAJORITY_LATE) else None)
        if self._clock is not None:
            admission.script_delay = self._delay if holds else None
            while self._waiting and not holds:
                # Deferred, because a command may be running.
                self._clock.callLater(0, self._waiting.pop(0), None)

    def _needs_majority(self, session: Session, store: StoreLike) -> bool:
        return self._ring.kind_of(store.name) is StoreKind.SCRIPTED

    def _refusal(self, session: Session, store: StoreLike) -> str:
        """Return the error for the first write of a script. One that is already running cannot wait."""
        if not self._needs_majority(session, store):
            return ""
        return self._serving.decide(StoreKind.SCRIPTED, Request.SCRIPT_WRITE).error or _TOO_LATE

    def _delay(
        self, session: Session, entry: Command, request: list[bytes]
    ) -> Callable[[Callable[[str | None], None]], None] | None:
        unit = batched_commands(self._server.table, request) if IS_BATCH in entry.traits else unit_of(session, entry, request)
        if not any(each.runs_script and each.may_write for each, _ in unit):
            return None
        stores = [session.store, *(other for each in unit for other in other_databases(session, *each))]
        if not any(self._needs_majority(session, store) for store in stores):
            return None
        return self._waiting.append
