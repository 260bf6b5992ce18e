"""Shared fixtures and helpers: real Redis servers and node processes."""

import contextlib
import itertools
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import zlib
from collections import deque
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import settings
from twisted.logger import formatEvent, globalLogPublisher

from hypercache.roles.process.tuning import gc_paused
from hypercache.wire import SCHEMA
from hypercache.wire.message import declare
from tests import FEW_SLOTS
from tests.cluster.network import Network

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

READY = re.compile(r"ready: resp (\S+), cluster (\S+), admin (\S+?)(?:;|$)", re.MULTILINE)
# Use the same examples in every run. No deadline: a busy machine can preempt a test at any point.
settings.register_profile("steady", deadline=None, derandomize=True, max_examples=50)
settings.load_profile("steady")

TESTS = Path(__file__).parent
CLUSTERS = {
    "blocking",
    "cluster",
    "external_replicas",
    "harness",
    "proxy",
    "raft_driver",
    "raft_stores",
    "read_only",
    "replication",
    "routing",
    "serving",
    "storage_tier",
    "testing",
}
"""Test folders that start in-process clusters. Most of their work is proportional to the number of slots."""

PATIENCE_SECONDS = 180.0
"""Timeout for waits. They normally end quickly, but can take this long on a loaded machine."""

BUILD_SECONDS = 1800.0
"""Timeout for builds and installs."""


def pytest_configure() -> None:
    """Rename a variable that nodes and tools would reject as an unknown setting."""
    if os.environ.pop("HYPERCACHE_REQUIRE_SERVERS", ""):
        os.environ["REQUIRE_SERVERS"] = "1"


def pytest_sessionstart() -> None:
    """Generate all codecs. The first message of a type takes another path, so results would depend on the order of the tests."""
    for message in SCHEMA:
        declare(message)


def pytest_report_header(config: pytest.Config) -> list[str]:
    seed = config.getoption("--seed")
    return [] if seed is None else [f"again: --seed {seed}"]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="also run what takes long")
    parser.addoption("--seed", type=int, help="of what goes wrong in trials")
    parser.addoption("--sample", type=int, default=1, metavar="N", help="run one in N tests, the same ones each time")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector away from the collected tests. Each full pass over them would pause a test for about a second."""
    with gc_paused():
        return (yield)


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """With FEW_SLOTS, collect only the tests that start clusters."""
    return True if FEW_SLOTS and collection_path.parent == TESTS and collection_path.name not in CLUSTERS else None


@pytest.hookimpl(tryfirst=True)  # -m must see the marks added here
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Add the marks that follow from others, and apply --long and --sample."""
    for item in items:
        marks = {mark.name for mark in item.iter_markers()}
        # The files in tests/released are frozen, so they cannot be given a mark.
        is_slow = "slow" in marks or (item.path.parent.name == "released" and "process" in marks)
        if is_slow and "trial" not in marks:
            item.add_marker(pytest.mark.deterministic)
        if any(mark.name in ("long", "deterministic", "new_seeds", "ecosystem", "pods") for mark in item.iter_markers()):
            item.add_marker(pytest.mark.trial)
    is_long, sample = config.getoption("--long"), config.getoption("--sample")
    omitted = {item for item in items if ("long" in item.keywords and not is_long) or zlib.crc32(item.nodeid.encode()) % sample}
    if omitted:
        config.hook.pytest_deselected(items=list(omitted))
        items[:] = [item for item in items if item not in omitted]
    for item in items:
        if item.nodeid.split("/")[1] in CLUSTERS and "process" not in item.keywords and "all_slots" not in item.keywords:
            item.add_marker(pytest.mark.few_slots)
    # Run the slow process tests and simulations first, so that the short tests keep all workers busy until the end.
    items.sort(key=lambda item: "process" not in item.keywords and item.path.parent.name not in ("chaos", "testing"))


def seeds(count: int, tried: int, *marks: pytest.MarkDecorator) -> list[Any]:
    """Return `tried` seeds: the first `count` have `marks`, and the rest run in `make deterministic`."""
    return [pytest.param(seed, marks=marks if seed < count else pytest.mark.deterministic) for seed in range(tried)]


