"""A process whose event loop keeps failing exits with an error, so that its supervisor restarts it."""

import socket
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

pytestmark = [pytest.mark.trial, pytest.mark.process]

FAILING_TWISTD = """
import os
from twisted.scripts.twistd import run
from hypercache.net.reactor.epoll import EpollReactor

serve = EpollReactor._serve

def serve_or_fail(self, seconds):
    if os.path.exists("fail"):
        raise MemoryError
    serve(self, seconds)

EpollReactor._serve = serve_or_fail
run()
"""


def test_the_node_exits_with_code_1_and_keeps_its_writes(
    start_node: Callable[..., NodeProcess], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(NodeProcess, "twistd", (sys.executable, "-c", FAILING_TWISTD))
    node = start_node("--set", "persistence.mode=snapshot", name="node")
    with redis.Redis(port=node.resp_port) as client:
        client.set("k", "v")
    (tmp_path / "node" / "fail").touch()
    with suppress(ConnectionError):
        socket.create_connection(("127.0.0.1", node.resp_port)).close()
    assert node.process.wait(PATIENCE_SECONDS) == 1
    assert "the event loop has failed" in node.log.read_text()
    (tmp_path / "node" / "fail").unlink()
    node.start()
    with redis.Redis(port=node.wait_ready().resp_port) as client:
        assert client.get("k") == b"v"
