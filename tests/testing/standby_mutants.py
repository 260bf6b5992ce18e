"""Mutants of the rules by which a source feeds its standby, and of the promotions."""

from typing import Any
from unittest.mock import patch

from msgspec.structs import replace
from twisted.internet.defer import succeed

from hypercache.cluster_state import remotes
from hypercache.remote import exchange, member, promotion, reports
from hypercache.remote.promotion import Promotions
from hypercache.remote.source.copied_store import CopiedStore
from hypercache.remote.source.sender import Sender
from hypercache.remote.source.slots import SlotStates
from hypercache.remote.standby.receiver import Receiver

from .planting import Mutants

MUTANTS = mutant = Mutants()


@mutant
def a_unit_is_applied_after_a_refused_one() -> list[Any]:
    real = Receiver._check

    def check(self: Receiver, part: Any) -> None:
        self._positions.pop(part.unit.node_id, None)
        real(self, replace(part, previous=0))

    return [patch.object(Receiver, "_check", check)]


@mutant
def unacknowledged_keys_are_not_sent_again() -> list[Any]:
    real = CopiedStore.requeue
    return [patch.object(CopiedStore, "requeue", lambda self, sent: real(self, replace(sent, keys=[])))]


@mutant
def a_unit_is_acknowledged_before_the_replicas_have_it() -> list[Any]:
    return [patch.object(Receiver, "_when_committed", lambda self: succeed(None))]


@mutant
def a_new_primary_sends_changes_before_it_has_compared() -> list[Any]:
    real = SlotStates.assign

    def assign(self: SlotStates, slots: int) -> None:
        real(self, slots)
        self.stream(slots)

    return [patch.object(SlotStates, "assign", assign)]


@mutant
def units_of_a_replaced_primary_are_applied() -> list[Any]:
    real = Receiver._check

    def check(self: Receiver, part: Any) -> None:
        self._ring_version = part.unit.ring_version
        real(self, part)

    return [patch.object(Receiver, "_check", check)]


@mutant
def later_versions_at_the_standby_are_not_superseded() -> list[Any]:
    return [patch.object(CopiedStore, "_supersede", lambda self, newer: [])]


@mutant
def a_source_that_has_lost_data_is_not_held() -> list[Any]:
    def hold_reason(state: Any, remote: Any) -> str:
        return remotes.hold_reason(state, replace(remote, losses=remotes.losses_of(state, remote)))

    return [patch.object(module, "hold_reason", hold_reason) for module in (exchange, member, promotion, reports)]


@mutant
def a_standby_that_has_lost_data_is_not_copied_again() -> list[Any]:
    return [patch.object(Sender, "_meet", lambda self, now: setattr(self, "_incarnation", now))]


@mutant
def an_overflow_drops_keys_without_a_comparison() -> list[Any]:
    real = CopiedStore.collect

    def collect(self: CopiedStore) -> None:
        with patch.object(SlotStates, "reset", lambda self: None):
            real(self)

    return [patch.object(CopiedStore, "collect", collect)]


@mutant
def clock_skew_is_ignored() -> list[Any]:
    return [patch.object(Sender, "_check_clock", lambda self, sent_ms, receipt: None)]


@mutant
def a_planned_promotion_does_not_wait_for_the_last_changes() -> list[Any]:
    async def await_standby(*_: Any, **__: Any) -> dict[int, int]:
        return {}

    return [patch.object(Promotions, "_await_standby", await_standby)]


@mutant
def a_planned_promotion_does_not_stop_the_writes() -> list[Any]:
    def write_refusals(state: Any) -> Any:
        running = {name: replace(each, stop_token=0) for name, each in state.remotes.items()}
        return remotes.write_refusals(replace(state, remotes=running))

    return [patch.object(member, "write_refusals", write_refusals)]


@mutant
def the_reported_time_is_that_of_the_fastest_node() -> list[Any]:
    return [patch.object(reports, "min", max, create=True)]


@mutant
def a_replaced_source_follows_without_resume() -> list[Any]:
    real = exchange.with_standing
    return [patch.object(exchange, "with_standing", lambda *given: replace(real(*given), is_diverged=False))]
