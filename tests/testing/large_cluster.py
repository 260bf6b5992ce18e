"""Script that takes a simulated cluster of a given size through joins, failures and a rolling restart, while a client writes."""

import gc
import sys
import time
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from hypercache.limits import VNODES_COUNT
from hypercache.slots import slot_of
from hypercache.testing.cluster.world import SHARDED, World
from hypercache.testing.sim.seeds import discard_logs
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from hypercache.config import Settings
    from hypercache.testing.cluster.machine import Machine

# All pairs of nodes exchange heartbeats, and at the default interval these would take most of the run.
SETTINGS = (SHARDED, "resp.databases=1", "cluster.heartbeat=2", "raft.out_after=4", "replication.repair_interval=20")
JOINS_COUNT = 3
STEP_SECONDS = 0.02
WRITES_COUNT = 3
ZONES_COUNT = 10


class ZonedWorld(World):
    """Puts the nodes in the zones in turn."""

    def settings_of(self, host: Machine[Any]) -> Settings:
        settings = super().settings_of(host)
        return replace(settings, node=replace(settings.node, zone=f"zone-{host.number % ZONES_COUNT}"))


class Writer:
    """Sets new keys and deletes some earlier ones through a proxy, and records what was acknowledged."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.acknowledged: dict[bytes, bytes | None] = {}  # the value of each key; None if it is deleted
        self.expects_failures = False  # if set, a write counts only after WAIT. Otherwise each must succeed
        self.is_running = True
        self._cluster = cluster
        self._proxy = cluster.add_proxy()
        self._client = cluster.client(self._proxy)
        self._pending: dict[bytes, bytes | None] = {}
        self._count = 0
        self._send()

    @property
    def is_idle(self) -> bool:
        return not self._pending

    def _send(self) -> None:
        if self._client.is_closed:
            # The proxy closes it when a node dies with a write in flight.
            self._client = self._cluster.client(self._proxy)
        self._count += 1
        self._pending = {b"key:%d:%d" % (self._count, each): b"%d" % self._count for each in range(WRITES_COUNT)}
        if not self._count % 2 and self.acknowledged.pop(old := b"key:%d:0" % (self._count // 2), None):
            self._pending[old] = None
        commands = [("DEL", key) if value is None else ("SET", key, value) for key, value in self._pending.items()]
        self._client.send_all(*commands, *[("WAIT", 2, 200)] * self.expects_failures)
        self._poll(self.expects_failures)

    def _poll(self, waits: bool) -> None:
        replies: list[Any] = self._client.replies
        if len(replies) < len(self._pending) + waits:
            self._cluster.world.clock.schedule(STEP_SECONDS, self._poll, waits)
            return
        for (key, value), reply in zip(self._pending.items(), replies, strict=False):
            has_succeeded = reply == (1 if value is None else b"OK")
            assert has_succeeded or waits, f"{key}: {reply}"
            if has_succeeded and (not waits or replies[-1] == 2):
                self.acknowledged[key] = value
        replies.clear()
        self._pending = {}
        if self.is_running:
            self._send()


class Trial(SimulatedCluster):
    """The phases of the run."""

    def __init__(self, size: int) -> None:
        founders = size - JOINS_COUNT
        self.world = ZonedWorld(1, [VNODES_COUNT] * founders, [0.0] * founders, SETTINGS)
        self.world.start()
        self.size = size
        self.wait(lambda: len({each.zone for each in self.state.ring}) == ZONES_COUNT)
        self.writer = Writer(self)

    def wait_whole(self, *numbers: int) -> None:
        """Wait until some nodes are ready and in sync, and all nodes are in the ring."""

        def is_back(number: int) -> bool:
            member = self.state.members[number]
            return member.may_be_primary and member.boot == self.world.hosts[number].identity.boot and self.is_ready(number)

        self.wait(lambda: len(self.state.ring) == self.size and all(map(is_back, numbers)), 60, STEP_SECONDS)

    def joins(self) -> None:
        """One node joins, and then the others together."""
        self.wait_ready(self.world.add(0.0).number)
        self.wait_whole(*(self.world.add(0.0).number for _ in range(JOINS_COUNT - 1)))

    def failures(self) -> None:
        """The leader and another node crash and lose their slots. One returns with its data, and the other without."""
        self.writer.expects_failures = True
        self.run(0.5)
        failed = self.world.log.leader, self.size // 2
        self.kill(failed[0], durable=True)
        self.kill(failed[1])
        self.wait(lambda: not any(map(self.state.in_ring, failed)), 60, STEP_SECONDS)
        self.start(*failed)
        self.wait_whole(*failed)
        self.writer.expects_failures = False

    def rolling_restart(self) -> None:
        """One zone at a time stops gracefully, and half of its nodes return without their data. The ring must not change."""
        ring = self.state.ring
        for zone in range(ZONES_COUNT):
            numbers = [number for number in self.world.hosts if number % ZONES_COUNT == zone]
            for index, number in enumerate(numbers):
                self.world.hosts[number].stop(durable=bool((zone + index) % 2))
            self.wait(lambda: not any(host.alive and host.is_stopping for host in self.world.hosts.values()))
            self.start(*numbers)
            self.wait_whole(*numbers)
            assert (self.state.ring, self.state.plan) == (ring, None)

    def check(self) -> None:
        """Each replica has each acknowledged write, and clients read them."""
        self.writer.is_running = False
        self.wait(lambda: self.writer.is_idle)
        self.run(1.0)
        stores = {number: self.node(number).keyspace.stores["default"] for number in self.world.hosts}
        lists, expected = self.world.table().lists, self.writer.acknowledged
        assert None in expected.values()
        for key, value in expected.items():
            found = {number: stores[number].get(key) for number in lists[slot_of(key)]}
            assert set(found.values()) == {value}, f"{key} should be {value}: {found}"
        assert self.ask(1, "MGET", *expected) == list(expected.values())
        assert not self.state.data_losses


def main(size: int) -> None:
    discard_logs()
    # Automatic collections would scan the objects of all nodes again and again.
    gc.disable()
    trial = Trial(size)
    for phase in (trial.joins, trial.failures, trial.rolling_restart, trial.check):
        began, before = trial.world.clock.seconds(), time.process_time()
        phase()
        gc.collect()
        seconds = trial.world.clock.seconds() - began
        print(f"{phase.__name__}: {seconds:.1f} s simulated, {time.process_time() - before:.0f} s of CPU time", flush=True)
    print(f"{len(trial.writer.acknowledged)} keys checked")


if __name__ == "__main__":
    main(int(sys.argv[1]))
