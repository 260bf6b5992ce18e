"""A port never switches to certificates that cannot do its job, and follows every renewal that can."""

import itertools
from typing import TYPE_CHECKING, Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from twisted.internet.task import Clock

from hypercache.config import TLSSettings
from hypercache.net.tls._limits import TLS_CHECK_SECONDS
from hypercache.net.tls.pem import read_bundle
from hypercache.net.tls.port import PortTLS
from tests.certificates import CLIENT, SERVER, Files, Foreign

if TYPE_CHECKING:
    from pathlib import Path

ROOT, NEW_ROOT = Foreign("root"), Foreign("root")
ISSUER, NEXT_ISSUER, NEW_ISSUER = Foreign("R1", ROOT), Foreign("R2", ROOT), Foreign("R1", NEW_ROOT)
HOSTS = ("cache-1.example.com", "cache.example.com")
PORTS = {
    "cluster": ("cluster_tls", "require", {"dials": True}),
    "remote": ("remote_tls", "require", {"dials": True}),
    "cluster without client certificates": ("cluster_tls", "none", {"dials": True}),
    "program": ("cluster_tls", "require", {"dials": True, "listens": False}),
    "resp": ("resp_tls", "require", {}),
    "resp with a cluster port": ("resp_tls", "none", {}),
    "admin with a public CA": ("admin_tls", "none", {}),
    "resp with an unknown CA": ("resp_tls", "none", {}),
}
ALL = set(PORTS)
SERVERS, CLIENTS = ALL - {"program"}, {"cluster", "remote", "program"}
KNOW_THE_CA = ALL - {"resp with an unknown CA"}
WITH_CA_FILE = CLIENTS | {"cluster without client certificates", "resp"}


