"""examples/fastapi-shop, in two uvicorn processes that have the light distribution and not the server's."""

import json
import os
import signal
import socket
import sqlite3
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from typing import TYPE_CHECKING, Any

import pytest

from tests.conftest import PATIENCE_SECONDS, wait_until
from tests.frameworks.installed import PYTHON, needs_python
from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.ecosystem, needs_python]

KETTLE = {"name": "kettle", "category": "kitchen", "price": 2500}
PAN = {"name": "pan", "category": "kitchen", "price": 4000}
CHEAPEST = "/categories/kitchen/cheapest"


class Shop:
    """One process of the application."""

    def __init__(self, stack: ExitStack, directory: Path, **variables: str) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self._port = listener.getsockname()[1]
            command = [
                PYTHON,
                "-m",
                "uvicorn",
                "shop:app",
                f"--app-dir={ROOT / 'examples/fastapi-shop'}",
                f"--fd={listener.fileno()}",
            ]
            self.process = subprocess.Popen(command, cwd=directory, env={**os.environ, **variables}, pass_fds=[listener.fileno()])
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)

    def request(self, method: str, path: str, body: object = None, status: int = 200) -> Any:
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=PATIENCE_SECONDS)) as connection:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            assert response.status == status
            return json.load(response) if status == 200 else None

    def get(self, path: str) -> Any:
        return self.request("GET", path)


@pytest.fixture
def shops(hypercache_node, caching_package: Path, tmp_path: Path) -> Iterator[list[Shop]]:
    with ExitStack() as stack:
        shops = [
            Shop(stack, tmp_path, PYTHONPATH=str(caching_package), HYPERCACHE_URL=hypercache_node.url, HYPERCACHE_SECRET="test")
            for _ in range(2)
        ]
        shops[0].request("PUT", "/products/1", KETTLE)
        shops[1].request("PUT", "/products/2", PAN)
        yield shops


def test_the_processes_share_results_and_invalidations(shops: list[Shop], tmp_path: Path) -> None:
    one, other = shops
    assert one.get("/products?id=1&id=2&id=3") == {"1": KETTLE, "2": PAN}
    with closing(sqlite3.connect(tmp_path / "shop.sqlite")) as database, database:
        database.execute("UPDATE products SET price = 2600 WHERE id = 1")
    assert other.get("/products/1") == KETTLE
    other.request("GET", "/products/3", status=404)
    assert other.get("/cache")["products"]["computations"] == 0

    assert one.get(CHEAPEST) == ["kettle", "pan"]
    wait_until(lambda: other.get(CHEAPEST) and other.get("/cache")["cheapest"]["local_hits"], what="a local hit")
    assert other.get("/cache")["cheapest"]["computations"] == 0

    one.request("PUT", "/products/2", PAN | {"price": 1000})
    assert other.get("/products?id=1&id=2") == {"1": KETTLE, "2": PAN | {"price": 1000}}
    wait_until(lambda: other.get(CHEAPEST) == ["pan", "kettle"], what="the invalidation of the local tier")

    one.process.send_signal(signal.SIGINT)
    assert one.process.wait(PATIENCE_SECONDS) == 0


def test_reads_continue_without_the_cache(shops: list[Shop], hypercache_node) -> None:
    one, _ = shops
    os.kill(hypercache_node.pid, signal.SIGKILL)
    assert (one.get("/products/1"), one.get(CHEAPEST)) == (KETTLE, ["kettle", "pan"])
    one.request("PUT", "/products/1", PAN, status=500)
    assert one.get("/products/1") == PAN
