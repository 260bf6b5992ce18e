"""Nodes and proxies whose files are pipes that deliver their content once."""

import os
import signal
import threading
from contextlib import closing
from pathlib import Path

import pytest

from hypercache.net.auth.credentials import ANY_NODE, NodeCredential, key_line
from tests.certificates import TestAuthority
from tests.conftest import wait_until
from tests.harness.processes import ProcessCluster, SocketClient

pytestmark = [pytest.mark.process, pytest.mark.slow]

KEY = key_line(NodeCredential("members", ANY_NODE, bytes(range(32)), 0, 1 << 32))


def fifo(path: Path, content: bytes) -> Path:
    os.mkfifo(path)
    threading.Thread(target=path.write_bytes, args=(content,), daemon=True).start()
    return path


def piped_settings(directory: Path, **contents: bytes) -> list[str]:
    directory.mkdir()
    contents |= {"resp.password_file": b"one\n", "resp.second_password_file": b"two\n", "security.key_file": KEY}
    return ["security.auth=hmac", *(f"{name}={fifo(directory / name, content)}" for name, content in contents.items())]


def test_each_pipe_is_read_once_also_at_sighup_and_by_workers(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).server("localhost")
    tls = {"admin_tls.certificate": Path(files.certificate).read_bytes(), "admin_tls.key": Path(files.key).read_bytes()}
    with ProcessCluster(tmp_path) as cluster:
        node = cluster.add(*piped_settings(tmp_path / "a", **tls, **{"resp.users_file": b"user ann on >ann +@all\n"}))
        proxy = cluster.add(*piped_settings(tmp_path / "b"), "proxy.workers=1", role="proxy")
        for member in (node, proxy):
            member.process.send_signal(signal.SIGHUP)
            wait_until(lambda: "settings reloaded; changed: nothing" in member.log.read_text())  # noqa: B023 - called at once
            with closing(SocketClient(member.resp_at)) as client:
                assert [client.ask("AUTH", *each.split()) for each in ("one", "two", "ann ann")] == [b"OK"] * 3
        with closing(SocketClient(node.resp_at)) as client:
            client.ask("AUTH", "one")
            assert "it is a pipe" in str(client.ask("ACL", "SAVE"))
