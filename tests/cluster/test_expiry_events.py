"""Each key that expires while its primary changes has one ``expired`` event."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.resp.pubsub.keyspace_events import KeyspaceEvents
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from collections.abc import Callable

KEYS = [b"key:%d" % number for number in range(60)]


class Expiring:
    """A cluster with keys that expire one by one, and the events that its nodes publish."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, size: int, *settings: str) -> None:
        self.cluster = cluster = SimulatedCluster(size, *settings)
        self.events: list[bytes] = []
        monkeypatch.setattr(KeyspaceEvents, "happened", self._happened)
        for number in cluster.running():
            cluster.node(number).server.config.events.classes = "Ex"

    def _happened(self, store: Any, family: str, event: str, key: bytes) -> None:
        if event == "expired":
            self.events.append(key)

    def fill(self, step_ms: int) -> None:
        client, first = self.cluster.client(1), self.cluster.node(1).now_ms() + 1000
        for number, key in enumerate(KEYS):
            assert client.ask("SET", key.decode(), "v", "PXAT", first + step_ms * number) == b"OK"
        self.run((first - self.cluster.node(1).now_ms()) / 1000)

    def run(self, seconds: float) -> None:
        """Advance the time. Like a real node's maintenance, this replicates what has expired."""
        for _ in range(round(seconds / 0.05)):
            self.cluster.run(0.05)
            for number in self.cluster.running():
                self.cluster.node(number).sharding.replication.changes.dispatch_if_changed()


@pytest.mark.medium
@pytest.mark.parametrize("sharding", ["on", "off"])
def test_the_new_primary_publishes_the_keys_that_expired_during_a_failover(sharding: str, monkeypatch: pytest.MonkeyPatch) -> None:
    expiring = Expiring(monkeypatch, 3, f"cluster.sharding={sharding}")
    expiring.fill(50)
    expiring.run(0.6)
    expiring.cluster.kill(expiring.cluster.primary())
    expiring.run(5.0)
    assert sorted(expiring.events) == sorted(KEYS)


def switch(mode: str) -> Callable[[SimulatedCluster], object]:
    return lambda cluster: cluster.client(1).send("HYPERCACHE.STORE", "SET", 0, "SHARDING", mode)


@pytest.mark.parametrize(
    ("size", "sharding", "change"),
    [
        pytest.param(3, "off", lambda cluster: cluster.node(cluster.primary()).control.step_back(), id="orderly stop"),
        pytest.param(3, "on", switch("off"), id="unsharded"),
        pytest.param(3, "off", switch("on"), id="sharded"),
        pytest.param(5, "on", switch("off"), id="unsharded with a move"),
    ],
)
def test_a_planned_change_loses_no_event_that_the_old_primary_is_behind_with(
    size: int, sharding: str, change: Callable[[SimulatedCluster], object], monkeypatch: pytest.MonkeyPatch
) -> None:
    expiring = Expiring(monkeypatch, size, f"cluster.sharding={sharding}")
    cluster = expiring.cluster
    version, primary = cluster.state.ring_version, cluster.primary()
    behind = [primary] if sharding == "off" else sorted({*cluster.running()} - {primary})
    for number in behind:
        cluster.node(number).keyspace.expires_actively = False
    expiring.fill(15)
    expiring.run(0.5)
    change(cluster)
    expiring.run(2.0)
    assert cluster.state.ring_version > version
    for number in behind:
        cluster.node(number).keyspace.expires_actively = True
    expiring.run(1.0)
    assert sorted(expiring.events) == sorted(KEYS)


@pytest.mark.medium
@pytest.mark.parametrize("of_field", [False, True])
def test_an_expiry_does_not_delete_a_key_that_was_renewed_across_a_partition(
    of_field: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    expiring = Expiring(monkeypatch, 3, "cluster.sharding=on")
    cluster = expiring.cluster
    write = ("HSETEX", "session", "EX", 6, "FIELDS", 1, "f", "old") if of_field else ("SET", "session", "old", "EX", 6)
    assert cluster.ask(1, *write) in (1, b"OK")
    expiring.run(0.1)
    cluster.partition([3], [1, 2])
    expiring.run(4.0)
    assert cluster.ask(1, "SET", "session", "new") == b"OK"
    expiring.run(2.5)
    assert expiring.events == []
    cluster.heal()
    cluster.wait(lambda: cluster.state.members[3].may_be_primary, step=0.1)
    assert [cluster.ask(number, "GET", "session") for number in (1, 2, 3)] == [b"new"] * 3


@pytest.mark.medium
def test_a_successor_does_not_repeat_events_whose_tombstones_are_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    expiring = Expiring(monkeypatch, 3, "cluster.sharding=off")
    cluster = expiring.cluster
    for number in cluster.running():
        cluster.node(number).keyspace.stores["default"]._tombstones.limit = 0
    expiring.fill(5)
    expiring.run(1.0)
    cluster.node(cluster.primary()).control.step_back()
    expiring.run(2.0)
    assert sorted(expiring.events) == sorted(KEYS)
