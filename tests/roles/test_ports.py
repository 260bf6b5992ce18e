"""Advertised addresses."""

from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import ensureDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import Factory
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure

from hypercache.config import load_settings
from hypercache.errors import ConfigurationError
from hypercache.net.addresses import advertised_address
from hypercache.net.tls.names import certified_host
from hypercache.roles.wiring.ports import CLUSTER_CLIENTS, Ports
from tests.certificates import Foreign, TestAuthority


def advertised_to_clients(*overrides: str) -> str:
    """Return the advertised client address. The test reactor always reports the wildcard address."""
    ports = Ports(load_settings(overrides=overrides), ["resp"], MemoryReactorClock())
    ensureDeferred(ports.listen("resp", Factory()))
    return ports.client_address()


def test_client_address_is_the_advertised_or_else_the_listening_one() -> None:
    assert advertised_to_clients() == "0.0.0.0:6379"
    assert (
        advertised_to_clients("resp.listen=0.0.0.0:6380", "resp.advertise=cache1.example.org:16379") == "cache1.example.org:16379"
    )
    assert advertised_to_clients("resp.listen=off", "resp.advertise=cache1.example.org:16379") == "off"


class Refusing(MemoryReactorClock):
    """A reactor on which one port is in use."""

    def listenTCP(self, port: int, *options: Any, **named: Any) -> Any:
        if port == 9379:
            raise CannotListenError("127.0.0.1", port, OSError("taken"))
        return super().listenTCP(port, *options, **named)


def cluster_clients(*overrides: str, reactor: Any = None) -> tuple[int, str]:
    """Return the port for Redis Cluster clients (0 for none) and its advertised address."""
    settings = load_settings(overrides=overrides)
    ports = Ports(settings, ["resp", "cluster", "admin", CLUSTER_CLIENTS], reactor or MemoryReactorClock())
    ensureDeferred(ports.listen("resp", Factory()))
    ensureDeferred(ports.listen_for_cluster_clients(Factory()))
    return ports.port_of(CLUSTER_CLIENTS), ports.advertised_addresses()[1]


@pytest.mark.parametrize(
    ("overrides", "port", "told"),
    [
        ([], 9379, "0.0.0.0:9379"),
        (["resp.listen=6380"], 9380, "0.0.0.0:9380"),
        (["resp.listen=0"], 0, ""),
        (["resp.listen=off"], 0, ""),
        (["resp.listen=unix:/tmp/x"], 0, ""),
        (["resp_cluster.listen=off"], 0, ""),
        (["resp_cluster.listen=7000"], 7000, "0.0.0.0:7000"),
        # The derived port is another port of this node, or out of range.
        (["resp.listen=5379"], 0, ""),
        (["resp.listen=65000"], 0, ""),
        (["resp.advertise=cache1"], 9379, "cache1:9379"),
        (["resp.advertise=cache1:16379"], 9379, ""),
        (["resp.advertise=cache1:16379", "resp_cluster.advertise=cache1:19379"], 9379, "cache1:19379"),
    ],
)
def test_cluster_client_port_is_derived_from_the_client_port(overrides: list[str], port: int, told: str) -> None:
    assert cluster_clients(*overrides) == (port, told)


@pytest.mark.filterwarnings("ignore:Passing pyOpenSSL (X509|PKey) objects:DeprecationWarning")
def test_no_plain_port_opens_beside_an_endpoint_with_its_own_tls(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).node(1)
    reactor = MemoryReactorClock()
    assert cluster_clients(f"resp.listen=ssl:6379:privateKey={files.key}:certKey={files.certificate}", reactor=reactor) == (0, "")
    assert (len(reactor.sslServers), reactor.tcpServers) == (1, [])


def test_cluster_client_port_in_use_is_fatal_only_if_configured() -> None:
    assert cluster_clients(reactor=Refusing()) == (0, "")
    ports = Ports(load_settings(overrides=["resp_cluster.listen=9379"]), [CLUSTER_CLIENTS], Refusing())
    failures: list[Failure] = []
    ensureDeferred(ports.listen_for_cluster_clients(Factory())).addErrback(failures.append)
    assert "resp_cluster.listen: cannot listen on" in failures[0].getErrorMessage()


@pytest.mark.parametrize(
    ("setting", "told"),
    [
        ("203.0.113.7:16379", "203.0.113.7:16379"),
        (" cache1.example.org ", "cache1.example.org:6379"),
        ("2001:db8::7", "[2001:db8::7]:6379"),
        ("[2001:db8::7]", "[2001:db8::7]:6379"),
        ("[2001:db8::7]:16379", "[2001:db8::7]:16379"),
    ],
)
def test_advertised_host_without_a_port_uses_the_listening_port(setting: str, told: str) -> None:
    assert advertised_address(setting, 6379, "resp.advertise") == told


@pytest.mark.parametrize(
    "setting",
    ["", "0.0.0.0:6379", "::", "16379", ":16379", "cache1:port", "redis://cache1:6379", "two words:6379", "a,b:1", "a" * 251],
)
def test_invalid_advertised_address_is_rejected(setting: str) -> None:
    with pytest.raises(ConfigurationError, match=r"resp\.advertise = .* write HOST:PORT, or HOST alone"):
        advertised_address(setting, 6379, "resp.advertise")


@pytest.mark.parametrize(
    ("names", "default", "is_alone", "expected"),
    [
        ("cache.example.com cache-1.example.com", "cache-1", False, "cache-1.example.com"),
        ("cache.example.com cache-1.example.com", "10.0.0.1", False, "cache-1.example.com"),
        ("cache-1.example.com cache-1", "cache-1", False, "cache-1"),
        ("*.example.com", "a.example.com", False, "a.example.com"),
        ("*.example.com", "cache-1", True, ""),
        ("localhost redis.example.com", "cache-1", True, "redis.example.com"),
        ("localhost", "cache-1", True, ""),
        ("cache-1.example.com localhost", "127.0.0.1", True, "localhost"),
        ("hypercache://77/1 one.example.com", "cache-1", False, "one.example.com"),
        ("hypercache://77/1 one.example.com cache.example.com", "cache-1", False, ""),
        ("cache.example.com", "cache-1", False, ""),
    ],
)
def test_host_is_taken_from_a_certificate_only_if_it_leads_here(names: str, default: str, is_alone: bool, expected: str) -> None:
    certificate = Foreign("node", None, *names.split()).certificate
    assert certified_host(certificate, default, "cache-1", is_alone=is_alone) == expected
