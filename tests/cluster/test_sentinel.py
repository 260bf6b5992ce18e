"""Every node answers as a Sentinel, in a simulated cluster."""

import re

import hiredis
import pytest

from hypercache.cluster.clients.pubsub import ClusterPubSub
from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp._limits import SENTINEL_ALIASES_MAX_COUNT, SENTINEL_REFERRAL_SECONDS, SENTINEL_SHARE_SECONDS
from hypercache.resp.pubsub.channels import CHANNEL
from hypercache.wire.messages import Publish
from tests.harness.simulated import SimulatedCluster
from tests.resp.exchange import request

NODES = (1, 2, 3)


class Client:
    """A connection that speaks RESP3, and collects the messages that it is sent."""

    def __init__(self, cluster, number, host="10.1.0.1"):
        self._clock, self._node = cluster.world.clock, cluster.node(number)
        self._reader = hiredis.Reader(encoding="utf-8")
        self.messages = []
        self.session = Session(1, self._node.keyspace, self._node.server, self._node.now_ms())
        self.session.address = f"{host}:50000"
        self.session.push = lambda data: self.messages.extend(data.decode().split("\r\n")[6::7])
        self._engine = engine_for(self.session, self._node.server.table, RequestParser())
        self.run("HELLO", 3)

    def send(self, *command):
        self._reader.feed(self._engine.feed(request(*command), self._node.now_ms()))
        self._node.sharding.replication.changes.schedule_dispatch()

    def run(self, *command):
        """Return the reply, or the text of an error."""
        self.send(*command)
        for _ in range(2000):
            if (reply := self._reader.gets()) is not False:
                return str(reply) if isinstance(reply, Exception) else reply
            self._clock.advance(0.005)
            self._reader.feed(self._engine.feed(b"", self._node.now_ms()))
        pytest.fail(f"no reply to {command}")


class Sentinels(SimulatedCluster):
    def __init__(self, nodes=3, *settings):
        super().__init__(nodes, *settings)
        self.numbers = {tuple(host.address.split(":")): number for number, host in self.world.hosts.items()}

    def reply(self, number, *command):
        return Client(self, number).run(*command)

    def named(self, number, name="mymaster"):
        """Return the node that another node names, or None."""
        address = self.reply(number, "SENTINEL", "get-master-addr-by-name", name)
        return address and self.numbers[tuple(address)]

    def roles(self):
        """Return the primary and the other nodes."""
        primary = self.named(1)
        return primary, *(number for number in self.world.hosts if number != primary)

    def subscriber(self, number):
        client = Client(self, number)
        client.run("SUBSCRIBE", "+switch-master")
        return client

    def event(self, name, old, new):
        return " ".join([name, *(part for number in (old, new) for part in self.world.hosts[number].address.split(":"))])

    def flags(self, number, subcommand):
        listed = self.reply(number, "SENTINEL", subcommand, "mymaster")
        return {self.numbers[each["ip"], each["port"]]: each["flags"] for each in listed}


@pytest.fixture
def cluster():
    return Sentinels()


def test_all_nodes_name_the_primary_of_the_default_store_under_any_name(cluster):
    cluster.set_sharding("off")
    (primary,) = {cluster.named(number, name) for number in NODES for name in ("mymaster", "default", "db3", "any", b"\xff ")}
    assert set(cluster.node(1).sharding.ring.view.of("default").primaries) == {primary}


def test_a_node_describes_the_master_the_replicas_and_the_other_sentinels(cluster):
    primary, one, other = cluster.roles()
    master = cluster.reply(one, "SENTINEL", "master", "app")
    assert cluster.numbers[master["ip"], master["port"]] == primary
    assert [master[field] for field in ("name", "flags", "num-slaves", "num-other-sentinels", "quorum")] == [
        "app",
        "master",
        *"222",
    ]
    assert master["runid"] == cluster.reply(primary, "SENTINEL", "myid") != cluster.reply(one, "SENTINEL", "myid")
    assert cluster.flags(one, "replicas") == cluster.flags(primary, "slaves") == {one: "slave", other: "slave"}
    assert cluster.flags(one, "sentinels") == {primary: "sentinel", other: "sentinel"}
    assert cluster.reply(one, "SENTINEL", "ckquorum", "app").startswith("OK 3 usable Sentinels")


