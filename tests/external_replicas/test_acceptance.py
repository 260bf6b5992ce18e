"""Redis 7.0, Redis 8 and Valkey 9 follow one node, and five nodes with TLS, through all kinds of writes and faults."""

import random
import threading
from contextlib import closing, contextmanager, suppress

import pytest
import redis

from hypercache.limits import KIB, MIB
from tests.certificates import TestAuthority
from tests.conftest import wait_until
from tests.external_replicas.servers import ask, quiet_client, replica_servers
from tests.harness.processes import ProcessCluster, SocketClient
from tests.resp import sequences
from tests.transfer.data import fill, write_every_type
from tests.transfer.notifications.writes import DATABASES, writing

pytestmark = [pytest.mark.trial, pytest.mark.process]

GROUPS = range(16)
TRANSFER = "redis.call('DECR', KEYS[1]) redis.call('RPUSH', KEYS[3], ARGV[1]) redis.call('INCR', KEYS[2])"


class Site:
    """A cluster whose gateway is node 1, and its replicas. ``port`` is a client port without TLS."""

    def __init__(self, cluster, replicas, tls):
        self.cluster, self.replicas, self.tls = cluster, replicas, tls
        self.port = cluster.node(2 if tls else 1).resp_at

    def ask(self, *command, database=0):
        return ask(self.port, *command, database=database)

    def gateway_client(self):
        return quiet_client(self.cluster.node(1).resp_at, **self.tls)

    def emptied(self):
        """Detach the replicas, and delete all data."""
        self.cluster.wait_ready(*(each.number for each in self.cluster.nodes if each.is_alive))
        self.replicas.ask("REPLICAOF", "NO", "ONE")
        self.replicas.ask("CONFIG", "RESETSTAT")
        self.ask("FLUSHALL")
        self.ask("FUNCTION", "FLUSH")
        return self

    def follow(self):
        self.replicas.follow(self.cluster.node(1).resp_at, **self.tls)

    def assert_equal(self):
        self.replicas.assert_equal(self.port)

    @contextmanager
    def full_copies(self, *, expected):
        """Check that each replica gets a full copy during the block, or that none does, and that all end equal."""
        before = self.replicas.full_copies
        yield
        if expected:
            wait_until(lambda: all(map(int.__gt__, self.replicas.full_copies, before, strict=False)), what="the full copies")
        self.assert_equal()
        reasons = [line for line in self.cluster.node(1).log.read_text().splitlines() if "needs a full copy" in line]
        assert expected or self.replicas.full_copies == before, reasons


@contextmanager
def started(directory, size, *common):
    settings, options, tls = [], [], {}
    with ProcessCluster(directory, "cluster.sharding=on", "resp.replica_exclude=field-ttls", *common, tls=size > 1) as cluster:
        if size > 1:
            authority = TestAuthority(directory / "clients")
            own, client = authority.node(1), authority.client()
            settings = [f"resp_tls.{name}={getattr(own, name)}" for name in ("certificate", "key", "ca")]
            settings.append("resp_tls.clients=require")
            options = ["--tls-replication", "yes", "--tls-cert-file", client.certificate, "--tls-key-file", client.key]
            options += ["--tls-ca-cert-file", client.ca]
            # Without a first command, redis-py mistakes a session ticket for an unread reply.
            tls = {"client_name": "test", "ssl": True, "ssl_check_hostname": False, "ssl_ca_certs": client.ca}
            tls |= {"ssl_certfile": client.certificate, "ssl_keyfile": client.key}
        for number in range(size):
            cluster.add(*(() if number else settings))
        cluster.wait_ready(*range(1, size + 1))
        with replica_servers(directory, *options) as replicas:
            yield Site(cluster, replicas, tls)


@pytest.fixture(scope="module")
def one(tmp_path_factory):
    with started(tmp_path_factory.mktemp("one"), 1) as site:
        yield site


@pytest.fixture(scope="module")
def five(tmp_path_factory):
    """A cluster that loses its data if all nodes are killed."""
    with started(tmp_path_factory.mktemp("five"), 5, "persistence.mode=none") as site:
        yield site


@pytest.fixture(params=["one", "five"])
def site(request):
    return request.getfixturevalue(request.param).emptied()


@pytest.fixture
def followed(five):
    five.emptied().ask("MSET", *(word for number in range(500) for word in (f"key:{number}", number)))
    five.follow()
    return five


@contextmanager
def transfers(site):
    """Move money between accounts, and check its sum at the replicas. The yielded function waits for more transfers."""
    stop, done, sums = threading.Event(), [], set()
    for group in GROUPS:
        site.ask("RPUSH", f"{{{group}}}log", *["x" * 100] * 150)

    def work(rng, client):
        group, (source, target) = rng.choice(GROUPS), rng.sample("abc", 2)
        for _ in range(10):
            client.execute_command("EVAL", TRANSFER, 3, *(f"{{{group}}}{name}" for name in (source, target, "log")), len(done))
            done.append(None)
        accounts = [f"{{{group}}}{name}" for group in GROUPS for name in "abc"]
        sums.add(sum(int(each or 0) for each in rng.choice(site.replicas).ask("MGET", *accounts)))

    def run():
        rng = random.Random(1)
        with site.gateway_client() as client:
            while not stop.wait(0.05):
                with suppress(redis.RedisError):
                    work(rng, client)

    def wait():
        goal = len(done) + 100
        wait_until(lambda: len(done) >= goal, what="more transfers")

    thread = threading.Thread(target=run)
    thread.start()
    try:
        wait()
        yield wait
        wait()
    finally:
        stop.set()
        thread.join()
    assert sums == {0}


