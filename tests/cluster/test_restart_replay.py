"""A restarted node replays its log, whose early states show it as the only node with the data."""

import pytest

from tests.harness.simulated import SimulatedCluster


@pytest.mark.medium
@pytest.mark.parametrize("sharding", ["on", "off"])
def test_a_restarted_founder_does_not_serve_from_the_ring_that_it_founded(sharding: str) -> None:
    cluster = SimulatedCluster(1, f"cluster.sharding={sharding}")
    world, founder = cluster.world, cluster.world.hosts[1]
    alone_at = world.log.last
    for _ in range(2):
        world.add(0.0)
    cluster.wait(lambda: len(cluster.state.voters) == len(cluster.state.ring) == 3 and cluster.state.plan is None, step=0.1)
    founder.die()
    cluster.wait(lambda: not cluster.state.members[1].is_alive, step=0.1)
    assert cluster.ask(2, "SET", "counter", 10) == b"OK"

    founder.applied = alone_at
    world.log.lagging.add(1)
    founder.start()
    client = cluster.client(1)
    client.send("INCR", "counter")
    cluster.run(1.0)
    world.log.lagging.clear()
    cluster.wait(lambda: client.replies)
    assert client.replies == [11]


@pytest.mark.medium
@pytest.mark.parametrize("command", ["DBSIZE", "KEYS *"])
def test_a_query_of_all_slots_waits_until_the_nodes_agree_on_a_restart(command):
    cluster = SimulatedCluster(3)
    cluster.fill()
    cluster.run(0.1)
    world, host = cluster.world, cluster.world.hosts[2]
    host.die()
    host.applied = world.log.last
    # Until there is a leader, node 2 serves no slot, and the others take it for a primary.
    world.log.depose()
    host.start()
    cluster.run(0.1)
    reply = cluster.ask(1, *command.split())
    assert (reply if command == "DBSIZE" else len(reply)) == 24


def test_function_flush_also_deletes_the_libraries_that_a_node_has_yet_to_replay():
    cluster = SimulatedCluster(3)
    world, host = cluster.world, cluster.world.hosts[2]
    library = "#!lua name=one\nredis.register_function('one', function() return 1 end)"
    assert cluster.ask(1, "FUNCTION", "LOAD", library) == b"one"
    host.die()
    host.applied = world.founded
    host.start()
    assert cluster.ask(2, "FUNCTION", "FLUSH") == b"OK"
    assert not cluster.state.libraries