@pytest.mark.medium
def test_a_store_name_selects_its_own_primary(cluster):
    names = [f"store{number}" for number in range(6)]
    for name in names:
        assert cluster.reply(1, "HYPERCACHE.STORE", "CREATE", name, "SHARDING", "off") == "OK"
    cluster.run(2)
    view = cluster.node(1).sharding.ring.view
    primaries = {name: view.of(name).primaries[0] for name in names}
    assert len(set(primaries.values())) > 1
    listed = {each["name"]: cluster.numbers[each["ip"], each["port"]] for each in cluster.reply(2, "SENTINEL", "masters")}
    assert listed == {"default": cluster.named(2), "mymaster": cluster.named(2), **primaries}
    other = next(name for name in names if primaries[name] != listed["default"])
    cluster.node(1).keyspace.map_databases({0: other}, lambda name: None)
    assert cluster.named(1) == primaries[other]


def test_the_successor_of_a_dead_primary_is_named_at_once_and_announced_once(cluster):
    cluster.set_sharding("off")
    primary, one, other = cluster.roles()
    subscriber = cluster.subscriber(one)
    cluster.kill(primary)
    cluster.run(0.3)
    successor = cluster.named(one)
    assert successor == cluster.named(other) != primary
    cluster.run(6)
    assert cluster.node(one).sharding.ring.primary_of("default") == cluster.named(one) == successor
    assert subscriber.messages == [cluster.event(name, primary, successor) for name in ("default", "mymaster")]
    assert cluster.flags(one, "replicas")[primary] == "s_down,slave,disconnected"


def listen_to_all(cluster, number):
    """Return a list that grows by the events of the default store, with node numbers in place of addresses and IDs."""
    client, heard = Client(cluster, number), []
    client.run("PSUBSCRIBE", "*")

    def push(data):
        reader = hiredis.Reader(encoding="utf-8")
        reader.feed(data)
        while message := reader.gets():
            text = re.sub(r" [0-9a-f]{40} ", " ID ", " ".join(message[2:]))
            for (host, port), node in cluster.numbers.items():
                text = text.replace(f"{host} {port}", f"n{node}").replace(f"{host}:{port}", f"n{node}")
            if " default " in text:
                heard.append(text)

    client.session.push = push
    return heard


def test_a_frozen_primary_and_its_return_cause_the_events_of_sentinel():
    cluster = Sentinels(3, "cluster.sharding=off")
    primary, one, other = cluster.roles()
    heard = listen_to_all(cluster, one)
    cluster.pause(primary)
    cluster.wait(lambda: heard, 2.0)
    successor = cluster.named(one)
    old, new, third = (f"n{number}" for number in (primary, successor, one + other - successor))
    assert heard[:8] == [
        f"+sdown master default {old}",
        f"+sdown sentinel ID {old} @ default {old}",
        f"+odown master default {old} #quorum 2/2",
        f"+try-failover master default {old}",
        f"+promoted-slave slave {new} {new} @ default {old}",
        f"-odown master default {old}",
        f"+failover-end master default {old}",
        f"+switch-master default {old} {new}",
    ]
    assert set(heard[8:]) == {
        f"+slave slave {third} {third} @ default {new}",
        f"+slave slave {old} {old} @ default {new}",
        f"+sdown slave {old} {old} @ default {new}",
    }
    cluster.run(3)
    heard.clear()
    cluster.resume(primary)
    cluster.wait(lambda: heard)
    assert heard[:2] == [f"-sdown slave {old} {old} @ default {new}", f"-sdown sentinel ID {old} @ default {new}"]


def test_a_planned_failover_announces_the_replicas_and_no_failure(cluster):
    heard = listen_to_all(cluster, 1)
    assert cluster.reply(1, "SENTINEL", "failover", "mymaster") == "OK"
    cluster.run(0.5)
    assert [each.split()[0] for each in heard] == [
        "+try-failover",
        "+promoted-slave",
        "+failover-end",
        "+switch-master",
        "+slave",
        "+slave",
    ]


