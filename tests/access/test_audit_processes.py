"""The audit log of real processes: its destinations, reloads, our own tools, and messages that many clients share."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from threading import Thread

import pytest

from tests.access.test_processes import events_in
from tests.access.tokens import SETTINGS, key
from tests.conftest import PATIENCE_SECONDS, NodeProcess, free_port, wait_until
from tests.harness.processes import ProcessCluster, SocketClient

pytestmark = pytest.mark.process

SCRIPT = "local n = redis.call('incr', KEYS[1]) if n % 3 == 0 then redis.pcall('flushdb', 'wrong') end return n"


def last_number(replies):
    return next(
        each for reply in reversed(replies) for each in (reply if isinstance(reply, list) else [reply]) if type(each) is int
    )


def test_each_of_equal_scripts_in_one_message_has_its_own_client(tmp_path):
    audit, script = tmp_path / "audit.log", ("EVAL", SCRIPT, 1, "key")
    settings = f"audit.file={audit}", "cluster.sharding=off", "persistence.mode=log", "persistence.fsync=always"
    with ProcessCluster(tmp_path, *settings) as cluster, ExitStack() as stack:
        node, proxy = (stack.enter_context(cluster.add(role=role).client()) for role in ("node", "proxy"))
        node.function_load(f"#!lua name=own\nredis.register_function('own', function(KEYS) {SCRIPT} end)")
        connections = [proxy.connection_pool.get_connection() for _ in range(7)]
        ids, expected = [], []
        for each in connections:
            each.send_command("CLIENT", "ID")
            ids.append(each.read_response())
            each.send_command("CLIENT", "SETNAME", ids[-1])
            each.read_response()

        def send_together(commands_of):
            """Return each client's replies. The proxy reads all requests in one round."""
            cluster.pause(2)
            os.waitid(os.P_PID, cluster.node(2).process.pid, os.WSTOPPED)
            for client, each in zip(ids, connections, strict=True):
                each.send_packed_command(each.pack_commands(commands_of(client)), check_health=False)
            cluster.resume(2)
            return [[each.read_response() for _ in commands_of(0)] for each in connections]

        for threshold in (10_000, 0):
            # With the threshold 0, the node runs all commands in Python.
            node.config_set("slowlog-log-slower-than", threshold)
            for commands in (
                [script],
                [script],
                [("FCALL", "own", 1, "key")],
                [("SET", "a", "b" * 100), ("SPOP", "missing", 2), script, ("GET", "a")],
            ):
                replies = send_together(lambda _, commands=commands: commands)
                numbers = sorted(zip(map(last_number, replies), ids, strict=True))
                expected += [client for number, client in numbers if number % 3 == 0]
            node.config_set("commandlog-request-larger-than", 0)
            node.execute_command("COMMANDLOG", "RESET", "large-request")
            send_together(lambda each: [("SET", "a", each), ("LPOS", "b", each), ("MULTI",), ("SET", "c", each), ("EXEC",)])

            def entries():
                found = node.execute_command("COMMANDLOG", "GET", -1, "large-request")
                return [(words[-1], name) for *_, words, _, name in found if words[0] in (b"SET", b"LPOS")]

            wait_until(lambda: all(name for _, name in entries()), what="the clients")
            assert sorted(entries()) == sorted([(b"%d" % each,) * 2 for each in ids] * 3)
        cluster.stop(2, 1)
    assert [each.get("client") for each in events_in(audit) if each.get("context") == "lua"] == expected


