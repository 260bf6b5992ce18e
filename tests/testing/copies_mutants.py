"""Planted faults from earlier releases. The general check must find each."""

from typing import Any
from unittest.mock import patch

from hypercache.changes.stamps import origin_of
from hypercache.replication._copies import copies, gate
from hypercache.replication._copies.rule import Copy
from hypercache.replication.sync import _screening
from hypercache.storage_tier.write_behind._replica_gate import ReplicaGate, Standing

from .planting import Mutants

MUTANTS = mutant = Mutants()


def _only_the_senders_stamps_are_judged() -> list[Any]:
    real = gate.CopyGate._accepts

    def accepts(self: gate.CopyGate, node_id: int, report: Any, name: str, versions: Any, **named: Any) -> bool:
        return real(self, node_id, report, name, [each for each in versions if origin_of(each[1]) == node_id], **named)

    # The gate sees such versions only if the replaced copy sends them.
    return [patch.object(gate.CopyGate, "_accepts", accepts), patch.object(copies, "is_replaceable", lambda _: False)]


@mutant
def stale_writes_are_merged_key_by_key() -> list[Any]:
    return [patch.object(Copy, "replaces", lambda *given: False)]


@mutant
def the_expiry_of_a_stale_write_is_merged() -> list[Any]:
    return _only_the_senders_stamps_are_judged()


@mutant
def a_store_with_a_tier_merges_all_writes() -> list[Any]:
    return [patch.object(each, "merges_all_writes", lambda store: store.backing is not None) for each in (_screening, gate)]


@mutant
def the_tier_gets_writes_that_no_replica_has() -> list[Any]:
    return [
        patch.object(ReplicaGate, "when_replicated", lambda self, done: done(True)),
        patch.object(ReplicaGate, "_current_standing", lambda self: Standing.IN_SYNC),
    ]


@mutant
def the_writes_of_a_former_source_are_merged() -> list[Any]:
    return _only_the_senders_stamps_are_judged()
