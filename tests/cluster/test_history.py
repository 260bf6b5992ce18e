"""A configured cluster id is no proof of a shared history (consistency.md, rule 13)."""

import random
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.cluster._limits import FOUNDING_WAIT_SECONDS
from hypercache.cluster.nodes.history import History
from hypercache.cluster_state.commands import CreateStore
from hypercache.wire.messages import NONCE_BYTES
from tests.cluster.test_consensus import leader_of, settle

if TYPE_CHECKING:
    from tests.cluster.network import Network
    from tests.cluster.nodes import Node


def start(net: Network, number: int, *join: Node, **options: Any) -> Node:
    return net.node(number, node_id=number, cluster_id=77, join=join, **options)


def founded(net: Network, first: int, *others: int, **options: Any) -> list[Node]:
    founder = start(net, first, **options)
    net.until(lambda: founder.cluster_state.members)
    nodes = [founder, *(start(net, number, founder) for number in others)]
    settle(net, nodes)
    return nodes


@pytest.fixture
def survivors(net: Network) -> list[Node]:
    """Return the second and third node of a cluster whose first node is dead."""
    first, *others = founded(net, 1, 2, 3)
    assert first.propose(CreateStore("kept", "async")).ok
    first.kill()
    leader_of(net, others)
    return others


def test_a_node_with_a_configured_cluster_id_founds_it_if_no_member_connects(net: Network) -> None:
    node = start(net, 1)
    net.run(FOUNDING_WAIT_SECONDS - 0.1)
    assert not node.identity.cluster_id
    net.until(lambda: node.cluster_state.cluster_id == 77, 0.5)
    assert node.control.founding_decided.called


@pytest.mark.medium
def test_a_replaced_first_node_joins_the_members_that_dial_it(net: Network, survivors: list[Node]) -> None:
    history = survivors[0].cluster_state.history
    replaced = start(net, 1, directory="empty")
    settle(net, [replaced, *survivors])
    net.until(lambda: replaced.cluster_state == survivors[0].cluster_state)
    assert (replaced.cluster_state.history, list(replaced.cluster_state.stores)) == (history, ["kept"])


@pytest.mark.medium
@pytest.mark.parametrize("admits_another", [False, True])
def test_a_cluster_founded_again_is_never_linked_with_the_first_one(
    net: Network, survivors: list[Node], admits_another: bool, log_lines: list[str]
) -> None:
    address = net.nodes[0]
    for node in survivors:
        net.cut(address, node)
    second = founded(net, 1, *([4] if admits_another else []), directory="empty")
    net.heal()
    for _ in range(120):
        net.run(0.1)
        assert all(node.linked() <= {2, 3} for node in survivors)
        assert all(node.linked() <= {1, 4} for node in second)
    assert set(survivors[0].cluster_state.members) == {1, 2, 3}
    assert any("founded separately with the id 77" in line for line in log_lines)
    assert not any(node.identity.forked for node in survivors)
    # A founder without other members must be the duplicate.
    assert second[0].identity.write_refusal.startswith("CLUSTERDOWN") is not admits_another


@pytest.mark.medium
def test_a_founder_refuses_members_of_a_release_that_sends_no_history(
    net: Network, survivors: list[Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(History, "nonce", lambda _, rng, site: rng.randbytes(NONCE_BYTES))
    for node in survivors:
        net.cut(net.nodes[0], node)
    (second,) = founded(net, 1, directory="empty")
    net.heal()
    net.until(lambda: second.identity.forked)
    assert not second.linked()


def test_a_node_that_was_started_without_join_by_mistake_cannot_join_with_that_log(net: Network) -> None:
    (first,), (mistaken,) = founded(net, 1), founded(net, 2)
    mistaken.kill()
    mistaken = start(net, 2, first)
    net.run(3)
    assert list(first.cluster_state.members) == [1]
    assert not (first.linked() or mistaken.linked() or first.identity.forked)


def test_nonce_carries_the_history_and_stays_unique() -> None:
    rng, history = random.Random(1), History(clustered=False, founding=(1 << 64) - 1)
    nonces = {history.nonce(rng) for _ in range(10)}
    assert len(nonces) == 10
    assert {(len(nonce), History.from_nonce(nonce)) for nonce in nonces} == {(NONCE_BYTES, history)}
