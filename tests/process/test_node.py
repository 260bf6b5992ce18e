"""End-to-end tests of real nodes with twistd, redis-cli, redis-py and raw sockets."""

import contextlib
import random
import signal
import socket
import struct
import subprocess
import sys
import threading
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import redis

from hypercache.wire import Decoder
from hypercache.wire.codes import Status
from hypercache.wire.events import Event
from hypercache.wire.header import HEADER, MAGIC_NUMBER, frame
from hypercache.wire.messages import (
    GenericError,
    HashRingQuery,
    HashRingUpdate,
    Heartbeat,
    HeartbeatResponse,
    NodeJoinRequest,
    ReplicateData,
    ReplicateResponse,
)
from tests.conftest import PATIENCE_SECONDS, NodeProcess, program, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

pytestmark = pytest.mark.process


def client_of(node: NodeProcess) -> redis.Redis:
    return redis.Redis(port=node.resp_port, socket_timeout=PATIENCE_SECONDS)


class BasePeer:
    """A raw socket that speaks only version 0x01."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self.decoder = Decoder()
        self.events: list[Event] = []

    def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    def take(self, count: int) -> list[Event]:
        """Return the next events."""
        while len(self.events) < count:
            data = self.socket.recv(1 << 16)
            assert data, f"closed after {self.events}"
            self.events += self.decoder.feed(data)
        taken, self.events = self.events[:count], self.events[count:]
        return taken

    def ask(self, data: bytes) -> Event:
        self.send(data)
        return self.take(1)[0]

    def is_closed(self) -> bool:
        with contextlib.suppress(ConnectionResetError):
            while self.socket.recv(1 << 16):
                pass
        return True


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    node = NodeProcess(tmp_path_factory.mktemp("node"), "--resp", "0", "--listen", "0", "--admin", "0").wait_ready()
    yield node
    node.kill()


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[NodeProcess]]:
    """Start three nodes, each joining the previous one. The first has a key before the others join."""
    nodes: list[NodeProcess] = []
    try:
        for number in range(3):
            join = ("--join", nodes[-1].cluster) if nodes else ()
            options = ("--resp", "0", "--listen", "0", "--admin", "off", "--set=cluster.sharding=on", *join)
            nodes.append(NodeProcess(tmp_path_factory.mktemp(f"node{number}"), *options).wait_ready())
            if not join:
                with client_of(nodes[0]) as client:
                    client.set("before", "1", ex=1000)
        yield nodes
    finally:
        for node in nodes:
            node.kill()


@pytest.fixture
def peer(node: NodeProcess) -> Iterator[BasePeer]:
    peer = BasePeer(node.cluster_port)
    yield peer
    peer.socket.close()


def test_redis_cli_and_redis_benchmark_work(node: NodeProcess) -> None:
    cli = [program("redis-cli", "redis-tools"), "-p", str(node.resp_port)]

    def run(*args: str) -> str:
        return subprocess.run([*cli, *args], capture_output=True, text=True, check=True).stdout.strip()

    assert run("set", "a", "b") == "OK"
    assert run("-3", "get", "a") == '"b"' or run("get", "a") == "b"
    benchmark = [program("redis-benchmark", "redis-tools"), "-p", str(node.resp_port), "-n", "2000", "-P", "16", "-q"]
    result = subprocess.run(
        [*benchmark, "-t", "ping,set,get,incr,mset"], capture_output=True, text=True, check=True, timeout=PATIENCE_SECONDS
    )
    assert "GET" in result.stdout
    assert "rror" not in result.stdout + result.stderr


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_works(node: NodeProcess, protocol: int) -> None:
    with redis.Redis(port=node.resp_port, protocol=protocol, decode_responses=True) as client:
        client.flushall()
        assert client.set("k", "v", ex=100, get=True) is None
        assert client.get("k") == "v"
        assert 0 < client.ttl("k") <= 100
        with client.pipeline(transaction=False) as pipe:
            for number in range(1000):
                pipe.set(f"p{number}", number)
            assert all(pipe.execute())
        assert len(list(client.scan_iter("p*", count=100))) == 1000
        assert client.config_get("maxmemory") == {"maxmemory": "0"}
        assert client.info("server")["redis_version"]
        assert client.client_list()
        assert client.memory_usage("k") > 0
        assert client.object("encoding", "k") == "embstr"


READ_BY_MONITORING = """
aof_enabled aof_last_write_status aof_rewrite_in_progress aof_rewrite_scheduled arch_bits async_loading blocked_clients
client_recent_max_input_buffer client_recent_max_output_buffer clients_in_timeout_table cluster_enabled configured_hz
connected_clients connected_slaves evicted_clients evicted_keys expired_keys hz instantaneous_input_kbps instantaneous_ops_per_sec
instantaneous_output_kbps io_threads_active keyspace_hits keyspace_misses latest_fork_usec lazyfree_pending_objects loading
master_replid maxclients maxmemory maxmemory_policy mem_clients_normal mem_fragmentation_bytes mem_fragmentation_ratio
number_of_cached_scripts os process_id pubsub_channels pubsub_clients pubsub_patterns pubsubshard_channels rdb_bgsave_in_progress
rdb_changes_since_last_save rdb_current_bgsave_time_sec rdb_last_bgsave_status rdb_last_bgsave_time_sec rdb_last_load_keys_loaded
rdb_last_save_time rdb_saves redis_mode redis_version rejected_connections role run_id tcp_port total_commands_processed
total_connections_received total_error_replies total_net_input_bytes total_net_output_bytes total_system_memory total_watched_keys
tracking_clients tracking_total_items tracking_total_keys tracking_total_prefixes uptime_in_seconds used_cpu_sys
used_cpu_sys_children used_cpu_user used_cpu_user_children used_memory used_memory_dataset used_memory_lua used_memory_peak
used_memory_rss used_memory_startup used_memory_vm_eval watching_clients
"""
"""Fields that redis_exporter, Datadog and RedisInsight read, if they have a meaningful value here."""


def test_info_has_what_monitoring_reads(node: NodeProcess) -> None:
    with client_of(node) as client:
        client.set("k", 1, ex=100)
        with pytest.raises(redis.ResponseError):
            client.lpush("k", 1)
        info = client.info("everything")
        assert set(READ_BY_MONITORING.split()) - info.keys() == set()
        assert (info["process_id"], info["tcp_port"]) == (node.process.pid, node.resp_port)
        assert info["used_memory_rss"] > info["used_memory"]
        assert 0.5 < info["mem_fragmentation_ratio"] < 10
        assert info["db0"]["expires"] >= 1
        assert 0 < info["db0"]["avg_ttl"] <= 100_000
        assert info["errorstat_WRONGTYPE"]["count"] >= 1
        assert info["cmdstat_lpush"]["failed_calls"] >= 1
        assert info["latency_percentiles_usec_lpush"].keys() == {"p50", "p99", "p99.9"}


def test_heartbeat_is_answered(peer: BasePeer) -> None:
    assert peer.ask(Heartbeat(5, 1755685845123456789, 3).encode_frame()) == HeartbeatResponse(1755685845123456789, 0)


def test_replicated_data_is_applied_acknowledged_and_readable(node: NodeProcess, peer: BasePeer) -> None:
    done = ReplicateResponse(0, 0)
    with client_of(node) as client:
        assert peer.ask(ReplicateData(1, 0, "", b"rk", b"rv").encode_frame()) == done
        assert client.get("rk") == b"rv"
        assert client.ttl("rk") == -1
        assert peer.ask(ReplicateData(3, 100 * 10**9, "default", b"rk", b"").encode_frame()) == done
        assert 0 < client.ttl("rk") <= 100
        assert peer.ask(ReplicateData(3, 0, "", b"rk", b"").encode_frame()) == done
        assert client.ttl("rk") == -1
        assert peer.ask(ReplicateData(2, 0, "", b"rk", b"").encode_frame()) == done
        assert client.get("rk") is None
        answer = peer.ask(ReplicateData(9, 0, "", b"rk", b"").encode_frame())
        assert isinstance(answer, ReplicateResponse)
        assert answer.status == 1


def test_ring_query_is_answered(node: NodeProcess, peer: BasePeer) -> None:
    answer = peer.ask(HashRingQuery(1).encode_frame())
    assert isinstance(answer, HashRingUpdate)
    assert [each.host for each in answer.nodes] == [node.cluster]


def test_errors_are_answered_with_their_codes(peer: BasePeer) -> None:
    beat = Heartbeat(1, 2, 3).encode_frame()
    for data, code, extra in (
        (frame(1, 0x99, b""), 1, 0x99),
        (frame(7, 0x32, b"x"), 2, 2),
        (beat[:-1] + b"\1", 3, None),
        (HEADER.pack(MAGIC_NUMBER, 1, 0x32, 1 << 31, 0), 4, 64 * 1024),
    ):
        answer = peer.ask(data)
        assert isinstance(answer, GenericError)
        assert answer.error_code == code
        assert extra is None or answer.extra_data == extra
    peer.send(GenericError(1, 0, "an error is never answered").encode_frame())
    assert peer.ask(beat) == HeartbeatResponse(2, 0)


def test_link_resyncs_after_garbage_and_accepts_single_bytes(peer: BasePeer) -> None:
    peer.send(b"\xaa" * 1024)
    beat = Heartbeat(1, 2, 3).encode_frame()
    assert peer.ask(beat) == HeartbeatResponse(2, 0)
    for byte in beat:
        peer.send(bytes([byte]))
    assert peer.take(1) == [HeartbeatResponse(2, 0)]


def test_5000_frames_in_one_write_are_each_answered_in_order(peer: BasePeer) -> None:
    peer.send(b"".join(Heartbeat(1, number, 3).encode_frame() for number in range(5000)))
    assert peer.take(5000) == [HeartbeatResponse(number, 0) for number in range(5000)]


def test_a_malformed_payload_is_an_error_and_the_node_lives(node: NodeProcess, peer: BasePeer) -> None:
    answer = peer.ask(frame(1, 0x20, b"short"))
    assert isinstance(answer, GenericError)
    assert answer.error_code == 7
    assert "malformed" in answer.message
    assert peer.is_closed()
    other = BasePeer(node.cluster_port)
    assert other.ask(Heartbeat(1, 2, 3).encode_frame()) == HeartbeatResponse(2, 0)
    other.socket.close()


@pytest.mark.medium
def test_a_base_peer_that_joins_is_sent_every_write(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node()
    with client_of(node) as client:
        client.set("before", "1")
        peer = BasePeer(node.cluster_port)
        request = NodeJoinRequest(77, 0, 1, 0, "").encode_frame()
        # The node refuses joins until it has founded its cluster.
        wait_until(lambda: peer.ask(request).status == Status.SUCCESS, what="a place in the cluster")
        received: list[ReplicateData] = []

        def has(key: bytes, operation: int) -> bool:
            while peer.events or peer.socket.recv(1, socket.MSG_PEEK):
                event = peer.take(1)[0]
                if isinstance(event, ReplicateData):
                    received.append(event)
                    peer.send(ReplicateResponse(0, 0).encode_frame())
                if received and (received[-1].key, received[-1].operation) == (key, operation):
                    return True
            return False

        assert has(b"before", 1)
        client.set("after", "2", ex=100)
        assert has(b"after", 1)
        assert 0 < received[-1].ttl <= 100 * 10**9
        client.expire("after", 50)
        assert has(b"after", 3)
        client.delete("after")
        assert has(b"after", 2)
        client.flushall()
        assert has(b"before", 2)
        peer.socket.close()


def test_a_node_joins_any_other_and_is_linked_to_all(three: list[NodeProcess]) -> None:
    def is_linked(client: redis.Redis) -> bool:
        return bool(client.info("replication")["hypercache_linked_members"] == 2)

    for node in three:
        with client_of(node) as client:
            wait_until(partial(is_linked, client), what="two links")


def test_writes_expiry_and_deletes_replicate_to_all_nodes(three: list[NodeProcess]) -> None:
    with contextlib.ExitStack() as stack:
        one, two, other = (stack.enter_context(client_of(node)) for node in three)
        wait_until(lambda: other.get("before") == b"1", what="a key from before the others came")
        assert 0 < other.ttl("before") <= 1000
        two.set("b", "2")
        wait_until(lambda: one.get("b") == other.get("b") == b"2", what="a write on the second node")
        one.delete("b")
        wait_until(lambda: two.get("b") is other.get("b") is None, what="a deletion on the first node")
        one.set("c", "3")
        one.expire("c", 500)
        wait_until(lambda: two.ttl("c") > 0 and other.ttl("c") > 0, what="an expiry")
        two.flushall()
        wait_until(lambda: one.dbsize() == other.dbsize() == 0, what="the flush")


def test_cluster_client_reaches_every_key(three: list[NodeProcess]) -> None:
    for node in three:
        with client_of(node) as client:
            wait_until(partial(has_all_primaries, client), what="a share of the slots for each")
    with redis.RedisCluster(port=three[0].cluster_clients_port, host="127.0.0.1", socket_timeout=PATIENCE_SECONDS) as client:
        assert len(client.get_primaries()) == len(three)
        for number in range(100):
            assert client.set(f"r{number}", number)
        assert [client.get(f"r{number}") for number in range(100)] == [b"%d" % number for number in range(100)]


def test_sigterm_ends_a_node_and_nothing_acknowledged_is_lost(three: list[NodeProcess]) -> None:
    """Must run last: it stops one of the shared nodes."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(client_of(node)) for node in three]
        wait_until(lambda: all(map(has_all_primaries, clients)), what="a share of the slots for each")
        keys = [f"k{number}" for number in range(5000)]
        assert clients[0].mset(dict.fromkeys(keys, "v"))
        assert three[0].terminate() in (0, -signal.SIGTERM)
        wait_until(lambda: values_of(clients[1], keys) == [b"v"] * len(keys), what="all keys at another node")


