"""A proxy with workers, as real processes."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
from contextlib import ExitStack
from urllib.request import urlopen

import hiredis
import psutil
import pytest
import redis
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.resp.replies import bulks
from tests.certificates import TestAuthority
from tests.conftest import PATIENCE_SECONDS, ProxyProcess, free_port, wait_until
from tests.harness.cluster import encoded
from tests.harness.processes import Member, ProcessCluster, member_key

pytestmark = [pytest.mark.process, pytest.mark.slow]
trial = pytest.mark.trial


class Proxy(Member):
    """A proxy whose cluster port is 0, so that its workers take free ports."""

    def __init__(self, directory, *options):
        self.role, self.options = "proxy", options
        self.resp_at, self.admin_at = free_port(), free_port()
        self._connections = ExitStack()
        super(Member, self).__init__(directory, *self._arguments(options))

    def _arguments(self, options):
        ports = [f"resp.listen={self.resp_at}", "cluster.listen=0", f"admin.listen={self.admin_at}"]
        return [*(f"--set={each}" for each in ports), *options]

    def restart(self, *options):
        self._options = self._arguments([*self.options[:1], *options])
        self.start()
        self.wait_ready()

    def close(self):
        self._connections.close()
        self.kill()

    def workers(self):
        return self.page("/stats")["workers"]

    def pids(self):
        return [each["pid"] for each in self.workers().values()]

    def metric(self, name):
        with urlopen(f"http://127.0.0.1:{self.admin_at}/metrics", timeout=PATIENCE_SECONDS) as answer:
            return float(re.search(rf"^{re.escape(name)} (\S+)$", answer.read().decode(), re.MULTILINE)[1])

    def connect(self):
        return Connection(self._connections.enter_context(socket.create_connection(("127.0.0.1", self.resp_at), PATIENCE_SECONDS)))

    def pair(self, *login):
        """Return a connection to worker 1 and one to worker 2."""
        wait_until(lambda: all(each["ready"] for each in self.workers().values()), what="the workers' readiness")
        found = {}

        def has_both():
            connection = self.connect()
            assert not login or connection.ask(*login) == b"OK"
            found[connection.info("proxy")["worker"]] = connection
            return len(found) == 2

        wait_until(has_both)
        return found["1"], found["2"]


class Connection:
    def __init__(self, connected):
        self.socket = connected
        self._reader = hiredis.Reader()

    def send(self, *command):
        self.socket.sendall(bulks(encoded(command)))

    def read(self):
        while (reply := self._reader.gets()) is False:
            if not (data := self.socket.recv(1 << 16)):
                return "closed"
            self._reader.feed(data)
        return reply

    def ask(self, *command):
        self.send(*command)
        return self.read()

    def info(self, *sections):
        return dict(line.split(":", 1) for line in self.ask("INFO", *sections).decode().splitlines() if ":" in line)

    def listed(self, *filters):
        return [int(each) for each in re.findall(rb"^id=(\d+)", self.ask("CLIENT", "LIST", *filters), re.MULTILINE)]


def join(node):
    return f"--join=127.0.0.1:{node.cluster_at}"


def members(node):
    return {each["name"]: each["state"] for each in node.page("/status")["members"] if each["name"].startswith("p")}


def is_gone(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    directory = tmp_path_factory.mktemp("workers")
    with ProcessCluster(directory) as cluster, ExitStack() as stack:
        proxy = Proxy(directory / "proxy", join(cluster.add()), "--workers=2")
        stack.callback(proxy.close)
        yield proxy.wait_ready()


@pytest.fixture
def node(tmp_path):
    with ProcessCluster(tmp_path) as cluster:
        yield cluster.add()


@pytest.fixture
def start(tmp_path):
    """Return a function that starts the proxy ``p`` in front of a node."""
    with ExitStack() as stack:

        def start(node, *options):
            proxy = Proxy(tmp_path / "proxy", join(node), "--name=p", *options)
            stack.callback(proxy.close)
            return proxy

        yield start


# One server for its clients


def test_workers_take_turns_and_serve_the_same_keys_on_compiled_paths(shared):
    assert len({shared.connect().info("proxy")["worker"] for _ in range(2)}) == 2
    one, two = shared.pair()
    assert one.ask("SET", "k", "v") == b"OK"
    assert two.ask("GET", "k") == b"v"
    assert two.ask("EVALSHA", one.ask("SCRIPT", "LOAD", "return 7"), 0) == 7
    assert two.ask("SUBSCRIBE", "news") == [b"subscribe", b"news", 1]
    assert one.ask("PUBLISH", "news", "m") == 1
    assert two.read() == [b"message", b"news", b"m"]
    assert {each["compiled"] for each in shared.page("/stats")["paths"].values()} == {1}
    assert shared.log.read_text().count(" ready: ") == 1


def test_client_list_has_the_clients_of_all_workers_with_increasing_ids(shared):
    connections = [shared.connect() for _ in range(4)]
    ids = [each.ask("CLIENT", "ID") for each in connections]
    assert ids == sorted(set(ids))
    for each in connections:
        assert each.ask("CLIENT", "SETNAME", "listed") == b"OK"
    assert connections[0].listed("NAME", "listed") == ids
    connections[1].ask("HELLO", 3)
    assert connections[1].listed("ID", *ids[:2]) == ids[:2]
    assert "syntax" in str(connections[0].ask("CLIENT", "LIST", "NONSENSE", 1))


def test_client_kill_reaches_other_workers(shared):
    one, two = shared.pair()
    assert one.ask("CLIENT", "KILL", "ID", two.ask("CLIENT", "ID")) == 1
    assert two.read() == "closed"
    one, two = shared.pair()
    address = f"127.0.0.1:{two.socket.getsockname()[1]}"
    assert one.ask("CLIENT", "KILL", address) == b"OK"
    assert two.read() == "closed"
    assert str(one.ask("CLIENT", "KILL", address)) == "ERR No such client"


def test_a_client_that_kills_itself_gets_the_total_first(shared):
    one, two = shared.pair()
    assert one.ask("CLIENT", "KILL", "ID", one.ask("CLIENT", "ID"), two.ask("CLIENT", "ID"), "SKIPME", "no") == 2
    assert (one.read(), two.read()) == ("closed", "closed")


def test_a_transaction_covers_all_workers(shared):
    one, two = shared.pair()
    other = two.ask("CLIENT", "ID")
    for command in (["MULTI"], ["CLIENT", "LIST", "ID", other], ["CLIENT", "KILL", "ID", other]):
        one.ask(*command)
    listed, killed = one.ask("EXEC")
    assert (listed.split()[0], killed) == (b"id=%d" % other, 1)
    assert two.read() == "closed"


def test_client_unblock_and_pause_reach_other_workers(shared):
    one, two = shared.pair()
    blocked = two.ask("CLIENT", "ID")
    two.send("BLPOP", "empty", 0)
    wait_until(lambda: one.ask("CLIENT", "UNBLOCK", blocked) == 1)
    assert two.read() is None
    assert one.ask("CLIENT", "PAUSE", 60_000, "WRITE") == b"OK"
    assert two.info("clients")["paused_actions"] == "write"
    assert one.ask("CLIENT", "UNPAUSE") == b"OK"
    assert two.info("clients")["paused_actions"] == "none"


@pytest.mark.parametrize("mode", [(), ("BCAST", "PREFIX", "tracked")], ids=["default", "broadcast"])
@pytest.mark.parametrize("protocol", [2, 3])
def test_invalidations_are_redirected_to_another_worker(shared, protocol, mode):
    reader, target = shared.pair()
    assert reader.ask("GET", "warm") is None
    target_id = target.ask("CLIENT", "ID")
    assert reader.ask("CLIENT", "TRACKING", "on", "REDIRECT", target_id, *mode) == b"OK"
    assert reader.ask("CLIENT", "GETREDIR") == target_id
    target.ask("HELLO", 3) if protocol == 3 else target.ask("SUBSCRIBE", "__redis__:invalidate")
    head = [b"invalidate"] if protocol == 3 else [b"message", b"__redis__:invalidate"]
    reader.ask("GET", "tracked")
    assert shared.connect().ask("SET", "tracked", 1) == b"OK"
    assert target.read() == [*head, [b"tracked"]]
    assert reader.ask("CLIENT", "TRACKING", "off") == b"OK"


@pytest.mark.parametrize("mode", [(), ("BCAST",)], ids=["default", "broadcast"])
def test_a_flush_is_redirected_to_another_worker(shared, mode):
    reader, target = shared.pair()
    target.ask("HELLO", 3)
    assert reader.ask("CLIENT", "TRACKING", "on", "REDIRECT", target.ask("CLIENT", "ID"), *mode) == b"OK"
    reader.ask("GET", "flushed")
    assert shared.connect().ask("FLUSHALL") == b"OK"
    assert target.read() == [b"invalidate", None]
    assert reader.ask("CLIENT", "TRACKING", "off") == b"OK"


def test_a_redirect_target_must_exist_and_its_loss_is_reported(shared):
    reader, target = shared.pair()
    reader.ask("HELLO", 3)
    target_id = target.ask("CLIENT", "ID")
    assert reader.ask("CLIENT", "TRACKING", "on", "REDIRECT", target_id) == b"OK"
    reader.ask("GET", "lost")
    assert reader.ask("CLIENT", "KILL", "ID", target_id) == 1
    shared.connect().ask("SET", "lost", 1)
    assert reader.read() == [b"tracking-redir-broken", target_id]
    for missing in (target_id, 63, -1):
        assert "does not exist" in str(reader.ask("CLIENT", "TRACKING", "on", "REDIRECT", missing))


@trial
def test_nodes_and_workers_reach_each_others_clients(node, start):
    proxy = start(node, "--workers=2").wait_ready()
    with socket.create_connection(("127.0.0.1", node.resp_at), PATIENCE_SECONDS) as connected:
        at_node, (one, two) = Connection(connected), proxy.pair()
        ids = [each.ask("CLIENT", "ID") for each in (at_node, one, two)]
        assert set(ids) <= set(one.listed())
        assert at_node.listed("ID", *ids) == sorted(ids)
        two.ask("HELLO", 3)
        assert at_node.ask("CLIENT", "TRACKING", "on", "REDIRECT", ids[2]) == b"OK"
        assert (at_node.ask("GET", "k"), one.ask("SET", "k", 1), two.read()) == (None, b"OK", [b"invalidate", [b"k"]])
        assert (at_node.ask("CLIENT", "KILL", "ID", ids[2]), two.read()) == (1, "closed")
        assert (one.ask("CLIENT", "KILL", f"127.0.0.1:{connected.getsockname()[1]}"), at_node.read()) == (b"OK", "closed")


def test_info_metrics_and_the_slow_log_cover_all_workers(shared):
    one, two = shared.pair()
    assert one.ask("CONFIG", "RESETSTAT") == b"OK"
    assert one.ask("CONFIG", "SET", "slowlog-log-slower-than", 0) == b"OK"
    assert (one.ask("ECHO", "one"), two.ask("ECHO", "two")) == (b"one", b"two")
    assert two.ask("CONFIG", "SET", "slowlog-log-slower-than", 10**9) == b"OK"
    assert {b"one", b"two"} <= {entry[3][-1] for entry in one.ask("SLOWLOG", "GET", -1)}
    limited = shared.connect()
    assert one.ask("ACL", "SETUSER", "limited", "on", "nopass", "+slowlog") == limited.ask("AUTH", "limited", "any") == b"OK"
    assert [entry[3] for entry in limited.ask("SLOWLOG", "GET", -1) if entry[3][0] == b"ECHO"] == [[b"ECHO", b"(redacted)"]] * 2
    assert one.ask("CLIENT", "KILL", "USER", "limited") == 1
    assert (len(one.ask("SLOWLOG", "GET", 1)), one.ask("SLOWLOG", "RESET"), two.ask("SLOWLOG", "LEN")) == (1, b"OK", 0)
    first, second = one.info("all"), two.info("all")
    assert first["cmdstat_echo"].startswith("calls=2,")
    assert int(first["connected_clients"]) == len(one.listed()) == shared.metric("hypercache_clients")
    assert (first["run_id"], first["tcp_port"], first["workers"]) == (second["run_id"], str(shared.resp_at), "2")
    assert int(first["process_id"]) == shared.process.pid
    assert shared.metric('hypercache_commands_total{command="echo"}') == 2
    assert shared.metric('hypercache_command_seconds_count{command="echo"}') == 2
    assert shared.metric('hypercache_worker_ready{worker="2"}') == 1
    # The supervisor has 3 links and each worker has 3.
    assert sum(shared.page("/stats")["links"]["states"].values()) >= 9
    one.ask("SUBSCRIBE", "counted")
    two.ask("PUBLISH", "counted", "m")
    assert shared.metric('hypercache_messages_sent_total{type="Publish"}') >= 1


# Supervision


@trial
def test_a_dead_worker_returns_as_the_same_member_with_the_current_settings(cluster, start, tmp_path):
    key = member_key(tmp_path)
    node = cluster.add(*key)
    config = tmp_path / "proxy.toml"
    config.write_text("[proxy]\nworkers = 2\n")
    proxy = start(node, f"--config={config}", *(f"--set={each}" for each in key)).wait_ready()
    one, two = proxy.pair()
    (tmp_path / "password").write_text("sesame\n")
    config.write_text(f"[proxy]\nworkers = 3\n[resp]\nidle_timeout = 700\npassword_file = '{tmp_path}/password'\n")
    proxy.process.send_signal(signal.SIGHUP)
    wait_until(lambda: proxy.log.read_text().count("settings reloaded") == 3, what="the reload in all processes")
    assert "proxy.workers" in proxy.log.read_text().partition("settings reloaded")[2]
    one, two = proxy.pair("AUTH", "sesame")
    assert one.ask("CONFIG", "SET", "maxclients", 77, "maxmemory-samples", 9) == b"OK"
    expected = [b"maxclients", b"77", b"maxmemory-samples", b"9", b"timeout", b"700"]
    assert two.ask("CONFIG", "GET", "maxclients", "maxmemory-samples", "timeout") == expected
    last_id, _ = two.ask("CLIENT", "ID"), two.ask("ECHO", "counted")
    before, pid = {each["id"] for each in node.page("/status")["members"]}, proxy.pids()[1]

    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: proxy.pids()[1] != pid)
    assert proxy.is_ready()
    assert proxy.client(password="sesame").set("k", "v")
    one, two = proxy.pair("AUTH", "sesame")
    assert two.ask("CLIENT", "ID") > last_id
    assert two.ask("CONFIG", "GET", "maxclients", "maxmemory-samples", "timeout") == expected
    assert proxy.metric('hypercache_worker_restarts_total{worker="2"}') == 1
    assert proxy.metric('hypercache_commands_total{command="echo"}') == 1
    assert {each["id"] for each in node.page("/status")["members"]} == before


@trial
def test_a_worker_that_keeps_failing_is_restarted_with_growing_delays(node, start):
    proxy = start(node, "--workers=1").wait_ready()
    identity = proxy.directory / "data" / "workers" / "1"
    shutil.rmtree(identity)
    identity.touch()
    os.kill(proxy.pids()[0], signal.SIGKILL)
    wait_until(lambda: "restarting it in 0.4 s" in proxy.log.read_text())
    assert re.findall(r"restarting it in (\S+) s", proxy.log.read_text())[:3] == ["0.1", "0.2", "0.4"]
    assert proxy.page("/health/ready") == {"status": "not serving", "reason": "worker 1: it is not running"}
    waiting = proxy.connect()
    waiting.send("PING")
    identity.unlink()
    assert waiting.read() == b"PONG"


@trial
def test_a_frozen_worker_gets_no_clients_and_is_replaced(node, start):
    proxy = start(node, "--workers=2", "--set=resp.client_scope=node").wait_ready()
    one, _ = proxy.pair()
    pid = proxy.pids()[1]
    os.kill(pid, signal.SIGSTOP)
    assert str(one.ask("CLIENT", "LIST")) == "ERR worker 2: it does not respond"
    wait_until(lambda: not proxy.workers()["2"]["ready"])
    assert [proxy.connect().info("proxy")["worker"] for _ in range(2)] == ["1", "1"]
    wait_until(lambda: is_gone(pid))
    proxy.pair()


@trial
def test_sigterm_lets_all_workers_finish_and_sigkill_leaves_no_orphans(node, start):
    proxy = start(node, "--workers=2").wait_ready()
    pids, connections = proxy.pids(), proxy.pair()
    assert proxy.terminate() == -signal.SIGTERM
    assert all(map(is_gone, pids))
    assert [each.read() for each in connections] == ["closed", "closed"]
    assert len(re.findall(r"worker \d: HyperCache proxy p-w\d stopped", proxy.log.read_text())) == 2
    assert not re.search("#error|#critical|Traceback", proxy.log.read_text())
    proxy.restart("--workers=2")
    pids = proxy.pids()
    os.kill(pids[0], signal.SIGSTOP)
    proxy.kill()
    wait_until(lambda: all(map(is_gone, pids)))


@trial
def test_a_workers_port_in_use_ends_the_start_with_one_line(node, tmp_path):
    with socket.create_server(("127.0.0.1", port := free_port())):
        options = ["--resp=0", "--admin=off", f"--listen={port - 1}", "--workers=1", join(node)]
        proxy = ProxyProcess(tmp_path / "proxy", *options)
        assert proxy.process.wait(PATIENCE_SECONDS) == 1
    assert f"cannot start: worker 1: cluster.listen: cannot listen on 127.0.0.1:{port}" in proxy.log.read_text()
    assert not re.search("Traceback|restarting", proxy.log.read_text())


@trial
def test_a_daemon_notifies_systemd_once_and_logs_for_its_workers(node, tmp_path):
    path = tmp_path / "resp.sock"
    command = [
        *ProxyProcess.twistd,
        "--pidfile=pid",
        "--logfile=log",
        "--rundir=.",
        "hypercache",
        "proxy",
        "--workers=2",
        join(node),
    ]
    command += [f"--resp=unix:{path}", "--listen=0", "--admin=off", "--data-dir=data", "--set=log.format=json"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(PATIENCE_SECONDS)
        subprocess.run(command, cwd=tmp_path, env=os.environ | {"NOTIFY_SOCKET": manager.getsockname()}, check=True, timeout=60)
        pid = int((tmp_path / "pid").read_text())
        try:
            while manager.recv(100) != b"READY=1":
                pass
            assert {redis.Redis(unix_socket_path=str(path)).info("proxy")["worker"] for _ in range(2)} == {1, 2}
        finally:
            os.kill(pid, signal.SIGTERM)
        wait_until(lambda: is_gone(pid))
        manager.setblocking(False)
        later = []
        with pytest.raises(BlockingIOError):
            later.extend(iter(lambda: manager.recv(100), None))
    assert [each for each in later if not each.startswith(b"EXTEND")] == [b"STOPPING=1"]
    assert "worker 2: accepting clients" in [json.loads(line)["message"] for line in (tmp_path / "log").read_text().splitlines()]
    assert (tmp_path / "data" / "workers" / "2").is_dir()


# Membership


@trial
def test_former_workers_leave_the_cluster(node, start):
    proxy = start(node, "--workers=2", "--set=node.id=77").wait_ready()
    everyone = dict.fromkeys(("p", "p-w1", "p-w2"), "up")
    wait_until(lambda: members(node) == everyone)
    for options, names in ((["--workers=1"], {"p", "p-w1"}), ([], {"p"}), (["--workers=2"], everyone.keys())):
        proxy.terminate()
        proxy.restart("--name=p", *options)
        wait_until(lambda names=names: members(node) == dict.fromkeys(names, "up"), what=f"the members {names}")
        assert re.findall(r".*#(?:error|critical)].*", proxy.log.read_text()) == []
    # As a pod does, which has a fixed id and no volume.
    proxy.kill()
    shutil.rmtree(proxy.directory / "data")
    proxy.restart("--name=p", "--workers=2", "--set=node.id=77")
    assert proxy.pair()[1].ask("SET", "k", "v") == b"OK"
    assert len(node.page("/status")["members"]) == 4


@trial
@pytest.mark.parametrize("is_running", [True, False], ids=["running", "dead"])
def test_removing_a_proxy_removes_its_workers(node, start, is_running):
    proxy = start(node, "--workers=2", "--set=node.id=77").wait_ready()
    if not is_running:
        proxy.kill()
    assert node.client().execute_command("HYPERCACHE.NODE", "REMOVE", 77)
    proxy.process.wait(PATIENCE_SECONDS)
    wait_until(lambda: not members(node))


@trial
def test_workers_use_the_certificates_of_their_proxy(start, tmp_path):
    with ProcessCluster(tmp_path, "security.auth=mtls", tls=True) as cluster:
        first = cluster.add()
        (tmp_path / "clients").mkdir()
        files = TestAuthority(tmp_path / "clients").node(1)
        settings = [*cluster._tls_settings(2), "security.auth=mtls", f"resp_tls.certificate={files.certificate}"]
        proxy = start(first, "--workers=2", *(f"--set={each}" for each in (*settings, f"resp_tls.key={files.key}"))).wait_ready()
        clients = [proxy.client(ssl=True, ssl_cert_reqs="none", ssl_check_hostname=False) for _ in range(2)]
        assert [each.incr("k") for each in clients] == [1, 2]
        assert {each.info("proxy")["worker"] for each in clients} == {1, 2}
        assert proxy.is_ready()


@trial
def test_workers_use_the_key_of_their_proxy(start, tmp_path):
    own, every = tmp_path / "own.keys", tmp_path / "every.keys"
    assert CliRunner().invoke(main, ["keygen", str(own), "--node", "77"]).exit_code == 0
    shutil.copy(own, every)
    assert CliRunner().invoke(main, ["keygen", str(every)]).exit_code == 0
    with ProcessCluster(tmp_path, "security.auth=hmac", f"security.key_file={every}") as cluster:
        settings = ["--set=security.auth=hmac", f"--set=security.key_file={own}", "--set=node.id=77"]
        proxy = start(cluster.add(), "--workers=2", *settings).wait_ready()
        assert [each.ask("INCR", "k") for each in proxy.pair()] == [1, 2]
