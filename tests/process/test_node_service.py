"""Real nodes as services: signals, daemon mode, sd_notify, health probes and the ready line."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.error import HTTPError
from urllib.request import urlopen

import psutil
import pytest
import redis

from hypercache.net.auth.credentials import key_line
from tests.certificates import TestAuthority
from tests.conftest import PATIENCE_SECONDS, READY, NodeProcess, free_port, program, wait_until
from tests.net.auth.handshakes import key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

pytestmark = [pytest.mark.process, pytest.mark.trial]
PORTS = ("--resp", "0", "--listen", "0", "--admin", "0")


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., NodeProcess]]:
    """Return a function that starts nodes and does not wait for them."""
    nodes: list[NodeProcess] = []

    def begin(*options: str, kind: type[NodeProcess] = NodeProcess) -> NodeProcess:
        nodes.append(kind(tmp_path / f"node{len(nodes)}", *options))
        return nodes[-1]

    yield begin
    for node in nodes:
        if node.process.poll() is None:
            node.kill()


def probe(port: int, page: str) -> tuple[int, dict[str, Any]]:
    try:
        with urlopen(f"http://127.0.0.1:{port}{page}", timeout=PATIENCE_SECONDS) as answer:
            return answer.status, json.load(answer)
    except HTTPError as error:
        with error:
            return error.code, json.load(error)


def answers(port: int) -> bool:
    try:
        return bool(probe(port, "/health/live"))
    except OSError:
        return False


def said(node: NodeProcess, text: str) -> None:
    wait_until(lambda: text in node.log.read_text(), what=f"the line {text!r}")


# Signals


def test_sighup_and_user_signals_do_not_stop_a_node(start: Callable[..., NodeProcess]) -> None:
    node = start(*PORTS)
    # Wait until the node handles signals. Before that, Python's defaults apply.
    wait_until(lambda: _holds_signals(node.process.pid), what="the node's beginning")
    for _ in range(2):
        for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
            node.process.send_signal(number)
        node.wait_ready()
        said(node, "settings reloaded")
    with redis.Redis(port=node.resp_port) as client:
        assert client.ping()
    node.terminate()
    assert "stopped" in node.log.read_text()


def _holds_signals(process: int) -> bool:
    status = Path(f"/proc/{process}/status").read_text()
    held, caught = (int(re.findall(rf"{name}:\s*(\w+)", status)[0], 16) for name in ("SigBlk", "SigCgt"))
    return bool((held | caught) >> (signal.SIGHUP - 1) & 1)


def test_sighup_reloads_settings_keys_and_certificates(start: Callable[..., NodeProcess], tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path / "ca")
    files = authority.node(1)
    keys = tmp_path / "keys"
    keys.touch(0o600)
    keys.write_bytes(key_line(key("a")))
    config = tmp_path / "node.toml"
    fixed = f"""