def test_an_event_that_another_node_passes_on_is_dropped(cluster):
    heard = listen_to_all(cluster, 1)
    pubsub = ClusterPubSub(cluster.node(1).server.channels, None, on_prefix_interest=None, on_tracked_keys=None)
    for channel in (b"+switch-master", b"+news"):
        pubsub._on_publish(None, Publish(kind=CHANNEL, channel=channel, message=b"default a 1 b 2"))
    cluster.run(0.1)
    assert heard == ["+news default a 1 b 2"]


@pytest.mark.parametrize("level", ["async", "raft"])
def test_other_messages_on_the_channels_of_events_reach_other_nodes(level):
    # Scripts switch to the greenlet that has built the node, and a fixture runs in another.
    cluster = Sentinels()
    heard, client = listen_to_all(cluster, 1), Client(cluster, 2)
    client.run("HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", level)
    client.run("SELECT", "jobs")
    script = "return redis.call('PUBLISH', '+reboot', ARGV[1])"
    assert client.run("PUBLISH", "+reboot", "default now") == client.run("EVAL", script, 1, "key", "default later") == 1
    assert "reserved" in client.run("EVAL", script, 1, "key", "master mymaster 10.6.6.6 6379")
    cluster.run(0.1)
    assert heard == ["+reboot default now", "+reboot default later"]


@pytest.mark.parametrize("nodes", [3, 4])
def test_connected_slaves_is_the_number_of_replicas_that_wait_can_confirm(nodes):
    cluster = Sentinels(nodes, "cluster.sharding=off")
    primary = cluster.named(1)
    for number in cluster.running():
        assert "connected_slaves:2\r\n" in cluster.reply(number, "INFO", "replication")
    cluster.kill(next(iter(cluster.flags(primary, "replicas"))))
    cluster.run(0.3)
    assert "connected_slaves:1\r\n" in cluster.reply(primary, "INFO", "replication")


@pytest.mark.parametrize("unsharded", [False, True])
def test_a_node_that_is_cut_off_names_no_primary(cluster, unsharded):
    if unsharded:
        cluster.set_sharding("off")
    primary, one, _ = cluster.roles()
    cluster.partition([primary], NODES)
    cluster.run(4)
    assert cluster.named(primary) is None
    assert "s_down" in cluster.reply(primary, "SENTINEL", "masters")[0]["flags"]
    assert cluster.reply(primary, "SENTINEL", "replicas", "mymaster") == []
    assert cluster.reply(primary, "SENTINEL", "ckquorum", "mymaster").startswith("NOQUORUM 1 usable")
    assert cluster.reply(primary, "SENTINEL", "failover", "mymaster").startswith("NOQUORUM")
    assert cluster.named(one) not in (None, primary)
    assert cluster.reply(primary, "SENTINEL", "master", "mymaster").startswith("NOQUORUM")


def test_the_survivor_of_two_nodes_names_no_primary():
    cluster = Sentinels(2)
    primary, other = cluster.roles()
    cluster.kill(primary)
    cluster.run(6)
    assert cluster.node(other).server.sentinel.cluster.primary("default") is None


@pytest.mark.medium
@pytest.mark.parametrize("nodes", [3, 5])
def test_failover_moves_the_primary_for_good_and_loses_no_write(nodes):
    cluster = Sentinels(nodes)
    cluster.set_sharding("off")
    primary, other, *_ = cluster.roles()
    subscriber, writer = cluster.subscriber(other), Client(cluster, primary)
    operator = cluster.client(other)
    operator.send("SENTINEL", "failover", "mymaster")
    count = 0
    while not operator.replies or count < 50:
        count += 1
        assert writer.run("INCR", "a") == count
        cluster.run(0.002)
    assert operator.replies == [b"OK"]
    successor = cluster.named(other)
    cluster.run(5)
    assert {host.node.sharding.ring.primary_of("default") for host in cluster.world.hosts.values()} == {successor} != {primary}
    assert cluster.reply(successor, "GET", "a") == str(count)
    assert cluster.event("mymaster", primary, successor) in subscriber.messages


