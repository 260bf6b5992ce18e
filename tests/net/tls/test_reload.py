"""Certificate reload: new connections use the new files, open connections stay, and broken files are ignored."""

import os
import time
from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet.task import Clock

from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.reactor.file_watch import FileWatch
from hypercache.net.tls._limits import TLS_CHECK_SECONDS
from hypercache.net.tls.port import PortTLS, peer_identity
from tests.certificates import CLUSTER, DAY_SECONDS, Files, TestAuthority, make_authority
from tests.net.sockets import Sockets, until
from tests.net.tls.remotes import ENDPOINT, Nears, context, dial_with, logged

if TYPE_CHECKING:
    from pathlib import Path

    from hypercache.net.reactor.epoll import EpollReactor

TOOK = "cluster_tls: loaded new certificates: CN=node 1, until "


class Reloading:
    """A TLS port with node 1's certificate and a fake clock."""

    def __init__(self, directory: Path) -> None:
        self.clock = Clock()
        self.ahead = 0.0  # seconds by which its wall clock is ahead
        self.authority = TestAuthority(directory)
        self.files = self.authority.node(1, name="own")
        self.tls = PortTLS(
            self.files.settings(), "cluster_tls", clock=self.clock, wall=lambda: time.time() + self.ahead, dials=True
        )
        self.tls.start()
        self.nears = Nears()
        self.port: Any = None

    async def listen(self, sockets: Sockets, epoll_loop: EpollReactor) -> None:
        self.port = await sockets.listen(ENDPOINT, self.tls.server(self.nears), epoll_loop)

    def poll(self, count: int = 2) -> list[str]:
        """Advance through `count` file checks and return the logged lines."""
        with logged("certificate") as lines:
            for _ in range(count):
                self.clock.advance(TLS_CHECK_SECONDS)
        return lines

    async def serial(self, sockets: Sockets, trusted: Files | None = None) -> int:
        """Open a connection, check that it is served, and return the serial number of the server's certificate."""
        remote = await dial_with(sockets, self.port, context(trusted or self.files, self.authority.node(2)))
        remote.transport.write(b"x")
        await remote.take(1)
        number: int = remote.transport.getPeerCertificate().get_serial_number()
        return number


@pytest.fixture
def reloading(tmp_path: Path) -> Reloading:
    return Reloading(tmp_path)


@pytest_twisted.ensureDeferred
async def test_new_connections_see_the_new_certificate_and_the_old_ones_stay_open(
    sockets: Sockets, epoll_loop: EpollReactor, reloading: Reloading
) -> None:
    await reloading.listen(sockets, epoll_loop)
    old = await dial_with(sockets, reloading.port, context(reloading.files, reloading.authority.node(2)))
    old.transport.write(b"before")
    await old.take(6)
    first = old.transport.getPeerCertificate().get_serial_number()
    reloading.authority.node(1, name="own")
    (line,) = reloading.poll()
    assert line.startswith(TOOK)
    assert reloading.tls.reloads == 1
    second = await reloading.serial(sockets)
    assert second != first
    old.transport.write(b"after")
    assert await old.take(5) == b"after"
    assert reloading.poll(5) == []
    assert await reloading.serial(sockets) == second


@pytest_twisted.ensureDeferred
async def test_dialer_presents_the_new_certificate(sockets: Sockets, epoll_loop: EpollReactor, reloading: Reloading) -> None:
    await reloading.listen(sockets, epoll_loop)
    factory = reloading.tls.client(Nears(), "127.0.0.1")
    serials = []
    for _ in range(2):
        await sockets.connect(f"tcp:host=127.0.0.1:port={reloading.port.getHost().port}", factory.buildProtocol(None))
        await until(lambda: len(reloading.tls.handshakes) == 0 and reloading.nears.made)
        near = reloading.nears.made.pop()
        await until(near.transport.getPeerCertificate)
        serials.append(near.transport.getPeerCertificate().get_serial_number())
        reloading.authority.node(1, name="own")
        reloading.poll()
    assert serials[0] != serials[1]


BROKEN = {
    "no certificate": (lambda files: files.certificate.write_bytes(b"nothing"), "holds no certificate in PEM"),
    "no key": (lambda files: files.key.write_bytes(b"nothing"), "holds no private key in PEM"),
    "gone": (lambda files: files.certificate.unlink(), "cannot be read: No such file or directory"),
    "no authority": (lambda files: files.ca.write_bytes(b""), "holds no certificate in PEM"),
}


