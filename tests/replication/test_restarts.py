"""Restarts in the cluster simulator: readiness, the last complete copy, and empty replicas (consistency.md, rule 6)."""

from typing import TYPE_CHECKING
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred, ensureDeferred

from hypercache.replication.sync.anti_entropy import AntiEntropy
from hypercache.roles.process._limits import LAST_COPY_ABSENT_SECONDS
from hypercache.roles.process.last_copy import LastCopy
from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster
from tests.replication.outages import settle

if TYPE_CHECKING:
    from collections.abc import Callable


KEYS = [b"key:%d" % number for number in range(100)]
VALUE = b"v" * 1000


class SlowCopies(SimulatedCluster):
    """Three nodes that hold `KEYS`; copying them takes about two seconds."""

    def __init__(self, *overrides: str) -> None:
        super().__init__(3, "resp.databases=1", "replication.rebalance_rate=50000", *overrides, vnodes=16)
        self.wait_ready(1, 2, 3)
        assert self.ask(1, b"MSET", *(part for key in KEYS for part in (key, VALUE))) == b"OK"
        self.wait(lambda: all(self.held(number) == len(KEYS) for number in self.world.hosts))

    def seconds_until(self, condition: Callable[[], object]) -> float:
        began = self.world.clock.seconds()
        self.wait(condition, step=0.005)
        return self.world.clock.seconds() - began

    def held(self, number: int) -> int:
        return sum(map(self.node(number).keyspace.stores["default"].contains, KEYS))

    def restart(self, *numbers: int) -> None:
        self.kill(*numbers)
        self.start(*numbers)

    def step_back(self, number: int) -> Deferred[None]:
        """Begin an orderly stop; the Deferred fires when the node may go."""
        node = self.node(number)
        last_copy = LastCopy(
            self.world.settings,
            node.control,
            node.sharding.ring,
            node.keyspace,
            link_to=node.cluster_port.link_to,
            clock=self.world.clock,
        )
        return ensureDeferred(last_copy.around(node.control.step_back))


