"""Two simulated clusters, and the link between them."""

import pytest
from twisted.internet import error
from twisted.internet.protocol import Factory
from twisted.internet.testing import AccumulatingProtocol

from hypercache.testing.cluster.environment import _Port
from hypercache.testing.cluster.standby.link import load_balancer
from tests.harness.regions import regions


def accumulating():
    factory = Factory.forProtocol(AccumulatingProtocol)
    factory.protocolConnectionMade = None
    return factory


def dial(region, address):
    results = []
    endpoint = region.node(region.first).env.endpoint_for(address.partition(":")[0], 7379)
    endpoint.connect(accumulating()).addBoth(results.append)
    region.wait(lambda: results)
    return results[0]


@pytest.fixture
def pair():
    east, west = regions(1, 2, settings=())
    for number in west.running():
        west.node(number).env.ports._open["remote"] = _Port(accumulating(), None)
    return east, west


def test_clusters_have_their_own_ids_and_data(pair) -> None:
    east, west = pair
    assert (list(east.state.members), list(west.state.members)) == ([1], [1001, 1002])
    assert east.state.cluster_id != west.state.cluster_id
    assert west.ask(1001, "SET", "key", "value") == b"OK"
    assert (east.ask(1, "GET", "key"), west.ask(1002, "GET", "key")) == (None, b"value")


def test_link_delays_data_and_holds_it_while_it_is_down(pair) -> None:
    east, west = pair
    near = dial(east, load_balancer(west.world))
    far = near.transport.other.protocol
    near.transport.write(b"a")
    east.run(0.045)
    assert far.data == b""
    east.run(0.01)
    assert far.data == b"a"
    east.link.is_down = True
    near.transport.write(b"b")
    assert dial(east, west.addresses[0]).type is error.TimeoutError
    assert far.data == b"a"
    east.link.heal()
    east.run(0.5)
    assert far.data == b"ab"


def test_death_of_a_node_closes_its_connections_to_the_other_cluster(pair) -> None:
    east, west = pair
    near = dial(east, west.addresses[1])
    west.kill(1002)
    east.run(0.1)
    assert near.closed
    assert dial(east, west.addresses[1]).type is error.ConnectionRefusedError
    assert dial(east, "unknown:7379").type is error.DNSLookupError
