"""Applies the decisions of `Serving` to the parts that commands pass through. Each keeps one flag, so a command pays nothing."""

from typing import TYPE_CHECKING

from hypercache.cluster.fences._script_gate import ScriptGate
from hypercache.serving import Event, Request, StoreKind, Verdict

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Protocol

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.clients.barrier import ClusterBarrier
    from hypercache.replication.ring_view import RingView
    from hypercache.replication.sync.groups import SyncGroups
    from hypercache.resp import ServerContext
    from hypercache.serving import Serving

    class Router(Protocol):
        """Implemented by `hypercache.routing.router.Router`."""

        halted: str


def gate_slots(serving: Serving, ring: RingView, groups: SyncGroups) -> None:
    """Hold and refuse the commands on stores of level ``async``, by taking their slots away from the engines."""

    def apply(event: Event) -> None:
        holds_all = serving.holds(StoreKind.SHARDED, Request.READ)
        is_refused = serving.decide(StoreKind.SHARDED, Request.READ).verdict is Verdict.REFUSE
        # No slot may be served in between, so holds begin before a refusal ends, and end after it begins.
        if not holds_all:
            groups.hold_unsharded(holding=serving.holds(StoreKind.EXCLUSIVE, Request.READ))
        elif not groups.holding:
            groups.hold()
        ring.refuse(refusing=is_refused)
        if groups.holding and not serving.holds(StoreKind.SHARDED, Request.READ):
            groups.release(reclaim=serving.serves_alone and event is not Event.VIEW_CONFIRMED)

    serving.changed.subscribe(apply)


def gate_commands(
    serving: Serving, ring: RingView, router: Router, server: ServerContext, clock: IReactorTime | None = None
) -> ScriptGate:
    """Refuse commands with an error reply. With a ``clock``, scripts can be held too."""

    def apply(_: Event) -> None:
        # Only reasons that concern the whole node refuse the commands of a quorum store.
        router.halted = serving.decide(StoreKind.QUORUM, Request.READ).error
        server.admission.write_refusal = serving.decide(StoreKind.QUORUM, Request.WRITE).error

    serving.changed.subscribe(apply)
    return ScriptGate(serving, ring, server, clock)


def gate_confirmations(serving: Serving, barrier: ClusterBarrier, check_stall: Callable[[], None]) -> None:
    """Hold the replies that confirm a change to all members, such as that of SUBSCRIBE."""

    def is_held() -> bool:
        check_stall()
        return serving.holds(StoreKind.NONE, Request.CONFIRMATION)

    barrier.hold_while(is_held, serving.changed)