def test_all_types_and_sizes_arrive_in_the_copy_and_in_the_stream(site):
    sizes = dict(zip((10, 10 * KIB, MIB), DATABASES, strict=True))
    fill(site.port)
    for size, database in sizes.items():
        write_every_type(site.port, "copied", size, database)
    site.ask("SET", "huge", random.Random(1).randbytes(100_000) * 1000)
    with writing([site.port]) as writer:
        writer.wait()
        site.follow()
        writer.wait()
    with site.full_copies(expected=False):
        assert site.replicas.ask("STRLEN", "huge") == [100_000_000] * 3
        for size, database in sizes.items():
            write_every_type(site.port, "streamed", size, database)
        site.ask("RENAME", "huge", "{huge}renamed")
    assert [len(each) for each in site.replicas.ask("FUNCTION", "LIST")] == [1] * 3


def test_every_write_command_in_random_order_ends_equal(site):
    site.follow()
    rng = random.Random(1)
    wholesale = ["FLUSHDB", "FLUSHALL ASYNC", *(["SWAPDB 0 3", "SWAPDB 9 0"] if len(site.cluster.nodes) == 1 else [])]
    for command in wholesale:
        with (
            site.full_copies(expected=False),
            writing([site.port], rng.random()) as writer,
            closing(SocketClient(site.port)) as client,
        ):
            writer.wait()
            assert client.ask(*command.split()) == b"OK"
            for _ in range(60):
                for sent in sequences.pipeline(rng, b"{%d}" % rng.randrange(8)):
                    client.ask(*sent.args)
            writer.wait()


def test_evicted_keys_leave_the_replicas(site):
    site.follow()
    with site.full_copies(expected=False), closing(SocketClient(site.port)) as client:
        try:
            site.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 4 * MIB)
            for number in range(400):
                assert client.ask("SET", number, bytes(40 * KIB)) == b"OK"
            assert 0 < site.ask("DBSIZE") < 400
        finally:
            site.ask("CONFIG", "SET", "maxmemory", 0)


def test_expired_keys_and_fields_leave_the_replicas(site):
    site.follow()
    script = "for i = 1, 1000 do redis.call('SET', KEYS[1] .. i, i, 'PX', 1000 + i) end"
    with site.full_copies(expected=False):
        for number in range(100):
            site.ask("EVAL", script, 1, f"{{{number}}}")
        site.ask("HSETEX", "fields", "PX", 1000, "FIELDS", 1, "f", "v")
        site.ask("SET", "last", "")
        wait_until(lambda: site.replicas.ask("EXISTS", "last") == [1] * 3)
        site.ask("DEL", "last")
        wait_until(lambda: site.replicas.ask("DBSIZE") == [0] * 3, what="empty replicas")


def test_broken_connection_continues_under_load(site):
    site.follow()
    with site.full_copies(expected=False), transfers(site) as wait:
        for _ in range(2):
            assert site.replicas.ask("CLIENT", "KILL", "TYPE", "master") == [1] * 3
            wait()
            site.replicas.wait_linked()


@pytest.mark.parametrize("missed", [KIB, 20 * MIB])
def test_replica_that_restarts_from_its_file_continues_if_the_backlog_reaches(site, missed):
    site.follow()
    with site.full_copies(expected=missed > 16 * MIB), transfers(site) as wait:
        site.replicas.ask("SAVE")
        site.ask("SET", "missed", bytes(missed))
        site.ask("APPEND", "missed", "x")
        wait_until(lambda: site.replicas.ask("STRLEN", "missed") == [missed + 1] * 3)
        for each in site.replicas:
            each.kill()
            each.start("--replicaof", "127.0.0.1", site.cluster.node(1).resp_at)
        wait()


def test_rolling_restart_a_join_and_a_leave_need_no_full_copy(followed):
    cluster = followed.cluster
    with followed.full_copies(expected=False), transfers(followed) as wait:
        for number in (2, 3, 4, 5):
            cluster.stop(number)
            cluster.start(number)
            cluster.wait_ready(1, 2, 3, 4, 5)
        sixth = cluster.add()
        cluster.wait_ready(6)
        wait()
        assert cluster.ask(6, "HYPERCACHE.NODE", "LEAVE") == b"OK"
        cluster.wait(lambda: not sixth.is_alive)


@pytest.mark.parametrize("number", [3, 1], ids=["primary", "gateway"])
def test_failed_node_causes_a_full_copy(followed, number):
    with followed.full_copies(expected=True), transfers(followed):
        followed.cluster.kill(number)
        followed.cluster.start(number)
        followed.cluster.wait_ready(number)


def test_replicas_keep_their_data_while_the_cluster_is_down_and_after_it_has_lost_its_own(followed):
    cluster, replicas = followed.cluster, followed.replicas
    followed.assert_equal()
    sizes, copies = replicas.ask("DBSIZE"), replicas.full_copies

    def wait_refused(text):
        before = [each.log.count(text) for each in replicas]
        wait_until(lambda: all(each.log.count(text) > count for each, count in zip(replicas, before, strict=True)), 90, text)
        assert (replicas.ask("DBSIZE"), replicas.full_copies) == (sizes, copies)

    cluster.kill(2, 3, 4, 5)
    cluster.start(2)
    wait_refused("NOMASTERLINK")
    cluster.kill(1, 2)
    cluster.start(1, 2, 3, 4, 5)
    cluster.wait_ready(1, 2, 3, 4, 5)
    wait_refused("may have lost data")
    followed.follow()
    assert replicas.ask("DBSIZE") == [0] * 3