@pytest.fixture
def always_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the rate limit even while the slots have too few replicas in sync."""
    monkeypatch.setattr(AntiEntropy, "update_pace", lambda self: None)


@pytest.mark.medium
def test_a_catch_up_ignores_the_rate_only_while_clients_wait_for_it() -> None:
    cluster = SlowCopies()
    # Each source has a budget of its own, and these few keys fit into the pulls that may be in flight.
    cluster.set_sharding("off")

    def catch_up_seconds(*numbers: int) -> float:
        """Return the time for 50 % of the keys. The last message is large, and is charged only after it has been sent."""
        cluster.restart(*numbers)
        cluster.wait(lambda: cluster.node(3).sharding.ring.view.syncing == set(numbers), step=0.005)
        return cluster.seconds_until(lambda: any(cluster.held(number) >= len(KEYS) // 2 for number in numbers))

    assert catch_up_seconds(1, 2) < 0.3
    cluster.wait_ready(1, 2)
    # The bytes of the first catch-up do not delay the second.
    assert 0.6 < catch_up_seconds(1) < 1


@pytest.mark.medium
def test_a_restarted_node_is_ready_only_when_it_holds_its_replicas() -> None:
    cluster = SlowCopies()
    for number in cluster.world.hosts:
        cluster.restart(number)
        cluster.wait_ready(number)
        assert cluster.held(number) == len(KEYS)


@pytest.mark.medium
def test_a_new_node_is_ready_only_when_it_has_its_slots() -> None:
    cluster = SlowCopies()
    cluster.world.add(0.0)
    cluster.wait_ready(4)
    assert cluster.world.log.state.in_ring(4)
    assert cluster.held(4)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["restart", "empty_restart", "pause"])
def test_a_plan_outlasts_the_failure_of_a_ring_member(fault: str) -> None:
    cluster = SlowCopies("replication.rebalance_rate=20000", "replication.repair_interval=1")
    cluster.world.add(0.0)
    cluster.wait(lambda: cluster.held(4))
    plan, copied = cluster.state.plan, cluster.held(4)
    if fault == "pause":
        cluster.pause(3)
    else:
        cluster.kill(3, durable=fault == "restart")
    cluster.wait(lambda: not cluster.state.members[3].is_alive)
    assert cluster.ask(1, b"MSET", *(part for key in KEYS for part in (key, key))) == b"OK"
    cluster.run(5.0)
    assert cluster.state.plan == plan
    assert cluster.held(4) >= copied
    (cluster.resume if fault == "pause" else cluster.start)(3)
    cluster.wait(lambda: cluster.state.plan != plan)
    assert cluster.state.in_ring(4)
    for key in KEYS:
        holders = cluster.world.table().lists[slot_of(key)]
        assert [cluster.node(number).keyspace.stores["default"].get(key) for number in holders] == [key] * 3


@pytest.mark.slow
@pytest.mark.parametrize("is_marked_down", [True, False])
def test_a_plan_moves_the_writes_that_only_the_disk_of_a_restarted_source_has(is_marked_down: bool) -> None:
    cluster = SimulatedCluster(3, "replication.replicas=1", "replication.repair_interval=600", vnodes=16)
    cluster.wait_ready(1, 2, 3)
    with patch.object(cluster.node(1).sharding.replication, "join", return_value=False):
        assert cluster.ask(1, "HYPERCACHE.NODE", "WEIGHT", 3, 512) == b"OK"
        cluster.run(2.0)
        view = cluster.node(3).sharding.ring.view
        key = next(key for key in KEYS if (view.holders(slot_of(key), 1), view.newcomers(slot_of(key), 1)) == ((2,), (3,)))
        cluster.partition([3], [2])
        assert cluster.ask(2, "SET", key, "saved") == b"OK"
        cluster.kill(2, durable=True)
        cluster.heal()
        cluster.wait(lambda: not (is_marked_down and cluster.state.members[2].is_alive))
        cluster.start(2)
        cluster.wait_ready(2)
        cluster.run(2.0)
    cluster.wait(lambda: cluster.state.plan is None)
    assert cluster.world.table().lists[slot_of(key)] == (3,)
    assert cluster.ask(3, "GET", key) == b"saved"


@pytest.mark.medium
def test_a_drained_node_is_ready_without_slots() -> None:
    cluster = SlowCopies()
    assert cluster.ask(1, b"HYPERCACHE.NODE", b"DRAIN", b"3") == b"OK"
    cluster.wait(lambda: not cluster.world.log.state.in_ring(3))
    cluster.restart(3)
    cluster.wait_ready(3)


@pytest.mark.medium
@pytest.mark.usefixtures("always_slow")
def test_the_last_complete_copy_waits_until_another_replica_has_caught_up(log_lines: list[str]) -> None:
    cluster = SlowCopies()
    cluster.restart(1, 2)
    cluster.wait(lambda: all(link.boot == 2 for link in cluster.node(3).cluster_port.links()))
    stopped = cluster.step_back(3)
    cluster.wait(lambda: stopped.called)
    assert max(cluster.held(1), cluster.held(2)) == len(KEYS)
    assert any("holds the last complete copy" in line and "n1 (1), n2 (2)" in line for line in log_lines)


@pytest.mark.medium
@pytest.mark.usefixtures("always_slow")
def test_of_two_complete_copies_that_stop_together_one_waits() -> None:
    cluster = SlowCopies()
    cluster.restart(1)
    cluster.wait(lambda: cluster.world.log.state.members[1].boot == 2)
    for number in (2, 3):
        cluster.step_back(number).addCallback(
            lambda _, host=cluster.world.hosts[number]: cluster.world.clock.schedule(0.0, host.die)
        )
    cluster.wait(lambda: not (cluster.world.hosts[2].alive or cluster.world.hosts[3].alive))
    assert cluster.held(1) == len(KEYS)


def test_a_healthy_cluster_stops_without_waiting() -> None:
    cluster = SlowCopies()
    stops = [cluster.step_back(number) for number in cluster.world.hosts]
    assert cluster.seconds_until(lambda: all(each.called for each in stops)) < 1


@pytest.mark.parametrize(
    ("setting", "restart", "seconds", "why"),
    [
        ("replication.last_copy_wait=0.5", True, 0.5, "replication.last_copy_wait is over"),
        ("persistence.mode=none", False, LAST_COPY_ABSENT_SECONDS, "no other node is catching up"),
        ("persistence.mode=log", False, 0.0, "no other node is catching up"),
    ],
)
@pytest.mark.usefixtures("always_slow")
def test_the_wait_of_the_last_complete_copy_is_limited(
    setting: str, restart: bool, seconds: float, why: str, log_lines: list[str]
) -> None:
    cluster = SlowCopies(setting)
    for number in (1, 2):
        cluster.kill(number)
    cluster.wait(lambda: not cluster.node(3).cluster_port.links())
    for number in (1, 2) if restart else ():
        cluster.start(number)
    cluster.step_back(3)
    waited = cluster.seconds_until(lambda: any(line.startswith("stopping with the last") and why in line for line in log_lines))
    assert waited == pytest.approx(seconds, abs=0.2)


@pytest.mark.medium
@pytest.mark.parametrize("keeper", [1, 2, 3])
def test_an_empty_replica_never_wins_after_all_nodes_restart(keeper: int) -> None:
    cluster = SlowCopies()
    empty = [number for number in cluster.world.hosts if number != keeper]
    for number, host in cluster.world.hosts.items():
        host.die(durable=number == keeper)
    for host in cluster.world.hosts.values():
        host.start()
    cluster.wait(lambda: all(member.boot == 2 for member in cluster.world.log.state.members.values()))
    assert cluster.ask(empty[0], b"EXISTS", *KEYS) == len(KEYS)
    cluster.wait(lambda: any(map(cluster.is_ready, empty)))
    assert all(cluster.held(number) == len(KEYS) for number in empty if cluster.is_ready(number))


def test_the_changes_for_a_silent_replica_are_limited_and_it_gets_all_writes_and_deletions_when_it_is_back() -> None:
    cluster = SimulatedCluster(3, "replication.outbox=20", sharded=False)
    primary = cluster.primary()
    replica, keys = primary % 3 + 1, range(100)
    client = cluster.client(primary)
    assert client.ask("MSET", *(word for key in KEYS for word in (key, 1))) == b"OK"
    cluster.pause(replica)
    replies = client.send_all(("DEL", *KEYS), *(("SET", key, 1) for key in keys))
    cluster.run(0.05)
    assert cluster.node(primary).sharding.replication.replicator.feeds[replica].waiting <= 20
    cluster.wait(lambda: len(replies) > len(keys))
    cluster.resume(replica)
    settle(cluster)
    assert (replies, cluster.counts()) == ([len(KEYS), *[b"OK"] * len(keys)], [len(keys)] * 3)
