"""Processes that are denied writable and executable memory, as under systemd's ``MemoryDenyWriteExecute``."""

import socket
import ssl
import subprocess
import sys
from typing import TYPE_CHECKING, Final

import pytest
import redis

from tests.certificates import TestAuthority
from tests.conftest import PATIENCE_SECONDS, NodeProcess
from tests.harness.processes import ProcessCluster

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.process, pytest.mark.slow]

# PR_SET_MDWE with PR_MDWE_REFUSE_EXEC_GAIN, which all descendants inherit.
_DENY: Final = "import ctypes, os, sys; assert ctypes.CDLL(None).prctl(65, 1, 0, 0, 0) == 0; os.execv(sys.argv[1], sys.argv[1:])"
_HARDENED: Final = (sys.executable, "-c", _DENY)


@pytest.fixture(autouse=True)
def hardened(monkeypatch: pytest.MonkeyPatch) -> None:
    if subprocess.run([*_HARDENED, sys.executable, "-c", ""], capture_output=True, check=False).returncode:
        pytest.skip("PR_SET_MDWE requires Linux 6.3")
    monkeypatch.setattr(NodeProcess, "twistd", (*_HARDENED, *NodeProcess.twistd))


def test_nodes_and_a_proxy_link_with_tls_and_run_scripts(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, tls=True) as cluster:
        cluster.add()
        cluster.add()
        with cluster.add(role="proxy").client() as client:
            assert client.eval("local sum = 0 for i = 1, 1e5 do sum = sum + 1 end return sum", 0) == 100_000


def test_client_port_verifies_certificates_and_resumes_no_sessions(tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    own, foreign = TestAuthority(tmp_path).node(1), TestAuthority(tmp_path / "other").node(1)
    settings = [f"resp_tls.{name}={getattr(own, name)}" for name in ("certificate", "key", "ca")]
    with ProcessCluster(tmp_path, "resp_tls.clients=require", *settings) as cluster:
        node = cluster.add()
        for refused in ({}, {"ssl_certfile": foreign.certificate, "ssl_keyfile": foreign.key}):
            with node.client(ssl=True, ssl_cert_reqs="none", **refused) as client, pytest.raises(redis.ConnectionError):
                client.ping()
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            context, session = ssl.create_default_context(cafile=own.ca), None
            context.check_hostname, context.maximum_version = False, version
            context.load_cert_chain(own.certificate, own.key)
            for _ in range(2):
                plain = socket.create_connection(("127.0.0.1", node.resp_at), PATIENCE_SECONDS)
                with context.wrap_socket(plain, session=session) as connection:
                    connection.sendall(b"PING\r\n")
                    assert connection.recv(100) == b"+PONG\r\n"
                    assert not connection.session_reused
                    session = connection.session


def test_ssl_endpoint_says_what_to_change(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).node(1)
    endpoint = f"ssl:0:interface=127.0.0.1:privateKey={files.key}:certKey={files.certificate}"
    node = NodeProcess(tmp_path / "node", f"--resp={endpoint}", "--listen=0", "--admin=0")
    try:
        assert node.process.wait(PATIENCE_SECONDS) == 1
    finally:
        node.kill()
    (line,) = node.log.read_text().splitlines()
    assert "MemoryDenyWriteExecute=no" in line


def test_twisted_client_says_what_to_change() -> None:
    program = "from hypercache.client.tls import ClientTLS; ClientTLS()"
    errors = subprocess.run([*_HARDENED, sys.executable, "-c", program], capture_output=True, text=True, check=False).stderr
    assert "ConfigurationError" in errors
    assert "MemoryDenyWriteExecute=no" in errors
