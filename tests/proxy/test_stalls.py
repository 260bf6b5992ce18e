"""A proxy that resumes after a freeze confirms SUBSCRIBE only when it gets the messages of the nodes."""

import pytest

from hypercache.limits import REJOIN_MAX_SECONDS
from tests.harness.simulated import SimulatedCluster


@pytest.mark.medium
@pytest.mark.parametrize("seconds", [3.0, 8.0], ids=["links stay", "links are closed"])
def test_a_message_arrives_that_is_published_after_the_confirmation(seconds: float) -> None:
    cluster = SimulatedCluster(3)
    proxy = cluster.add_proxy()
    subscriber = cluster.client(proxy)
    cluster.pause(proxy)
    cluster.run(seconds)
    replies = subscriber.send("SUBSCRIBE", "news")
    cluster.resume(proxy)
    cluster.wait(lambda: replies, 1.0, step=0.0005)
    for number in (1, 2, 3):
        cluster.send(number, "PUBLISH", "news", number)
    cluster.run(1.0)
    assert sorted(reply[2] for reply in replies[1:]) == [b"1", b"2", b"3"]


@pytest.mark.medium
def test_an_unreachable_node_delays_the_confirmation_for_a_limited_time() -> None:
    cluster = SimulatedCluster(3)
    proxy = cluster.add_proxy()
    cluster.pause(proxy)
    cluster.run(8.0)
    cluster.partition([proxy], [3])
    cluster.resume(proxy)
    replies = cluster.send(proxy, "SUBSCRIBE", "news")
    cluster.run(REJOIN_MAX_SECONDS - 0.5)
    assert replies == []
    cluster.run(1.0)
    assert replies == [[b"subscribe", b"news", 1]]
