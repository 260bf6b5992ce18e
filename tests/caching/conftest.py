"""A node for the tests of one module, and an application in both styles."""

from contextlib import closing
from typing import TYPE_CHECKING

import pytest
import redis

from hypercache.caching import servers
from tests.caching.support import SECRET, Application
from tests.conftest import PATIENCE_SECONDS, NodeProcess

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    options = ("--resp", "0", "--listen", "0", "--admin", "off", "--set", "resp_cluster.listen=0")
    process = NodeProcess(tmp_path_factory.mktemp("node"), *options)
    try:
        yield process.wait_ready()
    finally:
        process.kill()


@pytest.fixture(autouse=True)
def secret(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HYPERCACHE_SECRET", SECRET)


@pytest.fixture
def client(node: NodeProcess) -> Iterator[redis.Redis]:
    # A test must not inherit an open circuit breaker or a tracking connection.
    servers._by_identity.cache_clear()
    with redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS) as connected:
        connected.flushall()
        for each in connected.client_list():
            if "t" in each["flags"]:
                connected.client_kill_filter(_id=each["id"])
        connected.config_resetstat()
        yield connected


@pytest.fixture(params=["threads", "asyncio"])
def app(request: pytest.FixtureRequest, node: NodeProcess, client: redis.Redis) -> Iterator[Application]:
    with closing(Application(node.resp_port, node.cluster_clients_port, is_async=request.param == "asyncio")) as application:
        yield application
