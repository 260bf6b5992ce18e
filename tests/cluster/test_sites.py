"""A copy of a data directory with other seeds stays away from the original cluster; a member with other seeds does not."""

import random
import shutil
import struct
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.cluster.nodes.history import History, site_in
from hypercache.errors import ConfigurationError
from hypercache.wire import NodeType
from tests.cluster.test_consensus import cluster, settle

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node, Peer

NOWHERE = "10.0.1.1:7379"


def at(*numbers: int) -> list[str]:
    return [f"10.0.0.{number}:7379" for number in numbers]


def restore(net: Network, node: Peer, number: int, *, without: str = "lock", **options: Any) -> Node:
    ignored = shutil.ignore_patterns("lock", without)
    shutil.copytree(net.directory / f"node{node.number}", net.directory / f"node{number}", ignore=ignored)
    return net.node(number, **options)


def addresses_linked(nodes: list[Node]) -> set[str]:
    return {link.greeting.cluster_address for node in nodes for link in node.membership.links()}


def test_earlier_releases_read_a_site_number_as_clustered() -> None:
    nonce = History(clustered=True, founding=7).nonce(random.Random(1), 3)
    assert struct.unpack_from(">6s?Q", nonce)[1:] == (True, 7)
    assert (site_in(nonce), site_in(bytes(len(nonce)))) == (3, 0)


@pytest.mark.medium
@pytest.mark.parametrize(
    "options",
    [
        {"join": [NOWHERE]},
        {"join": []},
        {"join": at(13)},
        {"join": [NOWHERE], "host": "10.0.0.3"},
        {"join": [NOWHERE], "without": "site.json"},
    ],
    ids=["other seed", "no seed", "own seed", "the address of the original", "earlier release"],
)
def test_a_copy_does_not_take_the_place_of_a_stopped_member(net: Network, options: dict[str, Any]) -> None:
    one, two, three = cluster(net, 3)
    three.kill()
    copy = restore(net, three, 13, **options)
    # In its own network, a copy may have the address of the original.
    listener = net.listeners.pop(copy.address)
    net.run(8)
    assert copy.linked() == set()
    assert addresses_linked([one, two]) == set(at(1, 2))
    net.listeners[copy.address] = listener
    copy.kill()
    settle(net, [one, two, net.node(3, join=[one])])


@pytest.mark.medium
def test_a_restored_majority_and_its_new_members_never_dial_the_original(net: Network) -> None:
    nodes = cluster(net, 3)
    for node in nodes:
        node.kill()
    copies = [restore(net, node, node.number + 10, join=at(11)) for node in nodes[:2]]
    survivor = net.node(3, join=at(1))
    net.until(lambda: any(each.leads for each in copies), 30)
    copies.append(net.node(14, join=at(11)))
    net.until(lambda: all(each.identity.node_id in copies[1].cluster_state.voters for each in copies), 120)
    assert addresses_linked(copies) == set(at(11, 12, 14))
    net.run(3)
    for each in copies:
        each.kill()
    # Without its seed, a node still finds the members of its own site.
    copies = [net.node(number, join=at(11)) for number in (12, 14)]
    net.run(8)
    assert addresses_linked(copies) == set(at(12, 14))
    assert survivor.linked() == set()


@pytest.mark.medium
def test_restored_identical_nodes_form_their_own_cluster_beside_the_original(net: Network) -> None:
    net.resolve = lambda node, seed: at(11, 12, 13) if seed.startswith("staging") else at(1, 2, 3)
    overrides = ["cluster.bootstrap_expect=3"]
    nodes = [net.node(number, join=["production:7379"], overrides=overrides) for number in (1, 2, 3)]
    settle(net, nodes)
    copies = [restore(net, node, node.number + 10, join=["staging:7379"], overrides=overrides) for node in nodes]
    nodes[2].kill()
    settle(net, copies)
    net.run(3)
    assert (addresses_linked(copies), addresses_linked(nodes[:2])) == (set(at(11, 12, 13)), set(at(1, 2)))


@pytest.mark.medium
def test_a_storage_node_with_other_seeds_returns_only_at_its_former_address(net: Network) -> None:
    (node,) = cluster(net, 1)
    storage = net.replica(2, follows=NodeType.STORAGE, join=[node])
    net.until(lambda: storage.identity.node_id in node.cluster_state.members and storage.linked())
    storage.kill()
    copy = net.replica(2, follows=NodeType.STORAGE, join=[NOWHERE], host="10.0.0.12")
    # The members reach the copy, but it knows that it has moved.
    net.listeners[storage.address] = net.listeners[copy.address]
    net.run(8)
    assert node.linked() == set()
    copy.kill()
    storage = net.replica(2, follows=NodeType.STORAGE, join=[NOWHERE])
    net.until(lambda: bool(storage.linked()), 30)


