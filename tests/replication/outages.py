"""Outages of a simulated node, and the wait for their end."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.harness.simulated import SimulatedCluster


def separate(cluster: SimulatedCluster, number: int) -> None:
    """Block all links of a node. It acknowledges `async` writes until its lease ends, and a failover discards them."""
    cluster.renew_leases()
    cluster.partition([number], [each for each in cluster.world.hosts if each != number])


def cut_off(cluster: SimulatedCluster, number: int) -> None:
    separate(cluster, number)
    cluster.wait(lambda: cluster.node(number).sharding.ring.suspects)


def fail_over(cluster: SimulatedCluster, number: int, *stale: Sequence[object]) -> None:
    """Cut a node off until it is replaced. It runs the commands ``stale`` before it notices."""
    separate(cluster, number)
    for command in stale:
        assert not isinstance(cluster.ask(number, *command), Exception)
    cluster.wait(lambda: not cluster.state.members[number].is_alive)
    cluster.run(0.5)


def is_in_sync(cluster: SimulatedCluster, number: int) -> bool:
    member = cluster.state.members[number]
    return member.may_be_primary and member.boot == cluster.world.hosts[number].starts


def await_in_sync(cluster: SimulatedCluster, *numbers: int) -> None:
    cluster.wait(lambda: all(is_in_sync(cluster, each) for each in numbers), seconds=40, step=0.05)
    cluster.run(1.0)


def settle(cluster: SimulatedCluster) -> None:
    cluster.heal()
    await_in_sync(cluster, *cluster.running())
    cluster.run(2.0)