[security]
auth = "hmac"
key_file = "{keys}"
[admin_tls]
certificate = "{files.certificate}"
key = "{files.key}"
"""
    config.write_text(fixed)
    node = start(*PORTS, "--config", str(config)).wait_ready()
    config.write_text(
        f'{fixed}[memory]\nmaxmemory = "64mb"\npolicy = "lru"\n[resp]\npassword = "secret"\nidle_timeout = 300\n[raft]\nkeep = 7'
    )
    authority.node(1, days=90.0)
    keys.write_bytes(key_line(key("a")) + key_line(key("b")))
    node.process.send_signal(signal.SIGHUP)
    said(node, "changed: resp.password, resp.idle_timeout, memory.maxmemory, memory.policy")
    said(node, "raft.keep: a restart is required")
    said(node, "admin_tls: loaded new certificates")
    said(node, "reloaded 2 keys")
    with redis.Redis(port=node.resp_port, password="secret", decode_responses=True) as client:
        assert client.config_get("maxmemory", "maxmemory-policy", "maxmemory-samples") == {
            "maxmemory": str(64 << 20),
            "maxmemory-policy": "allkeys-lru",
            "maxmemory-samples": "5",
        }
        assert client.config_get("timeout") == {"timeout": "300"}
        config.write_text("[memory]\nmaxmemry = 1")
        node.process.send_signal(signal.SIGHUP)
        said(node, "keeping the current settings: ")
        assert client.ping()


# Daemons


def daemon(directory: Path, *options: str) -> subprocess.CompletedProcess[str]:
    directory.mkdir(exist_ok=True)
    command = [str(Path(sys.executable).with_name("twistd")), "hypercache", "node", *options]
    return subprocess.run(command, capture_output=True, text=True, cwd=directory, timeout=PATIENCE_SECONDS, check=False)


def test_a_daemon_serves_when_twistd_returns_and_its_threads_and_its_disk_work(tmp_path: Path) -> None:
    started = daemon(tmp_path, *PORTS, "--set", "persistence.mode=log", "--set", "persistence.fsync=always")
    log = (tmp_path / "twistd.log").read_text()
    assert (started.returncode, started.stdout, started.stderr) == (0, "", ""), log
    node = psutil.Process(int((tmp_path / "twistd.pid").read_text()))
    try:
        match = READY.search(log)
        assert match is not None
        with redis.Redis(port=int(match[1].rpartition(":")[2]), socket_timeout=PATIENCE_SECONDS) as client:
            assert client.set("k", "v")
            # BGSAVE uses a thread.
            assert client.bgsave()
            wait_until(lambda: client.info("persistence")["rdb_saves"], what="the snapshot")
        assert "#warn" not in log
        assert "#error" not in log
    finally:
        node.terminate()
        node.wait(PATIENCE_SECONDS)
    assert not (tmp_path / "twistd.pid").exists()


@pytest.mark.parametrize("mode", ["none", "log"])
def test_a_daemon_that_cannot_start_says_so_and_leaves_no_pid_file(tmp_path: Path, mode: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        # The cluster port is opened after the stores are loaded.
        failed = daemon(tmp_path, "--resp", "0", "--listen", str(port), "--admin", "off", "--set", f"persistence.mode={mode}")
    assert failed.returncode == 1
    assert failed.stderr.startswith(f"hypercache: cannot start: cluster.listen: cannot listen on {port}:")
    assert not (tmp_path / "twistd.pid").exists()


def test_daemon_that_fails_in_construction_says_so_and_leaves_no_pid_file(
    start: Callable[..., NodeProcess], tmp_path: Path
) -> None:
    node = start(*PORTS).wait_ready()
    failed = daemon(tmp_path, *PORTS, "--data-dir", str(node.directory / "data"))
    assert failed.returncode == 1
    assert "hypercache: cannot start: " in failed.stderr
    assert "in use" in failed.stderr
    assert not (tmp_path / "twistd.pid").exists()
    assert "Traceback" not in (tmp_path / "twistd.log").read_text()


# Service manager


def test_sd_notify_reports_ready_watchdog_reloading_and_stopping(
    start: Callable[..., NodeProcess], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place = tmp_path / "notify"
    heard: list[str] = []
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(place))
        manager.settimeout(PATIENCE_SECONDS)

        def hear(wanted: str) -> None:
            """Wait for a notification that contains `wanted`."""
            while wanted not in (message := manager.recv(4096).decode()).split("\n"):
                heard.append(message)
            heard.append(message)

        monkeypatch.setenv("NOTIFY_SOCKET", str(place))
        monkeypatch.setenv("WATCHDOG_USEC", "200000")
        node = start(*PORTS)
        hear("READY=1")
        assert any(message.startswith("EXTEND_TIMEOUT_USEC=") for message in heard)
        node.wait_ready()
        for _ in range(3):
            hear("WATCHDOG=1")
        node.process.send_signal(signal.SIGHUP)
        hear("RELOADING=1")
        assert re.fullmatch(r"RELOADING=1\nMONOTONIC_USEC=\d+", heard[-1])
        hear("READY=1")
        node.process.terminate()
        hear("STOPPING=1")
        node.process.wait(PATIENCE_SECONDS)


# Probes


class Loading(NodeProcess):
    """A node that never finishes loading its stores."""

    script = """
