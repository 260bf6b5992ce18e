"""Order in which a node applies the parts of a cluster state change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.cluster_state.state import ControlState, Level, StoreDefinition
from tests.roles.consensus import Started

if TYPE_CHECKING:
    from pathlib import Path

    import pytest


def test_stores_exist_before_ring_listeners_are_notified(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Started(tmp_path)
    found: list[bool] = []
    monkeypatch.setattr(node.sharding.ring, "applied", lambda state: found.append("books" in node.keyspace.stores))
    # A snapshot changes both at once.
    node.consensus._state_changed(ControlState(), ControlState(stores={"books": StoreDefinition("books", Level.ASYNC)}))
    node.stop()
    assert found == [True]
