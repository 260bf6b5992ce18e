"""Nodes with identical settings form one cluster, and never two."""

import random
import shutil
from typing import TYPE_CHECKING

import pytest

from hypercache.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from tests.cluster.network import Network
    from tests.cluster.nodes import Node


def addresses(numbers: Iterable[int]) -> list[str]:
    return [f"10.0.0.{number}:7379" for number in numbers]


def publish(net: Network, *numbers: int) -> None:
    net.resolve = lambda node, seed: addresses(numbers)


def start(net: Network, number: int, node_id: int = 0, host: str = "") -> Node:
    overrides = ["cluster.bootstrap_expect=3"]
    return net.node(number, join=("cache:7379",), overrides=overrides, node_id=node_id or number, host=host)


def wipe(net: Network, node: Node) -> None:
    node.kill()
    shutil.rmtree(net.directory / f"node{node.number}")


def clusters(nodes: Iterable[Node]) -> set[int]:
    return {node.identity.cluster_id for node in nodes} - {0}


def form(net: Network, nodes: list[Node]) -> None:
    ids = {node.identity.node_id for node in nodes}
    net.until(lambda: all(ids <= node.cluster_state.members.keys() and len(node.cluster_state.voters) >= 3 for node in nodes), 30)
    assert len(clusters(nodes)) == 1


@pytest.mark.medium
def test_cluster_forms_when_the_last_dns_record_appears(net: Network) -> None:
    nodes = [start(net, number) for number in (3, 1, 2)]
    for count in range(3):
        publish(net, *range(1, count + 1))
        net.run(1)
        assert not clusters(nodes)
    publish(net, 1, 2, 3)
    form(net, nodes)


@pytest.mark.deterministic
def test_partitioned_halves_of_more_nodes_than_expected_wait(net: Network) -> None:
    publish(net, *range(1, 7))
    nodes = [start(net, number) for number in range(1, 7)]
    for one in nodes[:3]:
        for other in nodes[3:]:
            net.cut(one, other)
    net.run(2)
    assert not clusters(nodes)
    net.heal()
    form(net, nodes)


@pytest.mark.deterministic
def test_wiped_founder_does_not_form_a_second_cluster_with_new_nodes(net: Network) -> None:
    publish(net, 1, 2, 3)
    old = [start(net, number) for number in (1, 2, 3)]
    form(net, old)
    wipe(net, old[0])
    publish(net, *range(1, 6))
    new = [start(net, 1, node_id=11), start(net, 4), start(net, 5)]
    for one in old[1:]:
        for other in new:
            net.cut(one, other)
    net.run(2)
    assert not clusters(new)
    net.heal()
    form(net, old[1:] + new)


@pytest.mark.medium
def test_restarted_nodes_wait_for_a_founder_that_has_left_dns(net: Network) -> None:
    publish(net, 1, 2, 3)
    nodes = [start(net, number) for number in (1, 2, 3)]
    net.until(lambda: clusters(nodes))
    for node in nodes:
        node.kill()
    publish(net, 2, 3, 4)
    others = [start(net, number) for number in (2, 3, 4)]
    net.run(2)
    assert not clusters(others)
    publish(net, 1, 2, 3, 4)
    form(net, [start(net, 1), *others])


@pytest.mark.medium
def test_founder_that_is_wiped_before_others_join_is_replaced(net: Network) -> None:
    publish(net, 1, 2, 3)
    nodes = [start(net, number) for number in (1, 2, 3)]
    net.until(lambda: clusters(nodes))
    wipe(net, nodes[0])
    form(net, [start(net, 1, node_id=11), *nodes[1:]])


@pytest.mark.deterministic
def test_members_find_each_other_after_all_addresses_change(net: Network) -> None:
    publish(net, 1, 2, 3)
    nodes = [start(net, number) for number in (1, 2, 3)]
    form(net, nodes)
    for node in nodes:
        node.kill()
    publish(net, 11, 12, 13)
    moved = [start(net, number, host=f"10.0.0.{number + 10}") for number in (1, 2, 3)]
    net.until(lambda: all(len(node.linked()) == 2 for node in moved))
    assert clusters(moved) == clusters(nodes)


@pytest.mark.deterministic
def test_addresses_of_an_unused_ip_family_are_not_awaited(net: Network) -> None:
    net.resolve = lambda node, seed: [*addresses((1, 2, 3)), "[fd00::1]:7379"]
    form(net, [start(net, number) for number in (1, 2, 3)])


@pytest.mark.deterministic
@pytest.mark.parametrize("seed", range(4))
def test_inconsistent_dns_answers_never_give_two_clusters(net: Network, seed: int) -> None:
    rng = random.Random(seed)
    views = {number: {number, *rng.sample(range(1, 6), 2)} for number in range(1, 6)}
    net.resolve = lambda node, _: addresses(views[node.number])
    nodes = [start(net, number) for number in views]
    while any(len(view) < 5 for view in views.values()):
        views[rng.randint(1, 5)] |= set(rng.sample(range(1, 6), 2))
        net.run(rng.uniform(0, 0.3))
    form(net, nodes)


def test_expecting_nodes_without_addresses_is_refused(net: Network) -> None:
    with pytest.raises(ConfigurationError, match=r"needs cluster\.join"):
        net.node(1, overrides=["cluster.bootstrap_expect=3"])
