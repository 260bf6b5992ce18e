"""Real replicas and tools at a single node: users, files, limits, and what is left out."""

import re
import select
import signal
import socket
import subprocess
import threading
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from hypercache.limits import MIB
from tests.conftest import TESTS, wait_until
from tests.cycles.test_commands import started
from tests.external_replicas.servers import Listener, ask, replica_servers
from tests.harness.processes import ProcessCluster
from tests.transfer.data import FAR, contents, fill, hypercache

pytestmark = [pytest.mark.trial, pytest.mark.process]


@pytest.fixture
def replicas(tmp_path):
    with replica_servers(tmp_path) as servers:
        yield servers


@pytest.fixture
def new_node(tmp_path):
    """A function that starts a cluster of one node with some settings."""
    with ExitStack() as stack:

        def start(*settings, name="cluster"):
            cluster = stack.enter_context(ProcessCluster(tmp_path / name, *settings))
            cluster.add()
            cluster.wait_ready(1)
            return cluster.node(1)

        yield start


def write_other_types(port, prefix):
    ask(port, "JSON.SET", f"{prefix}:document", "$", '{"a":[1,"b"]}')
    ask(port, "BF.ADD", f"{prefix}:bloom", "a")
    ask(port, "CF.ADD", f"{prefix}:cuckoo", "a")


def test_user_of_the_guide_can_follow(new_node, replicas):
    guide, port = (TESTS.parent / "docs/guide/redis-replicas.md").read_text(), new_node().resp_at
    fill(port)
    ask(port, *re.search(r"^ACL SETUSER .*", guide, re.MULTILINE)[0].split())
    ask(port, "ACL", "SETUSER", "default", "-psync", "-sync", "-replconf")
    replicas.ask(*re.search(r"^CONFIG SET masteruser .*", guide, re.MULTILINE)[0].split())
    replicas.follow(port)
    ask(port, "SET", "later", "v")
    replicas.assert_equal(port)
    assert ask(port, "ACL", "LOG") == []


def test_files_of_the_command_line_clients_and_of_a_client_without_eof_are_valid(new_node, replicas):
    port = new_node("resp.replica_exclude=json,filters,field-ttls").resp_at
    fill(port)
    ask(port, "HSETEX", "fields", "PXAT", FAR, "FIELDS", 1, "f", "v")
    expected = contents(port)
    write_other_types(port, "other")
    with closing(Listener(port)) as listener:
        collected = listener.file
    for server in replicas:
        file, programs = server.directory / "dump.rdb", Path(server.program)
        client = programs.with_name(programs.name.replace("server", "cli"))
        for option, keys in (("--rdb", expected), ("--functions-rdb", {}), ("", expected)):
            server.kill()
            if option:
                subprocess.run([client, "-p", str(port), option, file], check=True, capture_output=True, timeout=60)
            else:
                file.write_bytes(collected)
            subprocess.run([programs.with_name("redis-check-rdb"), file], check=True, capture_output=True, timeout=60)
            server.start()
            assert contents(server.port) == keys, (server.name, option)
            assert server.ask("FCALL", "hello", 0) == b"hello"


def test_servers_log_the_refusal_keep_their_data_and_follow_once_the_cause_is_gone(new_node, replicas):
    node = new_node()
    ask(node.resp_at, "JSON.SET", "document", "$", "1")
    replicas.ask("SET", "own", "v")
    replicas.ask("REPLICAOF", "127.0.0.1", node.resp_at)
    wait_until(lambda: all(re.search("would lack JSON documents.*resp.replica_exclude", each.log) for each in replicas))
    assert replicas.ask("KEYS", "*") == [[b"own"]] * 3
    client = Path(replicas[0].program).with_name("redis-cli")
    saved = subprocess.run([client, "-p", str(node.resp_at), "--rdb", "-"], check=False, capture_output=True, timeout=60)
    assert (saved.returncode, b"would lack JSON documents" in saved.stderr) == (1, True)
    ask(node.resp_at, "DEL", "document")
    replicas.wait_linked()


def test_keys_that_are_excluded_are_counted(new_node, replicas):
    port = new_node("resp.replica_exclude=json,filters").resp_at
    write_other_types(port, "copied")
    ask(port, "SET", "streamed:bloom", "a string at first")
    replicas.follow(port)
    ask(port, "DEL", "streamed:bloom")
    write_other_types(port, "streamed")
    ask(port, "BF.ADD", "copied:bloom", "b")
    wait_until(lambda: [each["left_out"] for each in replicas.reports()] == ["6"] * 3)
    wait_until(lambda: replicas.ask("DBSIZE") == [0] * 3)
    ask(port, "DEL", *ask(port, "KEYS", "*"))
    wait_until(lambda: [each["left_out"] for each in replicas.reports()] == ["0"] * 3)
    replicas.assert_equal(port)


