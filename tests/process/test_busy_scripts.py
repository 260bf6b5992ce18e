"""A script that writes and then loops: what the operator sees, and how it ends."""

import socket
from typing import TYPE_CHECKING

import pytest
import redis

from hypercache.admin.health import WARNING
from tests.conftest import wait_until
from tests.resp.exchange import request

if TYPE_CHECKING:
    from tests.harness.processes import ProcessCluster

pytestmark = [pytest.mark.process, pytest.mark.trial]

BODY = "redis.call('set', '{k}half', 1) while true do pcall(function() for i = 1, 1e6 do end end) end"
LIBRARY = f"#!lua name=lib\nredis.register_function('spin', function() {BODY} end)"
CALLS = [("EVAL", BODY, 2, "{k}half", "k"), ("FCALL", "spin", 2, "{k}half", "k")]


@pytest.mark.parametrize("size", [1, 3])
def test_busy_node_is_not_ready_and_abort_loses_no_acknowledged_write(cluster: ProcessCluster, size: int) -> None:
    threshold = "resp.busy_reply_threshold=0.3"
    nodes = cluster.form(threshold) if size == 3 else [cluster.add(threshold)]
    entry = cluster.add(role="proxy") if size == 3 else nodes[0]
    with nodes[0].client() as client:
        for level in ("quorum", "raft"):
            client.execute_command("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
        client.function_load(LIBRARY)
    wait_until(lambda: all(node.is_ready() for node in nodes))
    for database, call in ((database, call) for database in range(3) for call in CALLS):
        with entry.client(database) as client, socket.create_connection(("127.0.0.1", entry.resp_port)) as caller:
            client.set("k", call[0])
            client.delete("{k}half")
            caller.sendall(request("SELECT", database))
            assert caller.recv(100) == b"+OK\r\n"
            caller.sendall(request(*call))
            wait_until(lambda: any("busy-reply-threshold" in str(node.page("/cluster")["health"]) for node in nodes))
            (busy,) = (node for node in nodes if not node.is_ready())
            assert busy.page("/stats")["scripts"]["busy_seconds"] >= 0.3
            assert "has written; this node is not ready" in busy.log.read_text()
            reason = nodes[-1].page("/cluster")["health"]["reasons"][0]
            assert reason["severity"] == WARNING
            assert "HYPERCACHE.SCRIPT ABORT" in reason["advice"]
            assert b"blocks all stores" in cluster.ask(busy.number, "HYPERCACHE.REPORT")
            assert cluster.ask(entry.number, "HYPERCACHE.SCRIPT", "ABORT") == b"OK"
            assert b"aborted by HYPERCACHE.SCRIPT ABORT" in caller.recv(1000)
            wait_until(lambda: all(node.is_ready() for node in nodes))
            assert client.mget("k", "{k}half") == [call[0].encode(), None if database == 2 else b"1"]
            with pytest.raises(redis.ResponseError, match="NOTBUSY"):
                client.execute_command("HYPERCACHE.SCRIPT", "ABORT")
