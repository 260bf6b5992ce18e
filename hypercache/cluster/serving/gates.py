"""Applies the decisions of `Serving` to the parts that commands pass through. Each keeps one flag, so a command pays nothing."""

from typing import TYPE_CHECKING

from hypercache.serving import Event, Request, StoreKind, Verdict

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Protocol

    from hypercache.cluster.clients.barrier import ClusterBarrier
    from hypercache.replication.takeover.waiting_slots import WaitingSlots
    from hypercache.resp import ServerContext
    from hypercache.serving import Serving

    class Router(Protocol):
        """Implemented by `hypercache.routing.router.Router`."""

        halted: str


def gate_slots(serving: Serving, slots: WaitingSlots) -> None:
    """Take the slots of ``quorum`` and ``async`` stores from the engines, so that the router holds or refuses their commands."""

    def apply(_: Event) -> None:
        must_hold = serving.decide(StoreKind.RING, Request.READ).verdict is not Verdict.SERVE
        if must_hold and not slots.holding:
            slots.hold()
        elif slots.holding and not must_hold:
            slots.release()

    serving.changed.subscribe(apply)


def gate_commands(serving: Serving, router: Router, server: ServerContext) -> None:
    """Refuse commands with an error reply."""

    def apply(_: Event) -> None:
        # The router itself refuses the commands of a node that is cut off.
        router.halted = serving.decide(StoreKind.NONE, Request.READ).error
        server.admission.write_refusal = serving.decide(StoreKind.NONE, Request.WRITE).error

    serving.changed.subscribe(apply)


def gate_confirmations(serving: Serving, barrier: ClusterBarrier, check_stall: Callable[[], None]) -> None:
    """Hold the replies that confirm a change to all members, such as that of SUBSCRIBE."""

    def is_held() -> bool:
        check_stall()
        return serving.holds(StoreKind.NONE, Request.CONFIRMATION)

    barrier.hold_while(is_held, serving.changed)