def test_failover_sent_to_every_node_in_turn_moves_the_primary_of_a_sharded_store(cluster):
    primary = cluster.named(1)
    for number in NODES:
        assert cluster.reply(number, "SENTINEL", "failover", "mymaster") == "OK"
        cluster.run(0.1)
    assert cluster.named(3) != primary


def test_failover_needs_another_replica():
    assert Sentinels(1).reply(1, "SENTINEL", "failover", "mymaster").startswith("NOGOODSLAVE")


def test_events_name_only_the_most_recent_aliases(cluster):
    names = [f"name{number}" for number in range(SENTINEL_ALIASES_MAX_COUNT + 1)]
    subscriber, client = cluster.subscriber(1), Client(cluster, 1)
    for name in (*names, "two words"):
        client.run("SENTINEL", "master", name)
    client.run("SENTINEL", "failover", "default")
    assert {message.split()[0] for message in subscriber.messages} == {"default", "mymaster", *names[1:]}


def announced_names(subscriber):
    return {message.split()[0] for message in subscriber.messages}


def test_events_name_a_master_that_only_a_dead_node_was_asked_for(cluster):
    primary, *others = cluster.roles()
    subscribers = [cluster.subscriber(number) for number in others]
    cluster.named(primary, "shop")
    cluster.run(0.1)
    cluster.kill(primary)
    cluster.wait(lambda: all(each.messages for each in subscribers))
    assert [announced_names(each) for each in subscribers] == [{"default", "mymaster", "shop"}] * 2


@pytest.mark.medium
def test_node_that_starts_later_learns_the_names_in_use(cluster):
    cluster.kill(3)
    cluster.named(1, "shop")
    cluster.run(0.1)
    cluster.kill(1)
    cluster.start(3)
    cluster.wait(lambda: cluster.is_ready(3))
    assert cluster.node(3).server.sentinel.used_names == ["shop"]


def test_name_in_use_is_shared_again_but_not_at_each_use(cluster):
    first, second = (cluster.node(number).server.sentinel for number in (1, 2))
    shared = []
    first.name_used.subscribe(shared.append)
    for seconds in (0.1, SENTINEL_SHARE_SECONDS, 0.1):
        cluster.named(1, "shop")
        for number in range(SENTINEL_ALIASES_MAX_COUNT):
            second.learn(f"name{number}")
        cluster.run(seconds)
    assert (shared, second.used_names[-1]) == (["shop", "shop"], "shop")


def reported_roles(client):
    info = dict(line.split(":", 1) for line in client.run("INFO", "replication").splitlines()[1:])
    return client.run("ROLE")[0], info.get("role", "master"), client.run("HELLO", 3)["role"]


MASTER, REPLICA = ("master",) * 3, ("slave", "slave", "replica")


def test_only_the_new_connections_of_a_host_that_asked_for_replicas_see_a_replica(cluster):
    primary, one, other = cluster.roles()
    earlier = Client(cluster, other)
    assert reported_roles(earlier) == MASTER
    cluster.run(0.1)
    cluster.reply(one, "SENTINEL", "replicas", "mymaster")
    assert [reported_roles(Client(cluster, number)) for number in (primary, one, other)] == [MASTER, REPLICA, REPLICA]
    _, host, port, *_ = cluster.reply(other, "ROLE")
    assert cluster.numbers[host, str(port)] == primary
    assert {reported_roles(client) for client in (earlier, Client(cluster, other, "10.1.0.2"))} == {MASTER}
    cluster.run(SENTINEL_REFERRAL_SECONDS)
    assert reported_roles(Client(cluster, other)) == MASTER


def test_a_frozen_node_does_not_delay_the_list_of_replicas(cluster):
    cluster.pause(3)
    before = cluster.world.clock.seconds()
    assert len(cluster.reply(1, "SENTINEL", "replicas", "mymaster")) == 2
    assert cluster.world.clock.seconds() - before < 0.1


def test_all_clients_see_the_actual_role_if_so_configured(cluster):
    for host in cluster.world.hosts.values():
        host.node.server.sentinel.shows_actual_role = True
    primary, one, other = cluster.roles()
    assert [reported_roles(Client(cluster, number)) for number in (primary, one, other)] == [MASTER, REPLICA, REPLICA]
    assert {cluster.numbers[host, port] for host, port, _ in cluster.reply(primary, "ROLE")[2]} == {one, other}
    assert "connected_slaves:2" in cluster.reply(primary, "INFO", "replication")