def test_documents_and_filters_are_sent_in_the_formats_of_their_modules_if_the_replica_supports_them(new_node, tmp_path):
    port, target = new_node("resp.replica_supports=json,filters").resp_at, new_node(name="target").resp_at
    ask(port, "JSON.SET", "copied", "$", '{"a":[1,"b"]}')
    ask(port, "BF.ADD", "filter", "a")
    with closing(Listener(port)) as listener:
        ask(port, "JSON.SET", "streamed", "$", "[1.5,null]")
        (restore,) = [each for each in listener.commands() if each[0] == b"RESTORE"]
        (tmp_path / "copy.rdb").write_bytes(listener.file)
    hypercache(target, "import", tmp_path / "copy.rdb")
    ask(target, *restore)
    assert ask(target, "BF.EXISTS", "filter", "a") == 1
    assert [ask(target, "JSON.GET", key) for key in ("copied", "streamed")] == [b'{"a":[1,"b"]}', b"[1.5,null]"]


def test_import_from_a_node_brings_filters_documents_and_field_ttls(new_node):
    source, target = new_node().resp_at, new_node(name="target").resp_at
    fill(source)
    write_other_types(source, "other")
    ask(source, "HSETEX", "fields", "PXAT", FAR, "FIELDS", 1, "f", "v")
    hypercache(target, "import", "--from", f"redis://127.0.0.1:{source}")
    hypercache(target, "compare", "--from", f"redis://127.0.0.1:{source}", "--ttl-tolerance", 0)


def test_idle_timeout_closes_no_replica(new_node, replicas):
    port = new_node("resp.idle_timeout=1").resp_at
    replicas.follow(port)
    with closing(Listener(port)) as listener:
        for _ in range(2):
            with socket.create_connection(("127.0.0.1", port), 60) as idle:
                assert not idle.recv(1)
        listener.commands()
    replicas.assert_equal(port)
    assert not [each.name for each in replicas if re.search("Connection with (master|primary) lost", each.log)]


def test_frozen_replicas_delay_no_client_and_get_a_full_copy_after_an_overflow(new_node, replicas):
    node = new_node("resp.replica_buffer=8MiB", "resp.replica_backlog=1MiB")
    replicas.follow(node.resp_at)
    for each in replicas:
        each.process.send_signal(signal.SIGSTOP)
    write = "for i = 1, 10000 do redis.call('SET', i, ARGV[1]) end"
    wait_until(lambda: ask(node.resp_at, "EVAL", write, 0, bytes(100)) or not replicas.reports(), what="the overflow")
    assert "resp.replica_buffer" in node.log.read_text()
    for each in replicas:
        each.process.send_signal(signal.SIGCONT)
    wait_until(lambda: replicas.full_copies == [2] * 3)
    replicas.assert_equal(node.resp_at)


class Relay:
    """Forwards connections to a port. After ``limit`` bytes from there, a connection stalls until the server has gone."""

    def __init__(self, target):
        self.limit, self.stalled, self._target = float("inf"), [], target
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._forward, args=(self._listener.accept()[0],), daemon=True).start()

    def _forward(self, client):
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", self._target)) as server:
            size = 0
            while data := (source := select.select([client, server], [], [])[0][0]).recv(1 << 16):
                size += len(data)
                if size < self.limit:
                    (server if source is client else client).sendall(data)
                elif client not in self.stalled:
                    self.stalled.append(client)

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()


def test_node_that_loses_its_data_during_a_full_copy_cannot_erase_the_replicas(new_node, replicas):
    node = new_node("persistence.mode=none")
    ask(node.resp_at, "MSET", *(word for number in range(1000) for word in (number, bytes(range(256)) * 4)))
    with closing(Relay(node.resp_at)) as relay:
        replicas.follow(relay.port)
        relay.limit = MIB // 4
        ask(node.resp_at, "CONFIG", "SET", "import-mode", "yes")
        wait_until(lambda: not any(each.is_linked for each in replicas))
        relay.stalled.clear()
        ask(node.resp_at, "CONFIG", "SET", "import-mode", "no")
        wait_until(lambda: len(relay.stalled) == 3 and replicas.full_copies == [2] * 3, what="the start of the full copies")
        node.kill()
        node.start()
        wait_until(lambda: all("may have lost data" in each.log for each in replicas) or replicas.full_copies != [2] * 3)
        assert (replicas.full_copies, replicas.ask("DBSIZE")) == ([2] * 3, [1000] * 3)


def test_replica_that_has_gone_leaves_no_cycle(replicas, tmp_path):
    with started(tmp_path / "probed", ["node"]) as servers:
        port = servers.cluster.node(1).resp_at
        fill(port)
        servers.cycles()
        replicas.follow(port)
        with closing(Listener(port)) as listener:
            ask(port, "RPUSH", "list700", "more")
            listener.commands()
        replicas.follow(port)
        replicas.ask("REPLICAOF", "NO", "ONE")
        # This ends the streams, which would be kept for 60 s.
        ask(port, "CONFIG", "SET", "import-mode", "yes")
        wait_until(lambda: not replicas.reports())
        assert not servers.cycles()