def leaf(issuer: Foreign = ISSUER, *hosts: str, name: str = "cache", **options: Any) -> Foreign:
    return Foreign(name, issuer, *(hosts or HOSTS), **options)


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def start(tmp_path: Path, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function that starts a port with a certificate of `ISSUER`, and returns it with its files."""
    numbers = itertools.count()

    def start(kind: str) -> tuple[PortTLS, Files]:
        (directory := tmp_path / str(next(numbers))).mkdir()
        files = Files(directory / "tls.crt", directory / "tls.key", directory / "ca.crt")
        leaf().write(files, ISSUER)
        files.ca.write_bytes(ROOT.pem)
        section, clients, options = PORTS[kind]
        settings = TLSSettings(str(files.certificate), str(files.key), str(files.ca) if kind in WITH_CA_FILE else "", clients)
        tls = PortTLS(settings, section, clock=clock, **options)
        if kind == "resp with a cluster port":
            tls.cluster_ca = lambda: read_bundle("ca", str(files.ca))
        if kind == "admin with a public CA":
            monkeypatch.setenv("SSL_CERT_FILE", str(files.ca))
        tls.start()
        return tls, files

    return start


def poll(clock: Clock) -> None:
    clock.pump([TLS_CHECK_SECONDS] * 4)


def cut_short(files: Files) -> None:
    leaf().write(files, ISSUER)
    files.certificate.write_bytes(files.certificate.read_bytes()[:-100])


EXPIRED_ISSUER = Foreign("R3", ROOT, days=(-9, -1))
# What a renewal writes, the ports that refuse it, and the reason. All other ports switch.
RENEWALS = {
    "the same again": (lambda files: leaf().write(files, ISSUER), set(), ""),
    "another intermediate": (lambda files: leaf(NEXT_ISSUER).write(files, NEXT_ISSUER), set(), ""),
    "with the root": (lambda files: leaf().write(files, ISSUER, ROOT), set(), ""),
    "more names": (lambda files: leaf(ISSUER, "new.example.com", *HOSTS).write(files, ISSUER), set(), ""),
    "a wildcard": (lambda files: leaf(ISSUER, "*.example.com").write(files, ISSUER), set(), ""),
    "RSA": (lambda files: leaf(key=rsa.generate_private_key(65537, 2048)).write(files, ISSUER), set(), ""),
    "Ed25519": (lambda files: leaf(key=ed25519.Ed25519PrivateKey.generate()).write(files, ISSUER), set(), ""),
    "new CA": (lambda files: leaf(NEW_ISSUER).write(files, NEW_ISSUER), KNOW_THE_CA, "is none of those in"),
    "self-signed": (lambda files: Foreign("cache", None, *HOSTS).write(files), KNOW_THE_CA, "is none of those in"),
    "no chain": (lambda files: leaf().write(files), ALL, "CN=R1"),
    "the previous chain": (lambda files: leaf(NEXT_ISSUER).write(files, ISSUER), ALL, "CN=R2"),
    "an intermediate of the same name": (lambda files: leaf().write(files, NEW_ISSUER), ALL, "CN=R1"),
    "expired intermediate": (lambda files: leaf(EXPIRED_ISSUER).write(files, EXPIRED_ISSUER), ALL, "CN=R3 expired at"),
    "no clientAuth": (lambda files: leaf(uses=(SERVER,)).write(files, ISSUER), CLIENTS, "lacks clientAuth"),
    "no serverAuth": (lambda files: leaf(uses=(CLIENT,)).write(files, ISSUER), SERVERS, "lacks serverAuth"),
    "lost name": (lambda files: leaf(ISSUER, HOSTS[0]).write(files, ISSUER), SERVERS, "no longer for cache.example.com;"),
    "another common name": (lambda files: leaf(name="other").write(files, ISSUER), {"program"}, "no longer 'cache'"),
    "a node's": (
        lambda files: leaf(ISSUER, "hypercache://77/9", *HOSTS).write(files, ISSUER),
        WITH_CA_FILE - {"resp"},
        "names node 9",
    ),
    "early": (lambda files: leaf(days=(1, 9)).write(files, ISSUER), ALL, "is not valid before"),
    "expired": (lambda files: leaf(days=(-9, -1)).write(files, ISSUER), ALL, "expired at"),
    "weak key": (lambda files: leaf(key=rsa.generate_private_key(65537, 1024)).write(files, ISSUER), ALL, "does not work"),
    "unusual curve": (lambda files: leaf(key=ec.generate_private_key(ec.SECP256K1())).write(files, ISSUER), ALL, "does not work"),
    "another key": (lambda files: files.key.write_bytes(leaf().key), ALL, "is not the key of"),
    "half of the chain": (cut_short, ALL, "is incomplete"),
}


@pytest.mark.parametrize("kind", PORTS)
@pytest.mark.parametrize("renewal", RENEWALS)
def test_port_switches_only_to_a_certificate_that_does_its_job(start: Any, clock: Clock, kind: str, renewal: str) -> None:
    write, refusing, reason = RENEWALS[renewal]
    tls, files = start(kind)
    before, contents = tls.certificates, {each: each.read_bytes() for each in (files.certificate, files.key)}
    write(files)
    poll(clock)
    if kind not in refusing:
        assert (tls.refusal, tls.reloads) == ("", 1)
        return
    assert (tls.certificates, tls.reloads) == (before, 0)
    assert tls.refusal.startswith(tls.section) and reason in tls.refusal
    for path, content in contents.items():
        path.write_bytes(content)
    poll(clock)
    assert (tls.refusal, tls.reloads) == ("", 0)


@pytest.mark.parametrize("kind", sorted(WITH_CA_FILE))
@pytest.mark.parametrize("content", [NEW_ROOT.pem, NEW_ROOT.pem + ROOT.pem[:-100]], ids=["another CA", "half-written"])
def test_ca_file_that_rejects_the_certificate_is_not_loaded(start: Any, clock: Clock, kind: str, content: bytes) -> None:
    tls, files = start(kind)
    files.ca.write_bytes(content)
    poll(clock)
    assert tls.reloads == 0
    assert f"{tls.section}.ca" in tls.refusal


def test_wildcard_name_must_stay(start: Any, clock: Clock) -> None:
    tls, files = start("resp")
    for hosts, reloads in ((["*.example.com"], 1), (["*.example.com"], 2), (HOSTS, 2)):
        leaf(ISSUER, *hosts).write(files, ISSUER)
        poll(clock)
        assert tls.reloads == reloads
    assert "no longer for *.example.com" in tls.refusal


def test_refusal_ends_when_a_link_points_to_the_old_file_again(start: Any, clock: Clock) -> None:
    tls, files = start("cluster")
    kept = files.ca.rename(files.ca.with_name("kept"))
    poll(clock)
    assert "cannot be read" in tls.refusal
    files.ca.symlink_to(kept)
    poll(clock)
    assert tls.refusal == ""


@pytest.mark.parametrize("kind", sorted(WITH_CA_FILE | {"resp with a cluster port"}))
@pytest.mark.parametrize("cas", [ROOT.pem + NEW_ROOT.pem, NEW_ROOT.pem], ids=["both CAs", "the new CA"])
def test_new_ca_is_followed_in_any_order_of_the_files(start: Any, clock: Clock, kind: str, cas: bytes) -> None:
    new = leaf(NEW_ISSUER)
    for order in itertools.permutations({"certificate": new.pem + NEW_ISSUER.pem, "key": new.key, "ca": cas}.items()):
        tls, files = start(kind)
        old = tls.certificates.own
        for name, content in order:
            assert tls.certificates.own == old
            getattr(files, name).write_bytes(content)
            poll(clock)
        assert (tls.certificates.own, tls.refusal) == (new.certificate, "")
        tls.stop()


@pytest.fixture
def members(start: Any) -> list[tuple[PortTLS, Files]]:
    """Return three cluster ports that query each other."""
    ports = [start("cluster") for _ in range(3)]
    for tls, _ in ports:

        async def query(own: PortTLS = tls, **chains: Any) -> dict[str, Any]:
            return {f"n{number}": other.judge(**chains) for number, (other, _) in enumerate(ports) if other is not own}

        tls.query_members = query
    return ports


def test_members_switch_together_when_the_last_has_its_files_of_a_new_ca(members: Any, clock: Clock) -> None:
    for number, (_, files) in enumerate(members):
        assert [tls.reloads for tls, _ in members] == [0, 0, 0]
        assert all("would reject the new certificate" in tls.refusal for tls, _ in members[:number])
        leaf(NEW_ISSUER).write(files, NEW_ISSUER)
        files.ca.write_bytes(NEW_ROOT.pem)
        poll(clock)
    assert [(tls.reloads, tls.refusal) for tls, _ in members] == [(1, "")] * 3


def test_each_step_of_a_ca_rotation_waits_for_the_other_members(members: Any, clock: Clock) -> None:
    (first, own), *others = members
    own.ca.write_bytes(ROOT.pem + NEW_ROOT.pem)
    leaf(NEW_ISSUER).write(own, NEW_ISSUER)
    poll(clock)
    assert first.refusal.startswith("cluster_tls: n1 would reject the new certificate")
    for _, files in others:
        files.ca.write_bytes(ROOT.pem + NEW_ROOT.pem)
    poll(clock)
    assert (first.reloads, first.refusal) == (1, "")
    own.ca.write_bytes(NEW_ROOT.pem)
    poll(clock)
    assert first.refusal.startswith("cluster_tls: n1 has a certificate that the new ca file rejects")
    for _, files in others:
        leaf(NEW_ISSUER).write(files, NEW_ISSUER)
    poll(clock)
    assert [(tls.reloads, tls.refusal) for tls, _ in members] == [(2, "")] * 3


def test_proxy_waits_for_a_node_that_waits_for_another_proxy(members: Any, clock: Clock) -> None:
    (proxy, _), (node, _), _ = members

    async def query_node(**chains: Any) -> dict[str, Any]:
        return {"node": node.judge(**chains)}

    proxy.query_members = query_node
    for _, files in members:
        assert [tls.reloads for tls, _ in members] == [0, 0, 0]
        leaf(NEW_ISSUER).write(files, NEW_ISSUER)
        files.ca.write_bytes(NEW_ROOT.pem)
        poll(clock)
    assert [tls.reloads for tls, _ in members] == [1, 1, 1]
