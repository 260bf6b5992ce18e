"""CLUSTER replies compared with a real Redis Cluster, and used by real cluster clients."""

import shutil
import socketserver
import subprocess
import threading
from typing import TYPE_CHECKING, Any

import pytest
from redis.cluster import ClusterNode, RedisCluster

from hypercache.resp.topology import TopologyNode, format_node_id
from hypercache.ring import RingMember, SlotTable
from hypercache.slots import SLOTS, slot_of
from tests.conftest import free_port, program, wait_until
from tests.resp.exchange import EngineClient, SocketClient
from tests.resp.topologies import FixedTopology

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

OURS = (17, 23)


class RealCluster:
    """Two redis-servers that share the slots in a few ranges, leaving some unassigned."""

    def __init__(self, directory: Path) -> None:
        server = program("redis-server", "redis-server")
        self.ports = [free_port(), free_port()]
        self.bus_ports = [free_port(), free_port()]
        self.processes = []
        for port, bus_port in zip(self.ports, self.bus_ports, strict=True):
            home = directory / str(port)
            home.mkdir()
            options = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--dir", str(home)]
            options += ["--cluster-enabled", "yes", "--cluster-port", str(bus_port), "--cluster-require-full-coverage", "no"]
            self.processes.append(subprocess.Popen([server, *options], stdout=subprocess.DEVNULL))
        wait_until(lambda: all(map(_answers, self.ports)), what="redis-server")
        self.clients = [SocketClient(port) for port in self.ports]
        first, second = self.clients
        first.run("cluster", "addslotsrange", 0, 8000, 8002, 8002)
        second.run("cluster", "addslotsrange", 8003, 16382)
        first.run("cluster", "meet", "127.0.0.1", self.ports[1], self.bus_ports[1])
        self.ids = [client.run("cluster", "myid").split(b"\r\n")[1] for client in self.clients]
        wait_until(lambda: all(b"cluster_size:2" in client.run("cluster", "info") for client in self.clients), 20)

    def topology(self, own: int) -> FixedTopology:
        nodes = [
            TopologyNode(node_id, "127.0.0.1", port, bus_port, is_self=node_id == OURS[own])
            for node_id, port, bus_port in zip(OURS, self.ports, self.bus_ports, strict=True)
        ]
        primaries = [OURS[0]] * 8001 + [0] + [OURS[0]] + [OURS[1]] * 8380 + [0]
        assert len(primaries) == SLOTS
        return FixedTopology(OURS[own], nodes, primaries)

    def ours(self, answer: bytes) -> bytes:
        """Replace the Redis node IDs in a reply with ours."""
        for theirs, node_id in zip(self.ids, OURS, strict=True):
            answer = answer.replace(theirs, format_node_id(node_id))
        return answer

    def stop(self) -> None:
        for client in self.clients:
            client.close()
        for process in self.processes:
            process.terminate()
            process.wait(10)


def _answers(port: int) -> bool:
    try:
        client = SocketClient(port)
    except OSError:
        return False
    client.close()
    return True


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    cluster = RealCluster(tmp_path_factory.mktemp("redis-cluster"))
    yield cluster
    cluster.stop()


def pair(real: RealCluster, resp: int, own: int = 0) -> tuple[EngineClient, SocketClient]:
    ours, theirs = EngineClient(), real.clients[own]
    ours.session.clustered = True
    ours.server.cluster.topology = real.topology(own)
    for client in (ours, theirs):
        client.run("hello", resp)
    return ours, theirs


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("own", [0, 1])
def test_cluster_slots_matches_redis(real: RealCluster, own: int, resp: int) -> None:
    ours, theirs = pair(real, resp, own)
    assert ours.run("cluster", "slots") == real.ours(theirs.run("cluster", "slots"))
    assert ours.run("cluster", "myid") == real.ours(theirs.run("cluster", "myid"))


@pytest.mark.parametrize("resp", [2, 3])
def test_cluster_shards_matches_redis(real: RealCluster, resp: int) -> None:
    ours, theirs = pair(real, resp)
    head = b"*4\r\n$5\r\nslots\r\n" if resp == 2 else b"%2\r\n$5\r\nslots\r\n"
    answers = [client.run("cluster", "shards").split(head) for client in (ours, theirs)]
    assert answers[0][0] == answers[1][0]
    # Redis returns the shards in no particular order.
    assert sorted(answers[0][1:]) == sorted(map(real.ours, answers[1][1:]))


@pytest.mark.parametrize("resp", [2, 3])
def test_cluster_nodes_matches_redis_except_epochs_and_pings(real: RealCluster, resp: int) -> None:
    ours, theirs = pair(real, resp)

    def lines(client: EngineClient | SocketClient) -> tuple[bytes, list[list[bytes]]]:
        answer = real.ours(client.run("cluster", "nodes"))
        head, _, body = answer.partition(b"\r\n")
        fields = [line.split(b" ") for line in sorted(body[:-2].removeprefix(b"txt:").splitlines())]
        return head[:1], [[*line[:4], *line[7:]] for line in fields]

    assert lines(ours) == lines(theirs)


@pytest.mark.parametrize("resp", [2, 3])
def test_cluster_info_fields_match_redis(real: RealCluster, resp: int) -> None:
    ours, theirs = pair(real, resp)

    def fields(client: EngineClient | SocketClient) -> dict[bytes, bytes]:
        return dict(line.split(b":", 1) for line in client.run("cluster", "info").split(b"\r\n") if b"cluster_" in line[:8])

    shown, expected = fields(ours), fields(theirs)
    assert list(shown) == [name for name in expected if name in shown]
    for name in (b"cluster_known_nodes", b"cluster_size"):
        assert shown[name] == expected[name]