def program(name: str, package: str) -> str:
    """Return a program's path. If it is missing, skip the test, or fail it in CI."""
    path = shutil.which(name)
    if path is None:
        reason = f"{name} is not installed (Debian package {package})"
        if os.environ.get("REQUIRE_SERVERS"):
            pytest.fail(reason)
        pytest.skip(reason)
    return path


def wait_until(condition: Callable[[], object], seconds: float = PATIENCE_SECONDS, what: str = "the condition") -> None:
    """Wait for a condition; fail at a deadline."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            pytest.fail(f"{what} did not come true within {seconds:g} s")
        time.sleep(0.02)


WORKERS_COUNT = 16
_given_ports: deque[int] = deque(maxlen=300)


def free_port() -> int:
    """Return an unused port below the ephemeral range, so it stays free until a test listens on it.

    The port 10,000 higher, which Redis Cluster uses for its bus, is never returned either.
    Each worker has its own ports and does not repeat recent ones, because they may not be bound yet.
    """
    while True:
        port = random.SystemRandom().randrange(10_000 + _OWN_SHARE, 20_000, WORKERS_COUNT)
        if port in _given_ports:
            continue
        _given_ports.append(port)
        if _is_free(port):
            return port


_BLOCK_PORTS_COUNT = 8
_BLOCKS = range(30_000, 32_560, _BLOCK_PORTS_COUNT * WORKERS_COUNT)
# The order is random, because other test runs on this machine use the same blocks.
_blocks = itertools.cycle(random.SystemRandom().sample(_BLOCKS, len(_BLOCKS)))


def free_port_block() -> int:
    """Like `free_port`, for a proxy whose workers listen on the following ports. No other test gets the next 7."""
    while True:
        first = next(_blocks) + _OWN_SHARE * _BLOCK_PORTS_COUNT
        if all(map(_is_free, range(first, first + _BLOCK_PORTS_COUNT))):
            return first


def _claim_ports() -> int:
    """Return which share of the ports is this process's. An abstract socket keeps other test runs on this machine from it."""
    for share in range(WORKERS_COUNT):
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as claim:
            claim.bind(f"\0hypercache test ports {share}")
            claim.detach()
            return share
    return int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:]) % WORKERS_COUNT


_OWN_SHARE = _claim_ports()


def _is_free(port: int) -> bool:
    with contextlib.suppress(OSError), socket.socket() as probe:
        probe.bind(("127.0.0.1", port))
        return True
    return False


class NodeProcess:
    """A node in its own process.

    Attributes:
        role: the subcommand of `twistd hypercache`.
        twistd: the command that starts the node.
    """

    role = "node"
    twistd: tuple[str, ...] = (str(Path(sys.executable).with_name("twistd")),)

    def __init__(self, directory: Path, *options: str) -> None:
        self.directory = directory
        self.log = directory / "log"
        self._options = options
        directory.mkdir(parents=True, exist_ok=True)
        self.start()

    def start(self) -> None:
        command = [*self.twistd, "-n", "--pidfile=", "hypercache", self.role]
        command += ["--data-dir", str(self.directory / "data"), *self._options]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, cwd=self.directory)

    def wait_ready(self) -> NodeProcess:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while (match := READY.search(self.log.read_text())) is None:
            if self.process.poll() is not None or time.monotonic() > deadline:
                pytest.fail(f"the node did not get ready:\n{self.log.read_text()}")
            time.sleep(0.02)
        self.resp, self.cluster, self.admin = match.groups()
        return self

    @property
    def resp_port(self) -> int:
        return int(self.resp.rpartition(":")[2])

    @property
    def cluster_clients_port(self) -> int:
        """The port for Redis Cluster clients."""
        found = re.search(r"for clients of Redis Cluster \S+:(\d+)", self.log.read_text())
        assert found is not None
        return int(found[1])

    @property
    def cluster_port(self) -> int:
        return int(self.cluster.rpartition(":")[2])

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def terminate(self) -> int:
        self.process.terminate()
        return self.process.wait(PATIENCE_SECONDS)

    def copy_data(self, to: Path) -> None:
        """Copy the data like a volume snapshot. The node is paused, because it renames and removes files while it runs."""
        self.process.send_signal(signal.SIGSTOP)
        try:
            os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)
            shutil.copytree(self.directory / "data", to)
        finally:
            self.process.send_signal(signal.SIGCONT)