@pytest.mark.parametrize("fault", BROKEN)
@pytest_twisted.ensureDeferred
async def test_broken_files_are_logged_once_and_the_old_certificates_stay_until_repaired(
    sockets: Sockets, epoll_loop: EpollReactor, reloading: Reloading, tmp_path: Path, fault: str
) -> None:
    await reloading.listen(sockets, epoll_loop)
    before = await reloading.serial(sockets)
    break_them, text = BROKEN[fault]
    authority = reloading.files.ca.read_bytes()
    trusted = Files(reloading.files.certificate, reloading.files.key, tmp_path / "kept.pem")
    trusted.ca.write_bytes(authority)
    break_them(reloading.files)
    (line,) = reloading.poll(6)
    assert line.startswith("cannot load the new certificates, keeping the old ones: cluster_tls.")
    assert text in line
    assert await reloading.serial(sockets, trusted) == before
    reloading.files.ca.write_bytes(authority)
    reloading.authority.node(1, name="own")
    (line,) = reloading.poll(4)
    assert line.startswith(TOOK)
    assert await reloading.serial(sockets, trusted) != before


@pytest.mark.parametrize(("start_days", "text"), [(-3, "expired at"), (3, "is not valid before")])
@pytest_twisted.ensureDeferred
async def test_certificate_that_is_out_of_date_does_not_replace_a_valid_one(
    sockets: Sockets, epoll_loop: EpollReactor, reloading: Reloading, start_days: int, text: str
) -> None:
    await reloading.listen(sockets, epoll_loop)
    before = await reloading.serial(sockets)
    reloading.authority.node(1, name="own", start_days=start_days, days=1)
    (line,) = reloading.poll(6)
    assert line.startswith(f"cannot load the new certificates, keeping the old ones: cluster_tls.certificate: CN=node 1 {text} ")
    assert await reloading.serial(sockets) == before


def test_early_certificate_is_loaded_when_it_becomes_valid(reloading: Reloading) -> None:
    reloading.authority.node(1, name="own", start_days=3)
    reloading.poll(3)
    assert reloading.tls.reloads == 0
    reloading.ahead = 4 * DAY_SECONDS
    assert reloading.poll(1)[0].startswith(TOOK)


def test_expired_certificate_does_not_prevent_a_change_of_the_ca(reloading: Reloading, tmp_path: Path) -> None:
    reloading.ahead = 40 * DAY_SECONDS
    reloading.files.ca.write_bytes(TestAuthority(tmp_path / "other").ca.read_bytes())
    assert reloading.poll()[0].startswith(TOOK)


@pytest.mark.parametrize(
    ("name", "valid", "text"),
    [("old", "", "cluster_tls.ca: "), ("ca", "other", "cluster_tls.certificate: "), ("ca", "ca", TOOK), ("old", "ca", TOOK)],
    ids=["all authorities", "the issuer", "an earlier issuer", "another authority"],
)
def test_expired_authority_is_loaded_only_beside_a_valid_one(reloading: Reloading, name: str, valid: str, text: str) -> None:
    expired = make_authority(name, time.time() - 4000 * DAY_SECONDS).certificate
    own = reloading.files.ca.read_bytes()
    reloading.files.ca.write_bytes(expired + {"": b"", "ca": own, "other": make_authority("other", time.time()).certificate}[valid])
    (line,) = reloading.poll(4)
    assert text in line
    assert ("expired at" in line) == (text != TOOK)


def test_different_error_is_logged_again(reloading: Reloading) -> None:
    reloading.files.certificate.write_bytes(b"nothing")
    assert len(reloading.poll(4)) == 1
    reloading.files.certificate.unlink()
    assert len(reloading.poll(4)) == 1


def test_repair_without_a_size_or_mtime_change_is_detected(reloading: Reloading) -> None:
    reloading.authority.node(1, name="own")
    key = reloading.files.key.read_bytes()
    reloading.files.key.write_bytes(b"x" * len(key))
    moment = reloading.files.key.stat().st_mtime_ns
    assert len(reloading.poll(4)) == 1
    reloading.files.key.write_bytes(key)
    os.utime(reloading.files.key, ns=(moment, moment))
    (line,) = reloading.poll(1)
    assert line.startswith(TOOK)


