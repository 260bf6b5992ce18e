"""An administrator reaches a node or proxy whose connections a client has leaked."""

import socket
from typing import TYPE_CHECKING

import pytest
import redis
from click.testing import CliRunner

from hypercache.cli.doctor import doctor
from tests.conftest import wait_until

if TYPE_CHECKING:
    from contextlib import ExitStack

    from tests.harness.processes import ProcessCluster

pytestmark = [pytest.mark.process, pytest.mark.trial]


@pytest.mark.parametrize("role", ["node", "proxy"])
@pytest.mark.parametrize("password", ["", "secret"])
def test_administrator_finds_and_ends_a_leak(cluster: ProcessCluster, stack: ExitStack, role: str, password: str) -> None:
    shared = [f"resp.password={password}"] if password else []
    other = cluster.add(*shared)
    full = cluster.add(*shared, "resp.max_clients=10", role=role)
    wait_until(full.is_ready)
    for _ in range(100):
        stack.enter_context(socket.create_connection(("127.0.0.1", full.resp_port)))
    for key in "abcdef":
        with pytest.raises(redis.ConnectionError, match="max number of clients"):
            full.client(password=password or None).get(key)
    finding = "refuses new clients, because it has 10 of 10 client connections (maxclients): 10 from 127.0.0.1"
    assert finding in str(other.page("/cluster")["health"])
    assert full.page("/stats")["clients"]["used_ratio"] == 1
    assert full.log.read_text().count("127.0.0.1 has 10 (0 idle, mostly user=default") == 1
    login = f":{password}@" if password else ""
    result = CliRunner().invoke(doctor, ["--url", f"redis://{login}127.0.0.1:{full.resp_port}"])
    assert finding in result.output
    assert result.exit_code == 4
    with full.client(password=password or None) as administrator:
        assert administrator.client_kill_filter(_type="normal") >= 10
        assert administrator.set("k", "v")
    assert "maxclients" not in str(other.page("/cluster")["health"])
