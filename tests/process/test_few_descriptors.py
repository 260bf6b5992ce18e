"""A node with a low file descriptor limit and the maximum number of clients."""

import socket
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, wait_until

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.process


class PoorNode(NodeProcess):
    twistd = ("sh", "-c", 'ulimit -n 256; exec "$0" "$@"', *NodeProcess.twistd)


@pytest.mark.trial
def test_log_survives_running_out_of_file_descriptors(tmp_path: Path) -> None:
    settings = [f"persistence.{each}" for each in ("mode=log", "fsync=always", "segment=64kb", "rewrite_after=0")]
    options = [word for each in settings for word in ("--set", each)]
    node = PoorNode(tmp_path, "--resp", "0", "--listen", "0", "--admin", "off", *options).wait_ready()
    with ExitStack() as held, redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS) as client:
        client.ping()
        for _ in range(300):
            with suppress(OSError):
                held.enter_context(socket.create_connection(("127.0.0.1", node.resp_port), 1))
        for number in range(300):
            assert client.set(f"key{number}", "v" * 1000)
        held.close()
        wait_until(lambda: client.set("key0", "v") and client.info("persistence")["aof_last_write_status"] == "ok", what="a file")
        assert client.dbsize() == 300
    node.kill()
    node.start()
    node.wait_ready()
    with redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS) as client:
        assert client.get("key299") == b"v" * 1000
    node.kill()