def test_certificate_of_another_node_is_not_loaded(reloading: Reloading) -> None:
    reloading.authority.node(9, name="own")
    (line,) = reloading.poll(4)
    assert line.endswith(
        f"node 9 of cluster {CLUSTER}, and the certificate in use names node 1 of cluster {CLUSTER}; have it issued for the same"
    )
    assert reloading.tls.identity == CertificateIdentity(CLUSTER, 1)


async def gets_in(sockets: Sockets, reloading: Reloading, shown: Files, trusted: Files) -> bool:
    """Return whether a peer that presents the certificate is served."""
    remote = await dial_with(sockets, reloading.port, context(trusted, shown))
    remote.transport.write(b"x")
    await until(lambda: remote.lost or remote.data)
    return bool(remote.data)


@pytest_twisted.ensureDeferred
async def test_new_ca_applies_to_new_connections_and_the_file_may_hold_both_cas(
    sockets: Sockets, epoll_loop: EpollReactor, reloading: Reloading, tmp_path: Path
) -> None:
    await reloading.listen(sockets, epoll_loop)
    other = TestAuthority(tmp_path / "other", "other")
    first, second = reloading.authority.ca.read_bytes(), other.ca.read_bytes()
    trusted = Files(reloading.files.certificate, reloading.files.key, tmp_path / "trusted.pem")
    trusted.ca.write_bytes(first)
    own = {True: reloading.authority, False: other}
    theirs, ours = other.node(2), reloading.authority.node(2)
    open_one = await dial_with(sockets, reloading.port, context(trusted, ours))
    open_one.transport.write(b"x")
    await open_one.take(1)
    for trusts, in_first, in_second in ((first + second, True, True), (second, False, True), (first, True, False)):
        issued = own[in_first].issue(CertificateIdentity(CLUSTER, 1))
        reloading.authority.write("own", issued)
        reloading.files.ca.write_bytes(trusts)
        trusted.ca.write_bytes(first if in_first else second)
        assert len(reloading.poll()) == 1
        assert await gets_in(sockets, reloading, ours, trusted) is in_first
        assert await gets_in(sockets, reloading, theirs, trusted) is in_second
    open_one.transport.write(b"y")
    assert await open_one.take(1) == b"y"
    assert peer_identity(open_one.transport) == CertificateIdentity(CLUSTER, 1)


def test_stop_ends_file_polling(reloading: Reloading) -> None:
    reloading.tls.stop()
    reloading.authority.node(1, name="own")
    assert reloading.poll(5) == []
    assert not reloading.clock.getDelayedCalls()
    reloading.tls.start()
    assert len(reloading.poll()) == 1


class Watched:
    def __init__(self, directory: Path) -> None:
        self.clock = Clock()
        self.paths = [directory / "a", directory / "b"]
        for path in self.paths:
            path.write_bytes(b"1")
        self.calls = 0
        self.takes = True
        watch = FileWatch(map(str, self.paths), clock=self.clock, interval=1.0, changed=self.changed)
        watch.start()

    def changed(self) -> bool:
        self.calls += 1
        return self.takes

    def poll(self, count: int = 1) -> int:
        for _ in range(count):
            self.clock.advance(1.0)
        return self.calls


def test_unchanged_files_trigger_no_callback(tmp_path: Path) -> None:
    assert Watched(tmp_path).poll(10) == 0


def test_callback_fires_once_after_the_files_stop_changing(tmp_path: Path) -> None:
    watched = Watched(tmp_path)
    for size in range(2, 6):
        watched.paths[size % 2].write_bytes(b"x" * size)
        assert watched.poll() == 0
    assert watched.poll() == 1
    assert watched.poll(5) == 1


def test_rejected_change_is_retried_at_each_poll(tmp_path: Path) -> None:
    watched = Watched(tmp_path)
    watched.takes = False
    watched.paths[0].write_bytes(b"22")
    assert watched.poll(4) == 3
    watched.takes = True
    assert watched.poll(4) == 4


def test_retargeted_symlink_is_a_change_despite_equal_size_and_mtime(tmp_path: Path) -> None:
    watched = Watched(tmp_path)
    other = tmp_path / "other"
    other.write_bytes(b"2")
    status = watched.paths[0].stat()
    os.utime(other, ns=(status.st_atime_ns, status.st_mtime_ns))
    watched.paths[0].unlink()
    watched.paths[0].symlink_to(other)
    assert watched.poll(3) == 1