def count_of_primaries(client: redis.Redis) -> int:
    """Return the number of nodes with slots in this node's ring view."""
    info: Any = client.execute_command("HYPERCACHE.CLUSTER", "INFO")
    return int(info.partition(b"cluster_size:")[2].split()[0])


def has_all_primaries(client: redis.Redis) -> bool:
    return count_of_primaries(client) == 3


def values_of(client: redis.Redis, keys: list[str]) -> list[Any]:
    """Return the reply or error of a GET for each key."""
    with client.pipeline(transaction=False) as pipe:
        for key in keys:
            pipe.get(key)
        return pipe.execute(raise_on_error=False)


class Relay:
    """A TCP relay whose link can be cut."""

    def __init__(self, target: int) -> None:
        self._target = target
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = int(self._listener.getsockname()[1])
        self._pairs: list[socket.socket] = []
        self.open = True
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                if not self.open:
                    near.close()
                    continue
                far = socket.create_connection(("127.0.0.1", self._target))
                self._pairs += [near, far]
                for source, sink in ((near, far), (far, near)):
                    threading.Thread(target=self._pump, args=(source, sink), daemon=True).start()

    @staticmethod
    def _pump(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)
        for each in (source, sink):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()

    def cut(self) -> None:
        self.open = False
        for each in self._pairs:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        self._pairs = []

    def close(self) -> None:
        self.cut()
        self._listener.close()


