"""Long work gets its reply although the link that it was forwarded on is replaced, as when a direct link follows a tunnel."""

import pytest

from hypercache.limits import BUSY_RECENT_SECONDS
from hypercache.net.peers._limits import LINK_LINGER_SECONDS
from tests.cluster.incidents.episodes import long_script
from tests.harness.simulated import SimulatedCluster

pytestmark = [pytest.mark.medium, pytest.mark.few_slots]
WORK_SECONDS = LINK_LINGER_SECONDS + BUSY_RECENT_SECONDS + 1


def started(entry):
    """Return a cluster, the primary, and the node or proxy that forwards to it."""
    cluster = SimulatedCluster(3, "cluster.sharding=off", "resp.debug_command=yes")
    assert cluster.ask(1, "SET", "key", "old") == b"OK"
    primary = cluster.primary()
    other = cluster.add_proxy() if entry == "proxy" else next(each for each in cluster.running() if each != primary)
    cluster.run(0.5)
    return cluster, primary, other


def replace_link(cluster, *numbers):
    """Replace the link between two processes, and return both ends of the old one."""
    ports = [cluster.world.machines[number].node.cluster_port for number in numbers]
    ends = [port.link_to(number) for port, number in zip(ports, reversed(numbers), strict=True)]
    for port, end in zip(ports, ends, strict=True):
        port.membership._connector.renew(end)
    cluster.wait(lambda: not any(end in port.links() for port, end in zip(ports, ends, strict=True)), step=0.001)
    return ends


@pytest.mark.parametrize("entry", ["node", "proxy"])
def test_long_script_gets_its_reply_over_the_replaced_link(entry):
    cluster, primary, other = started(entry)
    replies = cluster.send(other, *long_script([b"key"], b"new", WORK_SECONDS))
    cluster.run(0.5)
    ends = replace_link(cluster, primary, other)
    cluster.run(LINK_LINGER_SECONDS + 1)
    assert replies == []
    assert cluster.wait_reply(replies) == 1
    cluster.run(0.1)
    assert not any(end.connected_now for end in ends)


@pytest.mark.parametrize("entry", ["node", "proxy"])
def test_reply_on_a_replaced_link_outlasts_a_slow_command(entry):
    cluster, primary, other = started(entry)
    replies = cluster.send(other, *long_script([b"key"], b"new", 1))
    cluster.run(0.5)
    replace_link(cluster, primary, other)
    cluster.world.machines[primary].block(WORK_SECONDS)
    assert cluster.wait_reply(replies) == 1


def test_replaced_link_ends_when_its_member_falls_silent():
    cluster, primary, other = started("node")
    cluster.send(other, *long_script([b"key"], b"new", WORK_SECONDS))
    cluster.run(0.5)
    _, end = replace_link(cluster, primary, other)
    cluster.pause(primary)
    (third,) = set(cluster.running()) - {primary, other}
    for _ in range(round(LINK_LINGER_SECONDS) + 1):
        cluster.node(other).report_busy(third)
        cluster.run(1)
    assert not end.connected_now
