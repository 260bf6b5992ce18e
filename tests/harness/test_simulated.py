"""The proxies, slow links, clock steps and raft stores of `SimulatedCluster`."""

import pytest

from tests.harness.simulated import SimulatedCluster


def seconds_of(cluster: SimulatedCluster, number: int, *command: object) -> float:
    began = cluster.world.clock.seconds()
    cluster.ask(number, *command)
    return cluster.world.clock.seconds() - began


def test_a_proxy_forwards_to_all_nodes_and_returns_after_a_stop_and_after_a_kill() -> None:
    cluster = SimulatedCluster(3)
    proxy = cluster.add_proxy()
    cluster.fill()
    for end in (cluster.stop, cluster.kill):
        assert cluster.is_filled(proxy)
        end(proxy)
        assert not cluster.is_ready(proxy)
        cluster.start(proxy)
        cluster.wait_ready(proxy)
    assert cluster.is_filled(proxy)


def test_a_proxy_can_be_paused_and_cut_off() -> None:
    cluster = SimulatedCluster(3)
    proxy = cluster.add_proxy()
    cluster.pause(proxy)
    replies = cluster.send(proxy, "SET", "k", "v")
    cluster.run(0.5)
    assert replies == []
    cluster.resume(proxy)
    assert cluster.wait_reply(replies) == b"OK"
    cluster.partition([proxy], [1, 2, 3])
    cluster.wait(lambda: not cluster.is_ready(proxy))
    cluster.heal()
    cluster.wait_ready(proxy)
    assert cluster.ask(proxy, "GET", "k") == b"v"


@pytest.mark.medium
def test_a_proxy_has_its_own_settings_and_stops_when_it_is_removed() -> None:
    cluster = SimulatedCluster(3)
    proxy = cluster.add_proxy("cluster.forward_timeout=1")
    assert cluster.proxy(proxy).env.settings.cluster.forward_timeout == 1 != cluster.node(1).env.settings.cluster.forward_timeout
    assert cluster.ask(1, "HYPERCACHE.NODE", "REMOVE", proxy) == b"OK"
    cluster.wait(lambda: not cluster.world.proxies[proxy].alive)


def test_a_slow_link_delays_only_the_commands_that_cross_it() -> None:
    cluster = SimulatedCluster(3)
    cluster.renew_leases()
    cluster.slow_down(0.3, [1], [2])
    assert seconds_of(cluster, 1, "GET", cluster.key_of(2)) == pytest.approx(0.3, abs=0.02)
    assert seconds_of(cluster, 1, "GET", cluster.key_of(3)) < 0.02
    cluster.slow_down(0.0)
    cluster.run(0.3)
    assert seconds_of(cluster, 1, "GET", cluster.key_of(2)) < 0.02


def test_slow_links_delay_the_log() -> None:
    cluster = SimulatedCluster(3)
    cluster.slow_down(0.2)
    assert seconds_of(cluster, 2, "HYPERCACHE.NODE", "WEIGHT", 3, 128) > 0.4


@pytest.mark.parametrize("within", [0.0, 0.5])
def test_a_clock_step_moves_the_time_of_all_nodes_and_proxies(within: float) -> None:
    cluster = SimulatedCluster(3)
    numbers = 1, 2, 3, cluster.add_proxy()
    before = int(cluster.ask(1, "TIME")[0])
    cluster.step_clocks(-150.0, within)
    cluster.run(within)
    assert [int(cluster.ask(number, "TIME")[0]) - before for number in numbers] == [pytest.approx(-150, abs=1)] * 4


@pytest.mark.medium
def test_a_raft_store_is_the_same_on_all_nodes_also_after_a_restart() -> None:
    cluster = SimulatedCluster(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft") == b"OK"
    assert [cluster.client(number, "jobs").ask("INCR", "k") for number in (1, 2, 3, cluster.add_proxy())] == [1, 2, 3, 4]
    cluster.kill(3)
    assert cluster.client(2, "jobs").ask("INCR", "k") == 5
    cluster.start(3)
    cluster.wait_ready(3)
    assert [cluster.client(number, "jobs").ask("GET", "k") for number in (1, 2, 3)] == [b"5"] * 3
