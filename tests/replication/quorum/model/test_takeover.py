"""Slot takeover by a new primary, step by step (consistency.md, rules 1 to 4 and 12)."""

import pytest

from hypercache.replication.quorum.model.takeover import (
    LEFT_OVER,
    Confirm,
    Effect,
    Epoch,
    Pause,
    Phase,
    Probe,
    Pull,
    Ready,
    Serve,
    Settle,
)
from hypercache.replication.quorum.model.views import Acting

ME, A, B, C, D = 1, 2, 3, 4, 5
T = 20
"""The current epoch."""
L = 10
"""The previous epoch."""


def epoch_of(
    active: tuple[int, ...] = (ME, A, B), *, level: int = L, until: float = 0.0, former: tuple[int, int] | None = None
) -> Epoch:
    return Epoch(ME, Acting(T, T, ME, active), synced_epoch=level, until=until, now=0.0, former=former, retry=0.5)


def gather(epoch: Epoch, *answers: tuple[int, int, bool]) -> list[Effect]:
    effects: list[Effect] = []
    for node, level, equal in answers:
        effects = epoch.on_probe_response(node, epoch._attempt, level, 0.0, equal=equal)
    return effects


def serving(active: tuple[int, ...] = (ME, A, B)) -> Epoch:
    epoch = epoch_of(active)
    epoch.start()
    others = active[1 : len(active) // 2 + 1]
    gather(epoch, *((node, L, True) for node in others))
    for node in (ME, *others):
        epoch.record_synced_epoch(node, T)
    assert epoch.serves
    return epoch


def planned_pulls(effects: list[Effect]) -> list[Pull]:
    return [effect for effect in effects if isinstance(effect, Pull)]


def test_takeover_starts_by_probing_all_replicas() -> None:
    assert epoch_of().start() == [Probe(A, False, 1), Probe(B, False, 1)]


def test_primary_settles_on_an_equal_majority_and_serves_after_its_acks() -> None:
    epoch = epoch_of()
    epoch.start()
    effects = gather(epoch, (A, L, True))
    assert effects == [Settle(), Probe(A, True, 1), Probe(B, True, 1)]
    assert epoch.record_synced_epoch(ME, T) == []
    assert not epoch.serves
    assert epoch.on_probe_response(A, 1, T, 0.1, equal=True) == [Serve()]
    assert epoch.quorum.in_sync == {ME, A}


def test_one_replica_is_no_majority_of_five() -> None:
    epoch = epoch_of((ME, A, B, C, D))
    epoch.start()
    assert gather(epoch, (A, L, True)) == []
    assert Settle() in gather(epoch, (B, L, True))
    assert epoch.record_synced_epoch(ME, T) == epoch.record_synced_epoch(A, T) == []
    assert epoch.record_synced_epoch(B, T) == [Serve()]


def test_a_single_replica_serves_alone() -> None:
    epoch = epoch_of((ME,))
    assert epoch.start() == [Settle()]
    assert epoch.record_synced_epoch(ME, T) == [Serve()]


def test_primary_counts_itself_only_once_its_data_is_durable() -> None:
    epoch = epoch_of()
    epoch.start()
    gather(epoch, (A, L, True))
    assert epoch.record_synced_epoch(A, T) == []
    assert epoch.record_synced_epoch(B, T) == [Serve()]
    assert ME not in epoch.quorum.in_sync


def test_replica_with_the_same_synced_epoch_is_merged() -> None:
    epoch = epoch_of()
    epoch.start()
    assert planned_pulls(gather(epoch, (A, L, False))) == [Pull(A, L, False)]
    assert Settle() in epoch.pulled(A, 0.1)


def test_replica_with_an_older_synced_epoch_is_ignored() -> None:
    epoch = epoch_of()
    epoch.start()
    effects = gather(epoch, (A, L - 5, False))
    assert planned_pulls(effects) == []
    assert Settle() in effects


def test_newer_synced_epoch_overrides_local_data_regardless_of_stamps() -> None:
    epoch = epoch_of((ME, A, B, C, D), level=L - 5)
    epoch.start()
    effects = gather(epoch, (A, L, False), (B, L, False))
    assert planned_pulls(effects) == [Pull(A, L, True)]
    assert planned_pulls(epoch.pulled(A, 0.1)) == [Pull(B, L, False)]
    assert Settle() in epoch.pulled(B, 0.1)


@pytest.mark.parametrize("level", [0, L])
def test_node_without_a_synced_epoch_does_not_count_toward_a_majority(level: int) -> None:
    epoch = epoch_of(level=level)
    epoch.start()
    assert gather(epoch, (A, 0, False)) == []
    effects = gather(epoch, (B, L, False))
    assert bool(planned_pulls(effects)) is bool(level)


def test_primary_detects_when_too_many_replicas_lost_their_state() -> None:
    epoch = epoch_of()
    epoch.start()
    gather(epoch, (A, 0, False))
    assert epoch.forgotten == 0
    gather(epoch, (B, 0, False))
    assert epoch.forgotten == 2
    assert serving().forgotten == 0


def test_a_new_primary_waits_for_the_leases_of_former_ones() -> None:
    epoch = epoch_of(until=2.2)
    epoch.start()
    assert gather(epoch, (A, L, True)) == []
    assert epoch.phase is Phase.WAITING
    assert epoch.tick(2.1) == []
    assert Settle() in epoch.tick(2.2)


def test_lease_wait_is_skipped_if_the_former_primary_promised_and_had_served() -> None:
    epoch = epoch_of(until=2.2, former=(A, L))
    epoch.start()
    assert Settle() in gather(epoch, (A, L, True))
    other = epoch_of(until=2.2, former=(A, L))
    other.start()
    # The former primary had not finished its own wait: its synced epoch is older.
    assert Settle() not in gather(other, (A, L - 1, False))


def test_a_former_primary_that_answers_late_ends_the_wait() -> None:
    epoch = epoch_of(until=2.2, former=(B, L))
    epoch.start()
    assert gather(epoch, (A, L, True)) == [Probe(B, False, 1)]
    assert Settle() in gather(epoch, (B, L, False))


def test_takeover_restarts_if_its_source_goes_silent() -> None:
    epoch = epoch_of()
    epoch.start()
    gather(epoch, (A, L, False))
    assert epoch.tick(0.4) == []
    assert epoch.tick(0.6) == [Probe(A, False, 2), Probe(B, False, 2)]
    # Responses from the earlier attempt no longer count.
    assert epoch.on_probe_response(A, 1, L, 0.7, equal=True) == []
    assert Settle() in epoch.on_probe_response(B, 2, L, 0.7, equal=True)


def test_unanswered_probes_are_resent() -> None:
    epoch = epoch_of()
    epoch.start()
    assert epoch.tick(0.6) == [Probe(A, False, 1), Probe(B, False, 1)]
    running = serving()
    assert running.tick(0.6) == [Probe(B, True, 1)]


def test_replica_that_lost_its_state_stops_counting() -> None:
    epoch = serving()
    epoch.record_synced_epoch(A, 0)
    assert epoch.quorum.in_sync == {ME}
    assert epoch.serves


def test_non_replica_never_counts() -> None:
    epoch = serving()
    assert epoch.record_synced_epoch(D, T) == []
    assert D not in epoch.quorum.in_sync


def test_planned_nodes_count_and_are_confirmed_once_a_majority_is_in_sync() -> None:
    epoch = serving()
    effects = epoch.changed(Acting(T + 1, T, ME, (ME, A, B), (B, C, D)))
    assert {effect.node for effect in effects if isinstance(effect, Probe)} == {B, C, D}
    assert epoch.serves
    assert epoch.record_synced_epoch(C, T) == []
    assert not epoch.quorum.planned
    assert epoch.record_synced_epoch(D, T) == [Confirm(C), Confirm(D)]
    assert list(epoch.quorum.planned) == [B, C, D]
    assert epoch.confirmed(C) == []
    assert epoch.confirmed(D) == [Ready(T + 1)]
    assert epoch.ready == T + 1


def test_primary_confirms_itself_if_it_stays_in_the_plan() -> None:
    epoch = serving()
    epoch.changed(Acting(T + 1, T, ME, (ME, A, B), (ME, C, D)))
    assert epoch.record_synced_epoch(C, T) == [Confirm(ME), Confirm(C)]
    assert epoch.confirmed(ME) == []
    assert epoch.confirmed(C) == [Ready(T + 1)]


def test_planned_node_that_gets_in_sync_during_a_pause_is_confirmed_without_an_active_majority() -> None:
    epoch = serving((ME, A))
    epoch.changed(Acting(T + 1, T, ME, (ME, A), (ME, C)))
    assert epoch.record_synced_epoch(C, T) == [Confirm(ME), Confirm(C)]
    epoch.confirmed(ME)
    for restarted in (A, C):
        epoch.record_synced_epoch(restarted, 0)
    assert Pause() in epoch.changed(Acting(T + 2, T, ME, (ME, A), (ME, C)))
    assert epoch.record_synced_epoch(C, T) == [Confirm(C)]
    assert epoch.confirmed(C) == [Ready(T + 2)]
    assert not epoch.serves
    assert epoch.record_synced_epoch(A, T) == [Serve()]


@pytest.mark.parametrize(
    ("active", "level", "settles"),
    [((ME, A), L, True), ((ME, A), 0, False), ((ME, A), LEFT_OVER, False), ((ME, A, B), L, False), ((ME, A, B, D), L, False)],
)
def test_plan_lets_half_of_the_replicas_settle_if_they_have_kept_their_data(
    active: tuple[int, ...], level: int, settles: bool
) -> None:
    epoch = epoch_of(active, level=level)
    assert Settle() not in epoch.start()
    assert (Settle() in epoch.changed(Acting(T + 1, T, ME, active, (ME, C)))) is settles


def test_empty_primary_of_two_pulls_from_the_other_replica() -> None:
    epoch = epoch_of((ME, A), level=0)
    epoch.start()
    assert not epoch.forgotten
    assert gather(epoch, (A, L, False)) == [Pull(A, L, True)]


def test_node_that_lost_its_state_is_not_confirmed() -> None:
    epoch = serving()
    epoch.changed(Acting(T + 1, T, ME, (ME, A, B), (ME, C, D)))
    epoch.record_synced_epoch(C, T)
    epoch.record_synced_epoch(C, 0)
    assert epoch.confirmed(C) == []


def test_activating_a_plan_does_not_pause_serving() -> None:
    epoch = serving()
    epoch.changed(Acting(T + 1, T, ME, (ME, A, B), (ME, C, D)))
    epoch.record_synced_epoch(C, T)
    epoch.confirmed(ME)
    epoch.confirmed(C)
    effects = epoch.changed(Acting(T + 2, T, ME, (ME, C, D)))
    assert Pause() not in effects
    assert epoch.serves
    assert epoch.quorum.active == (ME, C, D)
    assert epoch.quorum.planned == ()


def test_abandoned_plan_leaves_the_active_list_unchanged() -> None:
    epoch = serving()
    epoch.changed(Acting(T + 1, T, ME, (ME, A, B), (ME, C, D)))
    epoch.record_synced_epoch(C, T)
    epoch.changed(Acting(T + 2, T, ME, (ME, A, B)))
    assert epoch.serves
    assert epoch.quorum.planned == ()
    assert epoch.quorum.in_sync == {ME, A}
    assert epoch.ready == 0


def test_primary_pauses_if_new_lists_have_no_synced_majority() -> None:
    epoch = serving()
    effects = epoch.changed(Acting(T + 1, T, ME, (ME, C, D)))
    assert Pause() in effects
    assert not epoch.serves
    assert epoch.record_synced_epoch(C, T) == [Serve()]


def test_list_change_restarts_a_takeover() -> None:
    epoch = epoch_of()
    epoch.start()
    gather(epoch, (A, L, False))
    effects = epoch.changed(Acting(T + 1, T, ME, (ME, A, B), (ME, C, D)))
    assert effects == [Probe(A, False, 2), Probe(B, False, 2)]