@pytest.mark.parametrize(
    ("file", "role"),
    [
        ("/dev/stdout", "node"),
        *(pytest.param(file, "node", marks=pytest.mark.trial) for file in ("stdout", "stderr", "/proc/self/fd/{}")),
        *(pytest.param(file, "proxy", marks=pytest.mark.trial) for file in ("/dev/stdout", "stderr", "/proc/self/fd/{}")),
    ],
)
def test_events_reach_a_socket_such_as_that_of_journald(tmp_path, file, role):
    journal, output = socket.socketpair()
    port, lines = free_port(), []
    reader = Thread(target=lambda: lines.extend(journal.makefile()))
    with journal, ProcessCluster(tmp_path) as cluster:
        command = [*NodeProcess.twistd, "-n", "--pidfile=", "hypercache", role, f"--resp={port}", "--listen=0", "--admin=off"]
        command += [f"--data-dir={tmp_path / 'data'}", f"--set=audit.file={file.format(output.fileno())}"]
        if role == "proxy":
            command += [f"--join=127.0.0.1:{cluster.add().cluster_at}", "--set=proxy.workers=2"]
        with output:
            process = subprocess.Popen(command, stdout=output, stderr=output, pass_fds=[output.fileno()], cwd=tmp_path)
        reader.start()
        try:
            wait_until(lambda: any(" ready" in each for each in lines), what="the start")
            for _ in range(2):
                client = SocketClient(port)
                assert client.ask("FLUSHALL") == b"OK"
                client.close()
        finally:
            process.terminate()
            process.wait(PATIENCE_SECONDS)
            reader.join(PATIENCE_SECONDS)
    events = [json.loads(each) for each in lines if each.startswith("{")]
    assert [(each["command"], each["outcome"]) for each in events] == [("flushall", "ok")] * 2


def test_refused_token_names_its_owner_only_if_its_signature_is_valid(tmp_path):
    (tmp_path / "keys").write_text(key("a").pem)
    settings = f"jwt.keys={tmp_path / 'keys'}", "jwt.users=alice=billing", f"audit.file={tmp_path / 'audit.log'}"
    with ProcessCluster(tmp_path, *SETTINGS, *settings) as cluster:
        cluster.add()
        client = cluster.client(1)
        for claims in ({"exp": 1}, {"exp": int(time.time()) - 1}, {"nbf": 2**33}, {"aud": "other"}, {"sub": "mallory"}):
            client.ask("AUTH", key("a").token(**{"sub": "alice"} | claims))
        client.ask("HELLO", 3, "AUTH", "default", key("b").token(sub="alice", exp=1))
        client.ask("AUTH", "reader", key("a").token(sub="alice", exp=1))
        client.ask("AUTH", "default", "wrong")
        cluster.stop(1)
    assert [(each.get("user"), each.get("subject")) for each in events_in(tmp_path / "audit.log")] == [
        *[("billing", "alice")] * 4,
        (None, "mallory"),
        (None, None),
        ("reader", "alice"),
        ("default", None),
    ]


def test_reload_and_shutdown_are_logged_and_our_tools_cause_no_denial(tmp_path):
    audit, config = tmp_path / "audit.log", tmp_path / "node.toml"
    config.write_text('[resp]\npassword = "hidden 1"\n')
    node = NodeProcess(tmp_path, f"--config={config}", f"--set=audit.file={audit}", "--resp=0", "--listen=0", "--admin=0")
    try:
        node.wait_ready()
        tool, url = Path(sys.executable).with_name("hypercache"), f"--url=redis://:hidden%201@{node.resp}"
        subprocess.run([tool, "status", url], check=True, capture_output=True)
        # The wrong kind of port.
        subprocess.run([tool, "status", f"--admin={node.resp}"], check=False, capture_output=True)
        config.write_text('[resp]\npassword = "hidden 2"\n')
        node.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "settings reloaded" in node.log.read_text(), what="the reload")
        client = SocketClient(node.resp_port)
        assert client.ask("AUTH", "hidden 2") == b"OK"
        client.ask("SHUTDOWN")
        client.close()
        node.process.wait(PATIENCE_SECONDS)
    finally:
        node.kill()
    *of_tools, reload, _, shutdown = events_in(audit)
    assert {each["event"] for each in of_tools} <= {"login", "command"}
    assert (reload["event"], reload["arguments"], reload["outcome"]) == ("reload", ["resp.password"], "ok")
    assert (shutdown["command"], shutdown["outcome"], "hidden" in audit.read_text()) == ("shutdown", "ok", False)
