"""A node that has failed before the cluster began to keep histories, and returns with the files of that time."""

import pytest
from msgspec.structs import replace

from hypercache.releases import COPY_HISTORIES_LEVEL
from tests.harness.simulated import SimulatedCluster
from tests.replication.outages import separate


@pytest.mark.medium
@pytest.mark.parametrize(("level", "expected"), [(COPY_HISTORIES_LEVEL - 1, b"100"), (COPY_HISTORIES_LEVEL, b"130")])
def test_a_copy_without_a_history_is_replaced_only_if_its_node_has_missed_the_raise(level: int, expected: bytes) -> None:
    cluster = SimulatedCluster(3, level="async")
    a, b, c = (b"{%s}%d" % (cluster.key_of(3), each) for each in range(3))
    assert cluster.ask(3, "MSET", a, 100, b, 100, c, 100) == b"OK"
    cluster.run(0.2)
    separate(cluster, 3)
    assert cluster.ask(3, "MSET", a, 70, b, 130) == b"OK"
    cluster.kill(3, durable=True)
    host = cluster.world.hosts[3]
    host.identity.feature_level = level
    host.disk.images = {name: replace(image, copies=b"") for name, image in host.disk.images.items()}
    cluster.wait(lambda: not cluster.state.members[3].is_alive)
    assert cluster.ask(1, "MSET", a, 95, c, 105) == b"OK"
    cluster.heal()
    cluster.start(3)
    cluster.wait(cluster.world.is_healthy, 60.0)
    assert cluster.ask(3, "MGET", a, b, c) == [b"95", expected, b"105"]
