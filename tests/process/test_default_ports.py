"""The default port for Redis Cluster clients does not keep a second node from starting."""

import socket
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from hypercache.roles._limits import CLUSTER_CLIENTS_PORT_STEP
from tests.conftest import free_port, wait_until
from tests.released.nodes import Client

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.conftest import NodeProcess

pytestmark = [pytest.mark.process, pytest.mark.trial]


def free_pair() -> tuple[int, int]:
    while True:
        port = free_port()
        with suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port + CLUSTER_CLIENTS_PORT_STEP))
            return port, port + CLUSTER_CLIENTS_PORT_STEP


@pytest.mark.parametrize("option", ["resp", "listen"])
def test_a_node_releases_its_default_port_to_a_node_that_is_configured_for_it(
    start_node: Callable[..., NodeProcess], option: str
) -> None:
    port, beside = free_pair()
    first = start_node(resp=str(port))
    assert first.cluster_clients_port == beside
    second = start_node("--join", first.cluster, **{option: str(beside)})
    assert beside in (second.resp_port, second.cluster_port)
    assert "closing the port for Redis Cluster clients" in first.log.read_text()
    with Client(second.resp_port) as client:
        wait_until(
            lambda: f"127.0.0.1:{port}@".encode() in client("HYPERCACHE.CLUSTER", "NODES"), what="the main port being advertised"
        )