REQUESTS = (
    "cluster keyslot a{b}c",
    "cluster keyslot",
    "cluster countkeysinslot 5",
    "cluster countkeysinslot x",
    "cluster countkeysinslot 16384",
    "cluster countkeysinslot -1",
    "cluster getkeysinslot 5 10",
    "cluster getkeysinslot 5 -1",
    "cluster getkeysinslot 5 x",
    "cluster getkeysinslot x 5",
    "cluster getkeysinslot 16384 1",
    "cluster getkeysinslot 5",
    "cluster replicas x",
    "cluster count-failure-reports x",
    "cluster slots x",
    "cluster nosuch",
    "cluster",
    "readonly",
    "readonly x",
    "readwrite",
    "asking",
    "asking x",
    "wait 0 0",
    "wait x 0",
    "wait 0 x",
    "wait 0 -1",
    "wait 1 20",
    "wait 0",
)


@pytest.mark.parametrize("resp", [2, 3])
def test_other_cluster_commands_match_redis(real: RealCluster, resp: int) -> None:
    ours, theirs = pair(real, resp)
    for request in REQUESTS:
        assert ours.run(*request.split()) == real.ours(theirs.run(*request.split())), request
    for node_id, theirs_id in zip(OURS, real.ids, strict=True):
        for name in ("replicas", "count-failure-reports"):
            assert ours.run("cluster", name, format_node_id(node_id)) == theirs.run("cluster", name, theirs_id)


class Served(socketserver.ThreadingTCPServer):
    """TCP server for one engine; processes one read at a time."""

    daemon_threads = True
    block_on_close = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.client = EngineClient()
        self.lock = threading.Lock()
        self.port: int = self.server_address[1]
        self.thread = threading.Thread(target=self.serve_forever, args=(0.01,))
        self.thread.start()

    def stop(self) -> None:
        self.shutdown()
        self.server_close()
        self.thread.join()


class _Connection(socketserver.BaseRequestHandler):
    server: Served

    def handle(self) -> None:
        from hypercache.resp import RequestParser, Session, engine_for

        served = self.server.client
        session = Session(1, served.keyspace, served.server, served.now_ms)
        session.clustered = True
        engine = engine_for(session, served.server.table, RequestParser())
        while data := self.request.recv(1 << 16):
            with self.server.lock:
                answer = engine.feed(data, served.now_ms)
            self.request.sendall(answer)


@pytest.fixture
def three() -> Iterator[list[Served]]:
    """Three independent nodes that neither forward nor redirect requests."""
    servers = [Served() for _ in range(3)]
    table = SlotTable.of([RingMember(number, 128) for number in (1, 2, 3)], 3)
    primaries = [replicas[0] for replicas in table.lists]
    for own, server in enumerate(servers, 1):
        nodes = [TopologyNode(number, "127.0.0.1", each.port, is_self=number == own) for number, each in enumerate(servers, 1)]
        server.client.server.cluster.topology = FixedTopology(own, nodes, primaries)
    yield servers
    for server in servers:
        server.stop()


def keys_of(servers: list[Served]) -> list[set[bytes]]:
    stores = [server.client.keyspace.by_index(0) for server in servers]
    return [set(store.keys()) if store is not None else set() for store in stores]


@pytest.mark.medium
@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_sends_each_key_to_the_primary_of_its_slot(three: list[Served], protocol: int) -> None:
    client: Any = RedisCluster(
        startup_nodes=[ClusterNode("127.0.0.1", three[1].port)], protocol=protocol, require_full_coverage=True
    )
    try:
        keys = [b"key:%d" % number for number in range(300)]
        for key in keys:
            client.set(key, key)
        table = three[0].client.server.cluster.topology
        assert table is not None
        for number, held in enumerate(keys_of(three), 1):
            assert held == {key for key in keys if table.primaries[slot_of(key)] == number}
            assert held
        assert client.mget_nonatomic(*keys) == keys
        assert len(client.get_primaries()) == 3
        assert client.cluster_info()["cluster_state"] == "ok"
        assert len(client.cluster_nodes()) == 3
        assert client.cluster_keyslot("foo") == 12182
    finally:
        client.close()


@pytest.mark.medium
def test_redis_cli_and_redis_benchmark_work_in_cluster_mode(three: list[Served]) -> None:
    cli = program("redis-cli", "redis-tools")
    port = str(three[0].port)
    told = subprocess.run([cli, "-c", "-p", port, "cluster", "nodes"], capture_output=True, text=True, check=True, timeout=30)
    assert len(told.stdout.strip().splitlines()) == 3
    benchmark = shutil.which("redis-benchmark")
    if benchmark is None:
        pytest.skip("redis-benchmark is not installed (Debian package redis-tools)")
    options = ["-p", port, "--cluster", "-t", "set", "-n", "600", "-c", "6", "-r", "100000", "-q"]
    ended = subprocess.run([benchmark, *options], capture_output=True, text=True, check=False, timeout=60)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "error" not in (ended.stdout + ended.stderr).lower()
    topology = three[0].client.server.cluster.topology
    assert topology is not None
    for number, held in enumerate(keys_of(three), 1):
        assert held
        assert {topology.primaries[slot_of(key)] for key in held} == {number}
