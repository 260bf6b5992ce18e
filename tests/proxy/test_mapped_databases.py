"""A proxy learns the mapping of database numbers only when it has joined the cluster."""

import pytest

from tests.harness.simulated import SimulatedCluster


@pytest.mark.medium
@pytest.mark.parametrize("gives_up", [False, True])
@pytest.mark.parametrize(("number", "former"), [(0, "default"), (1, "db1")])
def test_a_write_that_waits_for_a_starting_proxy_never_reaches_the_former_database(
    number: int, former: str, gives_up: bool
) -> None:
    cluster = SimulatedCluster(3)
    proxy = cluster.add_proxy()
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs") == b"OK"
    assert cluster.ask(1, "HYPERCACHE.STORE", "MAP", number, "jobs") == b"OK"
    cluster.kill(proxy)
    cluster.partition([proxy], [1, 2, 3])
    cluster.start(proxy)
    cluster.run(0.5)
    client = cluster.client(proxy)
    assert not client.send_all(("SELECT", number), ("SET", "key", 1))
    cluster.run(0.5)
    if gives_up:
        client.close()
    cluster.heal()
    cluster.wait_ready(proxy)
    cluster.run(2.0)
    assert cluster.client(1, former).ask("DBSIZE") == 0
