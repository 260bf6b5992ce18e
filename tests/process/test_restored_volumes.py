"""Copies of data directories that start with another `--join` stay away from the cluster that they were copied from."""

import shutil
from typing import TYPE_CHECKING

import pytest

from tests.conftest import free_port, wait_until
from tests.harness.processes import Member, ProcessCluster, SocketClient

if TYPE_CHECKING:
    from contextlib import ExitStack
    from pathlib import Path


pytestmark = [pytest.mark.process, pytest.mark.trial]


def restore(stack: ExitStack, node: Member, *options: str) -> Member:
    directory = node.directory.with_name(f"copy{node.number}")
    shutil.copytree(node.directory / "data", directory / "data")
    copy = Member(directory, node.number, "--set=persistence.mode=log", *options)
    stack.callback(copy.kill)
    return copy


def test_a_lone_copy_neither_joins_nor_keeps_the_original_out(cluster: ProcessCluster, stack: ExitStack) -> None:
    nodes = cluster.form("persistence.mode=log")
    assert cluster.ask(1, "SET", "k", "production") == b"OK"
    cluster.stop(3)
    copy = restore(stack, nodes[2], f"--join=127.0.0.1:{free_port()}").wait_ready()
    client = SocketClient(copy.resp_at)
    stack.callback(client.close)
    client.ask("FLUSHALL")
    assert cluster.ask(1, "GET", "k") == b"production"
    assert "may be a copy" in copy.log.read_text()
    assert f":{nodes[0].cluster_clients_port}@".encode() not in client.ask("HYPERCACHE.CLUSTER", "NODES")
    cluster.start(3)
    cluster.wait_ready(1, 2, 3)
    assert cluster.ask(3, "SET", "other", "v") == b"OK"
    assert cluster.ask(3, "GET", "k") == b"production"


def test_copies_of_all_nodes_form_their_own_cluster_without_remotes(cluster: ProcessCluster, stack: ExitStack) -> None:
    nodes = cluster.form("persistence.mode=log")
    proxy = cluster.add(role="proxy")
    assert cluster.ask(1, "SET", "k", "production") == b"OK"
    cluster.stop(1, 2, 3)
    ports = [free_port() for _ in nodes]
    seeds = [f"--join=127.0.0.1:{port}" for port in ports]
    copies = [
        restore(stack, node, f"--listen={port}", "--set=remote.listen=0", *seeds) for node, port in zip(nodes, ports, strict=True)
    ]
    wait_until(lambda: all(each.is_ready() for each in copies), what="the copies")
    cluster.start(1, 2, 3)
    staging_proxy = Member(proxy.directory.with_name("staging-proxy"), 9, seeds[0], role="proxy")
    stack.callback(staging_proxy.kill)
    with staging_proxy.wait_ready().client() as client:
        assert client.get("k") == b"production"
        assert client.flushall()
        assert client.get("k") is None
    cluster.wait_ready(1, 2, 3, 4)
    assert [cluster.ask(number, "GET", "k") for number in (1, 2, 3, 4)] == [b"production"] * 4
    client = SocketClient(copies[0].resp_at)
    stack.callback(client.close)
    assert "remote.site = 1" in str(client.ask("HYPERCACHE.REMOTE", "ADD", "dr", f"127.0.0.1:{free_port()}"))


def test_a_copied_source_reaches_its_standby_only_with_remote_site(tmp_path: Path, stack: ExitStack) -> None:
    port = free_port()
    source = stack.enter_context(ProcessCluster(tmp_path / "source", "persistence.mode=log", f"remote.listen={free_port()}"))
    standby = stack.enter_context(ProcessCluster(tmp_path / "standby", f"remote.listen={port}"))
    source.add()
    standby.add()
    assert source.ask(1, "SET", "k", "production") == b"OK"
    assert source.ask(1, "HYPERCACHE.REMOTE", "ADD", "dr", f"127.0.0.1:{port}") == b"OK"
    wait_until(lambda: standby.ask(1, "GET", "k") == b"production", what="the standby")
    source.stop(1)
    options = (f"--join=127.0.0.1:{free_port()}", f"--set=remote.listen={free_port()}")
    copy = restore(stack, source.node(1), *options).wait_ready()
    with copy.client() as client:
        assert client.set("k", "moved")
    wait_until(lambda: "set remote.site = 1" in str(copy.page("/cluster")["health"]), what="the reason")
    assert standby.ask(1, "GET", "k") == b"production"
    copy.terminate()
    confirmed = Member(copy.directory, 1, "--set=persistence.mode=log", "--set=remote.site=1", *options)
    stack.callback(confirmed.kill)
    wait_until(lambda: standby.ask(1, "GET", "k") == b"moved", what="the standby")