class ProxyProcess(NodeProcess):
    """A proxy in its own process."""

    role = "proxy"


@pytest.fixture
def start_node(tmp_path: Path) -> Iterator[Callable[..., NodeProcess]]:
    """Return a function that starts nodes. They are killed when the test ends."""
    nodes: list[NodeProcess] = []

    def start(*options: str, name: str | None = None, resp: str = "0", listen: str = "0") -> NodeProcess:
        directory = tmp_path / (name or f"node{len(nodes)}")
        node = NodeProcess(directory, "--resp", resp, "--listen", listen, "--admin", "off", *options)
        nodes.append(node)
        return node.wait_ready()

    yield start
    for node in nodes:
        if node.process.poll() is None:
            node.kill()


@pytest.fixture
def net(tmp_path: Path) -> Iterator[Network]:
    """Return an in-memory network for in-process nodes."""
    network = Network(tmp_path)
    yield network
    network.close()


@pytest.fixture
def log_lines() -> Iterator[list[str]]:
    """Return a list that collects log lines."""
    lines: list[str] = []

    def observe(event: dict[str, Any]) -> None:
        lines.append(formatEvent(event))

    globalLogPublisher.addObserver(observe)
    yield lines
    globalLogPublisher.removeObserver(observe)


@pytest.fixture
def seed(request: pytest.FixtureRequest) -> int:
    """Return the seed for randomized tests."""
    given: int | None = request.config.getoption("--seed")
    return 1 if given is None else given


@pytest.fixture(scope="session")
def redis_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """Start a real redis-server; return its port."""
    with redis_server(program("redis-server", "redis-server"), tmp_path_factory.mktemp("redis")) as port:
        yield port


NEWER_SERVERS = {"Redis": ("REDIS8_SERVER", "redis-server", (8, 8)), "Valkey": ("VALKEY9_SERVER", "valkey-server", (9, 1))}
"""The environment variable, the program and the oldest version: earlier ones parse some options differently."""


def newer_server(name: str) -> str:
    """Return the path of a current Redis or Valkey server, or skip the test."""
    variable, program, oldest = NEWER_SERVERS[name]
    installed = TESTS.parent / ".venv" / "servers" / program / "bin"
    path = os.environ.get(variable) or shutil.which(program, path=installed) or shutil.which(program)
    version = subprocess.run([path, "--version"], capture_output=True, text=True, check=True).stdout if path else ""
    found = re.match(rf"{name} server v=(\d+)\.(\d+)", version)
    if path is None or found is None or (int(found[1]), int(found[2])) < oldest:
        pytest.skip(f"{name} {oldest[0]}.{oldest[1]} or later is not installed: make newer-servers, or set {variable}")
    return path


def redis_8_10() -> str:
    """Return the path of the current Redis, or skip the test if that precedes 8.10, as the one of conda-forge does."""
    path = newer_server("Redis")
    if " v=8.8." in subprocess.run([path, "--version"], capture_output=True, text=True, check=True).stdout:
        pytest.skip("not applicable to Redis 8.8: set REDIS8_SERVER to a build of 8.10 or later")
    return path


@contextlib.contextmanager
def redis_server(server: str, directory: Path, *more: str) -> Iterator[int]:
    """Run a Redis or Valkey server in an empty directory; yield its port."""
    port = free_port()
    options = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", *more]
    # The server loads any data files in its working directory.
    process = subprocess.Popen([server, *options], stdout=subprocess.DEVNULL, cwd=directory)

    def answers() -> bool:
        try:
            socket.create_connection(("127.0.0.1", port), 1).close()
        except OSError:
            return False
        return True

    try:
        wait_until(answers, what="redis-server")
        yield port
    finally:
        process.terminate()
        process.wait(PATIENCE_SECONDS)
