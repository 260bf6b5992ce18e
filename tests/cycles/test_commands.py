"""No command leaves a reference cycle that holds data.

A node collects garbage rarely, and by the number of objects instead of their size. So the data that a cycle holds stays in memory,
outside ``maxmemory``.
"""

import json
import os
import shutil
import socket
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.resp.replies import bulks
from tests.conftest import wait_until
from tests.cycles import probe
from tests.cycles.sessions import PLACEHOLDERS, SESSIONS, STOPPING, requests_of
from tests.harness.processes import ProcessCluster, SocketClient
from tests.resp.data_commands import COMMANDS, STATES
from tests.resp.families import FAMILIES, LATER
from tests.search.nodes import simulated

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

ROOT = Path(__file__).parents[2]
EXAMPLES = sorted((ROOT / "examples").glob("*/src"))
PLACES = ["alone", "async", "quorum", "raft", "proxy"]

# The requests of each table, and those that lead to each of its states.
TABLES = {"strings": (COMMANDS, list(STATES.values()))} | {
    name: (family.requests(), [family.preparations(state) for state in family.states])
    for name, family in {**FAMILIES, **LATER}.items()
}
COVERED = [
    *(args for requests, _ in TABLES.values() for args in requests),
    *(args for name in SESSIONS for args in requests_of(name)),
]


def without_case(names: Iterable[str]) -> set[str]:
    """Return the commands and subcommands that no request calls. The test of HELP finds its own."""
    called = {name.lower() for args in COVERED for name in (args[0], b"|".join(args[:2]))}
    return {name for name in names if name.encode() not in called and not name.endswith("|help")} - STOPPING


def test_every_command_has_a_case() -> None:
    table = simulated(1).node(1).server.table
    assert not without_case(each.name for entry in table.commands.values() for each in (entry, *entry.subcommands.values()))


class Servers:
    """Real processes that report their cycles."""

    def __init__(self, cluster: ProcessCluster, probes: list[Any]) -> None:
        self.cluster = cluster
        self._probes = probes

    def cycles(self) -> dict[str, int]:
        """Return the objects in the cycles since the last call."""
        for each in self._probes:
            each.write(b"?")
        return {name: count for each in self._probes for name, count in json.loads(each.readline()).items()}


@contextmanager
def started(directory: Path, roles: list[str], *settings: str) -> Iterator[Servers]:
    (plugins := directory / "site" / "hypercache" / "plugins").mkdir(parents=True)
    shutil.copy(ROOT / "tests" / "plugins" / "async_plugin.py", plugins)
    (directory / "site" / "sitecustomize.py").write_text(Path(probe.__file__).read_text() + "start()")
    with ExitStack() as stack:
        # The path of a Unix socket must be short.
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        cluster = stack.enter_context(ProcessCluster(directory, "plugins.strict=true", *settings))
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONPATH", os.pathsep.join(map(str, (directory / "site", *EXAMPLES))))
            patch.setenv(probe.FOLDER_VARIABLE, folder)
            for role in roles:
                cluster.add(role=role)
            cluster.wait_ready(*range(1, len(roles) + 1))
        probes = []
        for member in cluster.members:
            connection = stack.enter_context(socket.socket(socket.AF_UNIX))
            connection.connect(f"{folder}/{member.process.pid}")
            probes.append(stack.enter_context(connection.makefile("rwb", 0)))
        yield Servers(cluster, probes)


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    with started(tmp_path_factory.mktemp("cycles"), ["node"], "persistence.mode=log") as servers:
        yield servers


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    with started(tmp_path_factory.mktemp("cycles"), ["node", "node", "node", "proxy"]) as servers:
        for level in ("async", "quorum", "raft"):
            options = ("SHARDING", "on") if level == "async" else ()
            assert servers.cluster.ask(1, "HYPERCACHE.STORE", "CREATE", level, "LEVEL", level, *options) == b"OK"
        yield servers


class Place:
    """A store, and the server through which clients use it."""

    def __init__(self, servers: Servers, number: int, store: str) -> None:
        self.cycles = servers.cycles
        self.port = servers.cluster.node(number).resp_at
        self.store = store

    def connect(self) -> closing[SocketClient]:
        client = SocketClient(self.port)
        assert client.ask("SELECT", self.store) == b"OK"
        return closing(client)

    def assert_no_cycles(self) -> None:
        found = self.cycles()
        assert not found, " ".join(name for name in found if not name.startswith("builtins."))

    def flush(self) -> None:
        with self.connect() as client:
            assert client.ask("FLUSHDB") == b"OK"


@pytest.fixture(params=PLACES)
def place(request: pytest.FixtureRequest) -> Place:
    name = request.param
    if name == "alone":
        found = Place(request.getfixturevalue("alone"), 1, "0")
    else:
        found = Place(request.getfixturevalue("cluster"), *((4, "async") if name == "proxy" else (2, name)))
    found.flush()
    found.cycles()
    return found