from twisted.internet.defer import Deferred
from twisted.scripts.twistd import run
from hypercache.roles.wiring.persistence import LocalPersistence
LocalPersistence.start = lambda self: Deferred()
run()"""
    twistd = (sys.executable, "-c", script)


def test_probes_are_answered_while_stores_are_loading(start: Callable[..., NodeProcess]) -> None:
    port = free_port()
    start("--resp", "0", "--listen", "0", "--admin", str(port), kind=Loading)
    wait_until(lambda: answers(port), what="the port for operators")
    starting = {"status": "starting", "waits_for": "its stores"}
    assert probe(port, "/health/live") == (200, starting)
    assert probe(port, "/health/ready") == (503, starting)
    assert probe(port, "/health") == (503, starting)
    assert probe(port, "/stats")[0] == 200


def test_node_that_answers_clusterdown_is_live_but_not_ready(start: Callable[..., NodeProcess]) -> None:
    nobody = free_port()
    lost = start(*PORTS, "--join", f"127.0.0.1:{nobody}").wait_ready()
    port = int(lost.admin.rpartition(":")[2])
    with redis.Redis(port=lost.resp_port) as client, pytest.raises(redis.exceptions.ClusterDownError):
        client.set("k", "v")
    assert probe(port, "/health/live")[0] == 200
    assert probe(port, "/health/ready") == (503, {"status": "not serving", "reason": "it has not joined the cluster yet"})
    # /health stays 200: a partitioned node should not be restarted.
    assert probe(port, "/health")[0] == 200


def test_a_node_that_is_cut_off_is_not_ready_until_others_are_back(start: Callable[..., NodeProcess]) -> None:
    one = start(*PORTS).wait_ready()
    port = int(one.admin.rpartition(":")[2])
    two = start(*PORTS, "--join", one.cluster).wait_ready()
    wait_until(lambda: len(probe(port, "/status")[1]["voters"]) == 2, what="two voters")
    wait_until(lambda: probe(port, "/health/ready")[0] == 200, what="a node that serves")
    two.kill()
    wait_until(lambda: probe(port, "/health/ready")[0] == 503, what="a node that knows that it is cut off")
    assert "a majority of the voters" in probe(port, "/health/ready")[1]["reason"]
    assert probe(port, "/health/live")[0] == 200
    two.start()
    wait_until(lambda: probe(port, "/health/ready")[0] == 200, what="a node that serves again")


# The ready line


@pytest.mark.parametrize("what", ["another address", "a password", "TLS with certificates of clients", "a socket", "plain", "TLS"])
def test_redis_cli_hint_in_the_ready_line_works_verbatim(start: Callable[..., NodeProcess], tmp_path: Path, what: str) -> None:
    program("redis-cli", "redis-tools")
    files = TestAuthority(tmp_path / "an authority").node(1)
    tls = ("--set", f"resp_tls.certificate={files.certificate}", "--set", f"resp_tls.key={files.key}")
    options = {
        "plain": ("--resp", "0"),
        "another address": ("--resp", "127.0.0.2:0"),
        "a password": ("--resp", "0", "--set", "resp.password=secret"),
        "TLS": ("--resp", "0", *tls),
        "TLS with certificates of clients": (
            *("--resp", "0", *tls),
            *("--set", f"resp_tls.ca={files.ca}", "--set", "resp_tls.clients=require"),
        ),
        "a socket": ("--resp", f"unix:{tmp_path / 'socket'}"),
    }[what]
    node = start("--listen", "0", "--admin", "off", *options)
    said(node, "; try: ")
    hint = re.findall(r"; try: (redis-cli .*)", node.log.read_text())[0]
    answer = subprocess.run(hint, shell=True, input="secret\n", capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert answer.stdout.strip().endswith("PONG"), (hint, answer)
    assert "secret" not in hint
    assert os.fspath(tmp_path) not in hint or what != "plain"