@pytest.mark.trial
def test_a_link_that_was_cut_heals_and_both_nodes_serve_again(start_node: Callable[..., NodeProcess]) -> None:
    first = start_node("--set", "cluster.sharding=on")
    relay = Relay(first.cluster_port)
    # The first node cannot dial the second: everything goes through the relay.
    second = start_node("--join", f"127.0.0.1:{relay.port}", "--advertise", "127.0.0.1:1", "--set", "cluster.reconnect_max=0.5")
    with client_of(first) as one, client_of(second) as two:
        one.set("k", "0")
        wait_until(lambda: two.get("k") == b"0", what="the link")
        wait_until(lambda: count_of_primaries(one) == count_of_primaries(two) == 2, what="the second node's share of the slots")
        relay.cut()
        wait_until(lambda: one.info("replication")["hypercache_linked_members"] == 0, what="the cut")
        wait_until(lambda: two.info("replication")["hypercache_linked_members"] == 0, what="the cut")

        def is_served(client: redis.Redis) -> bool:
            try:
                return client.get("k") == b"0"
            except redis.RedisError:
                return False

        wait_until(lambda: not (is_served(one) or is_served(two)), what="the refusal on both sides")
        relay.open = True
        wait_until(lambda: is_served(one) and is_served(two), what="the healing")
    relay.close()