@pytest.mark.medium
@pytest.mark.parametrize(
    "options",
    [
        {"join": at(2), "host": "10.0.0.13"},
        {"join": [NOWHERE, *at(1)], "host": "10.0.0.13"},
        {"join": ["alias:7379"], "host": "10.0.0.13"},
        {"join": []},
        {"join": at(3)},
        {"join": [NOWHERE]},
    ],
    ids=["another member", "one more seed", "another name", "no seed", "own seed", "dead seed"],
)
def test_a_member_with_other_seeds_returns(net: Network, options: dict[str, Any]) -> None:
    one, two, three = cluster(net, 3)
    three.kill()
    net.listeners["alias:7379"] = net.listeners[two.address]
    three = net.node(3, **options)
    settle(net, [one, two, three])
    assert three.port.site.number == 0


@pytest.mark.medium
@pytest.mark.parametrize("seeds", [[], [NOWHERE]], ids=["no seed", "dead seed"])
def test_members_that_stay_in_place_need_no_seed(net: Network, seeds: list[str]) -> None:
    for node in cluster(net, 3):
        node.kill()
    nodes = [net.node(number, join=seeds) for number in (1, 2, 3)]
    settle(net, nodes)
    assert {each.port.site.number for each in nodes} == {0}


@pytest.mark.medium
def test_pods_of_an_earlier_release_may_all_get_new_addresses(net: Network) -> None:
    for node in cluster(net, 3):
        node.kill()
        (net.directory / f"node{node.number}" / "site.json").unlink()
    nodes = [net.node(number, join=["cache:7379"], host=f"10.0.0.1{number}") for number in (1, 2, 3)]
    net.listeners["cache:7379"] = net.listeners[nodes[0].address]
    settle(net, nodes)
    assert {each.port.site.number for each in nodes} == {0}


@pytest.mark.medium
def test_a_copy_refuses_the_original_at_the_former_address_of_another_copy(net: Network) -> None:
    nodes = cluster(net, 3)
    copies = [restore(net, node, node.number + 10, join=at(11)) for node in nodes[:2]]
    net.until(lambda: any(each.leads for each in copies), 30)
    copies[1].kill()
    net.listeners[copies[1].address] = net.listeners[nodes[1].address]
    net.run(8)
    assert (copies[0].port.site.number, copies[0].linked()) == (1, set())


@pytest.mark.medium
def test_members_that_stay_in_place_may_all_change_their_seeds_at_once(net: Network) -> None:
    nodes = cluster(net, 3)
    for node in nodes:
        node.kill()
    nodes = [net.node(number, join=["a:7379", "b:7379"]) for number in (1, 2)]
    net.listeners["a:7379"], net.listeners["b:7379"] = (net.listeners[each.address] for each in nodes)
    net.until(lambda: any(each.leads for each in nodes), 30)
    settle(net, [*nodes, net.node(3, join=at(1))])


@pytest.mark.medium
@pytest.mark.parametrize("seeds", [at(11), at(11, 12, 13)], ids=["one seed", "all seeds"])
def test_a_cluster_moves_as_a_whole_and_its_proxy_follows(net: Network, seeds: list[str]) -> None:
    nodes = cluster(net, 3)
    net.listeners["cache:7379"] = net.listeners[nodes[0].address]
    proxy = net.replica(4, follows=NodeType.PROXY, join=["cache:7379"])
    net.until(lambda: len(proxy.linked()) == 3, 30)
    for each in (*nodes, proxy):
        each.kill()
    nodes = [net.node(number, join=seeds, host=f"10.0.0.1{number}") for number in (1, 2, 3)]
    net.listeners["cache:7379"] = net.listeners[nodes[0].address]
    proxy = net.replica(4, follows=NodeType.PROXY, join=["cache:7379"])
    net.until(lambda: all(len(each.linked()) == 3 for each in (*nodes, proxy)), 30)


@pytest.mark.medium
def test_a_damaged_site_file_stops_the_start(net: Network) -> None:
    one, two = cluster(net, 2)
    two.kill()
    (net.directory / "node2" / "site.json").write_text("{")
    with pytest.raises(ConfigurationError, match=r"site\.json cannot be read"):
        net.node(2, join=[one])