@pytest.mark.parametrize("phase", [0.0, 0.125, 0.25, 0.375])
def test_a_frozen_primary_is_replaced_as_soon_as_its_silence_is_too_long(phase):
    # Only heartbeats: the detector adapts to the intervals that it sees, and occasional other traffic makes some of them longer.
    cluster = Sentinels(3, "cluster.sharding=off", "replication.repair_interval=86400")
    cluster.run(3 + phase)
    primary, other, _ = cluster.roles()
    cluster.pause(primary)
    cluster.run(1.3)
    assert cluster.node(other).sharding.ring.primary_of("default") not in (0, primary)


def test_clients_are_sent_to_the_successor_of_a_frozen_primary_before_the_failover():
    cluster = Sentinels(3, "cluster.sharding=off")
    primary, other, _ = cluster.roles()
    cluster.pause(primary)
    cluster.wait(lambda: cluster.named(other) not in (None, primary), 1.1)
    assert cluster.node(other).sharding.ring.primary_of("default") == primary


def test_a_read_that_was_forwarded_to_a_frozen_primary_is_repeated_at_the_failover():
    cluster = Sentinels(3, "cluster.sharding=off")
    cluster.run(3)
    primary, other, _ = cluster.roles()
    assert cluster.reply(other, "SET", "a", 1) == "OK"
    cluster.run(0.5)
    cluster.pause(primary)
    before = cluster.world.clock.seconds()
    assert cluster.reply(other, "GET", "a") == "1"
    assert cluster.world.clock.seconds() - before < 3


def test_a_pop_that_waits_for_a_failover_takes_no_job_once_its_client_has_disconnected():
    cluster = Sentinels(3, "cluster.sharding=off")
    primary, other, _ = cluster.roles()
    assert cluster.reply(other, "RPUSH", "jobs", "job") == 1
    cluster.run(0.5)
    cluster.kill(primary)
    cluster.run(0.1)
    worker = Client(cluster, other)
    worker.send("BRPOP", "jobs", 0)
    worker.session.closing = True
    cluster.run(6)
    assert cluster.reply(other, "LRANGE", "jobs", 0, -1) == ["job"]


@pytest.mark.medium
def test_a_stopping_node_hands_out_no_more_jobs_but_lets_workers_record_theirs():
    cluster = Sentinels(3, "cluster.sharding=off")
    primary, other, _ = cluster.roles()
    blocked, later, busy = (Client(cluster, other) for _ in range(3))
    blocked.send("BRPOP", "jobs", 0)
    cluster.run(0.1)
    assert cluster.node(other).server.waiting.stop()
    assert cluster.reply(primary, "RPUSH", "jobs", "job") == 1
    for client in (blocked, later):
        client.send("BRPOP", "jobs", 0)
        cluster.run(0.1)
        assert client.session.closing
    assert busy.run("LLEN", "jobs") == 1


def test_every_node_protects_the_sentinel_clients_of_another(cluster):
    assert cluster.reply(2, "PUBLISH", "+switch-master", "hello") == 0
    cluster.named(1, "default")
    cluster.run(0.1)
    assert "reserved" in cluster.reply(2, "PUBLISH", "+switch-master", "hello")


def test_a_proxy_passes_on_no_forged_event(cluster):
    proxy = cluster.add_proxy()
    publisher, subscriber = cluster.client(proxy), cluster.subscriber(1)
    assert "reserved" in str(publisher.ask("PUBLISH", "+switch-master", "mymaster 10.0.0.1 6379 10.6.6.6 6379"))
    cluster.run(0.1)
    publisher.ask("PUBLISH", "+switch-master", "hello")
    cluster.run(0.1)
    # The proxy does not know that the nodes have a Sentinel client, so they must drop the message.
    cluster.named(2)
    cluster.run(0.1)
    publisher.ask("PUBLISH", "+switch-master", "again")
    cluster.run(0.1)
    assert subscriber.messages == ["hello"]