def test_half_written_commands_and_idle_connections_are_held_and_others_served(node: NodeProcess) -> None:
    held = []
    for number in range(500):
        each = socket.create_connection(("127.0.0.1", node.resp_port))
        if number % 2:
            each.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nhe")
        held.append(each)
    with client_of(node) as client:
        wait_until(lambda: client.info("clients")["connected_clients"] == 501, what="all connections")
        assert client.set("k", "v")
        held[1].sendall(b"llo\r\n")
        assert held[1].recv(100) == b"+OK\r\n"
        for each in held:
            each.close()
        wait_until(lambda: client.info("clients")["connected_clients"] == 1, what="their end")


@pytest.mark.long
def test_ten_thousand_idle_connections(start_node: Callable[..., NodeProcess]) -> None:
    import resource

    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 20_000), hard))
    node = start_node("--set", "resp.max_clients=10001")
    held = [socket.create_connection(("127.0.0.1", node.resp_port)) for _ in range(10_000)]
    with client_of(node) as client:
        wait_until(lambda: client.info("clients")["connected_clients"] == 10_001, what="all connections")
        assert client.set("k", "v")
    for each in held:
        each.close()
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.medium
def test_clients_without_the_password_and_beyond_the_limit_are_refused(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node("--set", "resp.password=secret", "--set", "resp.max_clients=8")
    for data, said in (
        (b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n", b"-NOAUTH Authentication required.\r\n"),
        (b"*2000\r\n", b"-ERR Protocol error: unauthenticated multibulk length\r\n"),
        (b"*1\r\n$20000\r\n", b"-ERR Protocol error: unauthenticated bulk length\r\n"),
        (b"AUTH wrong\r\n", b"-WRONGPASS invalid username-password pair or user is disabled.\r\n"),
        (b"AUTH secret\r\n*2\r\n$4\r\nECHO\r\n$5\r\nhello\r\n", b"+OK\r\n$5\r\nhello\r\n"),
    ):
        with socket.create_connection(("127.0.0.1", node.resp_port)) as client:
            client.sendall(data)
            assert client.recv(1000) == said
    with redis.Redis(port=node.resp_port, password="secret") as client, contextlib.ExitStack() as stack:
        wait_until(lambda: client.info("clients")["connected_clients"] == 1, what="the end of the others")
        held = [stack.enter_context(socket.create_connection(("127.0.0.1", node.resp_port))) for _ in range(8)]
        assert held[-1].recv(100) == b"-ERR max number of clients reached\r\n"
        assert client.ping()


def run_node(*options: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    command = [str(Path(sys.executable).with_name("twistd")), "-n", "--pidfile=", "hypercache", *options]
    return subprocess.run(command, capture_output=True, text=True, cwd=cwd, timeout=PATIENCE_SECONDS, check=False)


@pytest.mark.medium
def test_cluster_clients_get_the_advertised_addresses(start_node: Callable[..., NodeProcess]) -> None:
    outer = ("--advertise", "127.0.0.1:17379", "--set", "resp.advertise=cache1.example.org:16379")
    with client_of(start_node(*outer)) as client:
        wait_until(
            lambda: b"@0 " not in client.execute_command("HYPERCACHE.CLUSTER", "NODES"), what="the node's own entry in the log"
        )
        [(first, last, (host, port, *_))] = client.execute_command("HYPERCACHE.CLUSTER", "SLOTS")
        assert (first, last, host, port) == (0, 16383, b"cache1.example.org", 16379)
        assert b" cache1.example.org:16379@17379 myself,master " in client.execute_command("HYPERCACHE.CLUSTER", "NODES")


@pytest.mark.medium
def test_the_plug_in_is_found_from_outside_of_the_checkout(tmp_path: Path) -> None:
    shown = run_node("--help", cwd=tmp_path)
    assert shown.returncode == 0
    assert "node" in shown.stdout


@pytest.mark.medium
def test_bad_arguments_exit_with_one_clear_line_and_an_error_code(tmp_path: Path) -> None:
    for options, said in (
        (("node", "--set", "memory.maxmemry=1"), "did you mean memory.maxmemory"),
        ((), "name a role"),
    ):
        result = run_node(*options, cwd=tmp_path)
        assert result.returncode != 0, options
        assert said in result.stdout + result.stderr, (options, result.stdout, result.stderr)
        assert "Traceback" not in result.stdout + result.stderr


@pytest.mark.medium
def test_a_port_or_a_data_directory_in_use_is_named(node: NodeProcess, tmp_path: Path) -> None:
    taken = run_node("node", "--resp", str(node.resp_port), "--listen", "0", "--admin", "off", cwd=tmp_path)
    assert taken.returncode != 0
    assert "cannot listen on" in taken.stdout
    data = str(node.directory / "data")
    used = run_node("node", "--resp", "0", "--listen", "0", "--admin", "off", "--data-dir", data, cwd=tmp_path)
    assert used.returncode != 0
    assert "in use by another node" in used.stdout + used.stderr


def test_admin_port_serves_health_and_stats(node: NodeProcess) -> None:
    import json
    from urllib.request import urlopen

    with urlopen(f"http://{node.admin}/health") as answer:
        assert json.load(answer) == {"status": "serving"}
    with urlopen(f"http://{node.admin}/stats") as answer:
        stats = json.load(answer)
    assert stats["node"]["boot"] == 1
    assert any(name.endswith("_latency_ms") for name in stats["messages"]) or stats["messages"] == {}


def test_random_bytes_on_both_ports_leave_the_node_alive(node: NodeProcess) -> None:
    rng = random.Random(1)
    for port in (node.resp_port, node.cluster_port):
        for _ in range(20):
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 5) as hostile:
                hostile.sendall(rng.randbytes(20_000))
                hostile.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    with client_of(node) as client:
        assert client.ping()
    assert node.process.poll() is None