def with_invalid_arguments(args: list[bytes]) -> list[list[bytes]]:
    """Return the request with one argument replaced, for each argument, and with one more."""
    return [[*args[:index], b"\xff[", *args[index + 1 :]] for index in range(1, len(args) + 1)]


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize("name", SESSIONS)
def test_session_leaves_no_cycle(name: str, place: Place, request: pytest.FixtureRequest) -> None:
    values = dict(PLACEHOLDERS)
    if name == "migrate":
        other = request.getfixturevalue("cluster" if request.node.callspec.params["place"] == "alone" else "alone")
        values[b"@port"] = b"%d" % other.cluster.node(1).resp_at
    with place.connect() as client, place.connect() as careless:
        careless.ask("SADD", b"\xff[", "a key of another type")
        for words in requests_of(name):
            args = [values.get(word, word) for word in words]
            if isinstance(reply := client.ask(*args), bytes):
                values[b"@" + args[0]] = reply
            # MIGRATE would look up an invalid host.
            for each in with_invalid_arguments(args) if args[0] not in (b"migrate", b"quit") else ():
                careless.ask(*each)
    place.flush()
    place.assert_no_cycles()


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize("name", TABLES)
def test_data_commands_leave_no_cycle(name: str, place: Place) -> None:
    """Run each request in one of the states in turn: alone, in a transaction, and in a script."""
    requests, states = TABLES[name]
    with place.connect() as client:
        for number, args in enumerate(requests):
            variants = [args], [[b"MULTI"], args, [b"EXEC"]], [[b"EVAL", b"return redis.call(unpack(ARGV))", b"1", b"K", *args]]
            for each in ([b"DEL", b"K", b"L"], *states[number % len(states)], *variants[0], *variants[1 + number % 2]):
                client.ask(*each)
    place.flush()
    place.assert_no_cycles()


@pytest.mark.process
@pytest.mark.slow
def test_help_leaves_no_cycle_and_every_command_of_the_server_has_a_case(place: Place) -> None:
    with place.connect() as client:
        names = [each.decode() for each in client.ask("COMMAND", "LIST")]
        assert {"lookup.find", "echo.reverse", "json.set"} <= {*names}
        assert not without_case(name for name in names if not name.startswith("t."))
        for name in names:
            assert not name.endswith("|help") or isinstance(client.ask(*name.split("|")), list)
    place.assert_no_cycles()


@pytest.mark.process
@pytest.mark.slow
def test_client_that_disconnects_leaves_no_cycle(place: Place) -> None:
    unfinished = [b"BLPOP Q 0", b"WAIT 9 0", b"WATCH K\r\nMULTI\r\nSET K v", b"SUBSCRIBE c", b"*2\r\n$3\r\nGET\r\n$99", b"*1\r\nx"]
    with place.connect() as client:
        for data in unfinished:
            with socket.create_connection(("127.0.0.1", place.port)) as connection:
                connection.sendall(
                    bulks([b"CLIENT", b"SETNAME", b"leaving"]) + bulks([b"SELECT", place.store.encode()]) + data + b"\r\n"
                )
                assert connection.recv(1)
        wait_until(lambda: b"name=leaving" not in client.ask("CLIENT", "LIST"), what="the disconnections")
    place.assert_no_cycles()


@pytest.mark.process
@pytest.mark.slow
def test_serving_a_blocked_client_leaves_no_cycle(place: Place) -> None:
    with place.connect() as client, place.connect() as worker, ThreadPoolExecutor(1) as pool:
        job = pool.submit(worker.ask, "BLPOP", "jobs", 0)
        wait_until(lambda: b"blocked_clients:1" in client.ask("INFO", "clients"), what="the blocked client")
        client.ask("RPUSH", "jobs", "a")
        assert job.result() == [b"jobs", b"a"]
    place.assert_no_cycles()


@pytest.mark.process
@pytest.mark.slow
def test_conflicting_scripts_and_transactions_leave_no_cycle(cluster: Servers) -> None:
    def work(number: int) -> None:
        with Place(cluster, number, "raft").connect() as client:
            for _ in range(20):
                client.ask("EVAL", "return redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) + 1)", 1, "hot")
                for words in ("WATCH hot", "MULTI", "INCR hot", "EXEC", "JSON.SET doc $ 1", "JSON.NUMINCRBY doc $ 1"):
                    client.ask(*words.split())

    place = Place(cluster, 1, "raft")
    place.cycles()
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, (1, 2, 3, 4)))
    place.assert_no_cycles()


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize("setting", ["loading.loader=greeter", "persistence.mode=storage"])
def test_loading_a_key_leaves_no_cycle(setting: str, tmp_path: Path) -> None:
    with started(tmp_path, ["node", "storage"] if "storage" in setting else ["node"], setting) as servers:
        place = Place(servers, 1, "0")
        with place.connect() as client:
            wait_until(lambda: client.ask("GET", "first") is None, what="the storage tier")
            place.cycles()
            assert client.ask("HSET", "stored", "f", "v") == 1
            assert client.ask("MGET", "greeting:Ann", "missing") == [b"Hello, Ann" if "greeter" in setting else None, None]
        place.assert_no_cycles()


@pytest.mark.process
@pytest.mark.slow
def test_changes_to_a_document_leave_no_cycle_even_without_memory(alone: Servers) -> None:
    place = Place(alone, 1, "0")
    with place.connect() as client:
        place.cycles()
        assert client.ask("JSON.SET", "article", "$", json.dumps({"text": "x" * 200_000})) == b"OK"
        assert [client.ask("JSON.SET", "article", "$.views", 1) for _ in range(1000)] == [b"OK"] * 1000
        assert client.ask("CONFIG", "SET", "maxmemory", 100_000, "maxmemory-policy", "noeviction") == b"OK"
        for words in ("JSON.SET article $.new 1", "BF.RESERVE B 0.001 1000000", "CF.ADD C a", "SET K v"):
            assert isinstance(client.ask(*words.split()), Exception)
        assert client.ask("CONFIG", "SET", "maxmemory", 0) == b"OK"
    place.assert_no_cycles()
