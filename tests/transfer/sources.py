"""Real Redis and Valkey servers as sources of an import: replicas, clusters, a load, and an import in a thread."""

import contextlib
import os
import random
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis

from hypercache.transfer.connection import Connection, Server, parse_info
from hypercache.transfer.psync.replica import Replica
from hypercache.transfer.report import Report
from tests.conftest import PATIENCE_SECONDS, free_port, wait_until
from tests.transfer.test_follow import run, source_server, url


def info(port, section="default"):
    return parse_info(run(port, f"INFO {section}"))


def wait_for_replica(replica):
    wait_until(lambda: info(replica).get("master_link_status") == "up")
    primary = int(info(replica)["master_port"])
    offset = int(info(primary)["master_repl_offset"])
    wait_until(lambda: int(info(replica)["master_repl_offset"]) >= offset)


@contextlib.contextmanager
def frozen(port):
    process = int(info(port)["process_id"])
    os.kill(process, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(process, signal.SIGCONT)


class Servers(contextlib.ExitStack):
    def __init__(self, binary, directory):
        super().__init__()
        self.binary, self.directory = binary, directory
        self.nodes = {}  # the members of the cluster, with their bus ports

    def start(self, *options):
        return self.enter_context(source_server(self.directory / str(free_port()), *options, binary=self.binary))

    def pair(self, *options):
        primary = self.start(*options)
        replica = self.start("--replicaof", "127.0.0.1", str(primary), *options)
        wait_for_replica(replica)
        return primary, replica

    def node(self, slots="", *, primary=None):
        """Add a node to the cluster."""
        bus = free_port()
        options = ("--cluster-enabled", "yes", "--cluster-port", str(bus), "--repl-backlog-size", "16mb")
        port = self.start(*options, "--enable-debug-command", "yes")
        run(port, f"CLUSTER SET-CONFIG-EPOCH {len(self.nodes) + 1 if slots else 0}")
        if slots:
            run(port, f"CLUSTER ADDSLOTSRANGE {slots}")
        for other, other_bus in self.nodes.items():
            run(port, f"CLUSTER MEET 127.0.0.1 {other} {other_bus}")
        self.nodes[port] = bus
        self.agree()
        if primary:
            run(port, f"CLUSTER REPLICATE {node_id(primary)}")
            wait_for_replica(port)
            wait_until(lambda: all(f"slave {node_id(primary)}".encode() in run(each, "CLUSTER NODES") for each in self.nodes))
        return port

    def cluster(self):
        nodes = self.node("0 8191"), self.node("8192 16383")
        self.wait_until_ok()
        return nodes

    def agree(self):
        def view(port):
            lines = [each.split() for each in run(port, "CLUSTER NODES").decode().splitlines()]
            return frozenset((each[0], *each[8:]) for each in lines)

        wait_until(lambda: len(views := set(map(view, self.nodes))) == 1 and len(views.pop()) == len(self.nodes))

    def wait_until_ok(self):
        wait_until(lambda: all(b"state:ok" in run(each, "CLUSTER INFO") for each in self.nodes))

    def reshard(self, giver, taker, count):
        self.wait_until_ok()
        command = [Path(self.binary).with_name("redis-cli"), "--cluster", "reshard", f"127.0.0.1:{giver}", "--cluster-yes"]
        command += ["--cluster-from", node_id(giver), "--cluster-to", node_id(taker), "--cluster-slots", str(count)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout[-500:] + done.stderr
        self.agree()


def node_id(port):
    return run(port, "CLUSTER MYID").decode()


def ask(port, command):
    """Run a command in a cluster, following redirections. Return None if it cannot run now."""
    asking = []
    while True:
        try:
            return run(port, *asking, command)
        except (redis.exceptions.MovedError, redis.exceptions.AskError) as error:
            port, asking = error.port, [] if isinstance(error, redis.exceptions.MovedError) else ["ASKING"]
        except redis.exceptions.TryAgainError, redis.exceptions.ClusterDownError:
            return None


@contextlib.contextmanager
def writing(port, tags):
    """Keep changing keys with some hash tags, with commands that are not safe to repeat or to reorder."""
    writes = ["INCR {T}n:A", "RPUSH {T}list:A B", "LPOP {T}list:A", "COPY {T}n:A {T}n:B REPLACE", "DEL {T}n:A", "DEL {T}A"]
    rng, stop = random.Random(0), threading.Event()

    def write():
        while not stop.wait(0.002):
            command = rng.choice(writes).replace("{T}", rng.choice(tags))
            first, second = rng.sample(range(20), 2)
            ask(port, command.replace(":A", f":{first}").replace("}A", f"}}{first}").replace("B", str(second)))

    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        done.result()


def fill_slots(port, tags, count=50):
    for tag in tags:
        ask(port, "MSET " + " ".join(f"{tag}{i} {i}" for i in range(count)))
        ask(port, f"RPUSH {tag}long " + " ".join(map(str, range(600))))


class Import:
    """Follows a source in a thread."""

    def __init__(self, source, port, *, merge=False):
        self.report = Report()
        self._arguments = source, port, merge
        self._stop, self._pool = threading.Event(), ThreadPoolExecutor(1)
        self._idle_count = 0

    def __enter__(self):
        self._done = self._pool.submit(self._run, *self._arguments)
        self.catch_up()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._pool.shutdown()

    def _run(self, source, port, merge):
        def on_lag(lag, stale):
            self._idle_count += not lag and not stale

        with (
            Connection(Server(f"127.0.0.1:{port}")) as target,
            contextlib.closing(Replica(Server(url(source)), target, self.report)) as replica,
        ):
            replica.copy(merge=merge, follows=True)
            replica.follow(on_lag, self._stop.is_set)

    def catch_up(self):
        count = self._idle_count + 2
        wait_until(lambda: self._idle_count >= count or (self._done.done() and self._done.result()))

    def finish(self):
        """Stop, and return the notes other than ``in sync``."""
        self._stop.set()
        self._done.result(PATIENCE_SECONDS)
        assert not self.report.omitted
        assert self.report.notes[-1].startswith("in sync")
        return [each for each in self.report.notes if not each.startswith("in sync")]
