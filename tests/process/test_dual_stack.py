"""Ports on ``[::]`` serve IPv4 and IPv6."""

import socket
import subprocess
import sys

import pytest
import redis

from hypercache.net.endpoints import endpoint_string

pytestmark = pytest.mark.process

_WITH_BINDV6ONLY = """
import socket, subprocess
from pathlib import Path
from twisted.internet import protocol, reactor
from hypercache.net.reactor.epoll import EpollReactor
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
Path("/proc/sys/net/ipv6/bindv6only").write_text("1")
EpollReactor(reactor).listenTCP(6379, protocol.ServerFactory(), interface="::")
socket.create_connection(("127.0.0.1", 6379)).close()
"""


@pytest.mark.parametrize(("host", "shown"), [("127.0.0.1", "127.0.0.1"), ("::1", "[::1]")])
def test_a_client_keeps_the_address_of_its_own_family_and_counts_as_local(start_node, host, shown):
    if not socket.has_dualstack_ipv6():
        pytest.skip("the kernel has no IPv6")
    node = start_node("--set=resp.password=sesame", "--set=resp.debug_command=local", resp="[::]:0")
    with redis.Redis(host, node.resp_port, password="sesame") as client:
        own = client.client_info()
        assert (own["addr"].rpartition(":")[0], own["laddr"]) == (shown, f"{shown}:{node.resp_port}")
        assert client.execute_command("DEBUG", "SLEEP", 0)


def test_a_kernel_without_ipv6_gets_all_ipv4_addresses(monkeypatch):
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    assert endpoint_string("[::]:6379", "resp.listen") == "tcp:6379:interface=0.0.0.0"
    assert endpoint_string("[::1]:6379", "resp.listen").startswith("tcp6:")


def test_bindv6only_does_not_keep_ipv4_clients_out():
    isolated = ["unshare", "--map-root-user", "--net"]
    if subprocess.run([*isolated, "sh", "-c", "ip address add ::2 dev lo"], capture_output=True, check=False).returncode:
        pytest.skip("requires network namespaces, iproute2 and IPv6")
    subprocess.run([*isolated, sys.executable, "-c", _WITH_BINDV6ONLY], check=True)
