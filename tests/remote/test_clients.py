"""The clients of a cluster that becomes a standby: writers must find the source, and readers may stay."""

import pytest

from hypercache.net.addresses import ANYWHERE
from hypercache.remote._source_access import SourceAccess
from hypercache.remote.member import RemoteMember
from hypercache.resp._limits import DEMOTION_SECONDS, SENTINEL_WRITER_SECONDS
from tests.remote.pairs import ask, catch_up, fields, pair, remote, wait_for

pytestmark = pytest.mark.medium

MASTER = ("SENTINEL", "get-master-addr-by-name", "mymaster")
BINDING = ("SADD", "_kombu.binding.celery", "queue")


def promote(standby):
    assert remote(standby, "PROMOTE", "dr") == b"OK"
    standby.run(DEMOTION_SECONDS + 0.5)


def replicas(client):
    return [fields(each) for each in client.ask("SENTINEL", "replicas", "mymaster")]


def is_refused(client, *command):
    """Return whether a command gets -READONLY as its reply."""
    return str(client.ask(*command)).startswith("READONLY") and not client.is_closed


@pytest.mark.parametrize("size", [1, 3])
def test_both_clusters_name_the_primary_of_the_source(size) -> None:
    east, west = pair(size, size)
    east.run(1.0)
    first = ask(east, *MASTER)
    assert [west.ask(each, *MASTER) for each in west.running()] == [first] * size
    assert remote(west, "PROMOTE", "dr") == b"OK"
    second = ask(west, *MASTER)
    assert (second != first, ask(east, *MASTER) in (None, second)) == (True, True)
    east.run(1.0)
    assert [east.ask(each, *MASTER) for each in east.running()] == [second] * size


def test_old_source_names_the_new_one_while_it_is_held() -> None:
    east, west = pair()
    assert remote(west, "PROMOTE", "dr", "FORCE")
    wait_for(east, "held")
    east.wait(lambda: ask(east, *MASTER) == ask(west, *MASTER), 5.0)


def test_standby_lists_its_nodes_as_replicas() -> None:
    source, standby = pair()
    source.run(1.0)
    (replica,) = replicas(standby.client(standby.first))
    assert replica["master-host"] == ask(source, *MASTER)[0].decode() != replica["ip"]
    assert standby.client(standby.first).ask("ROLE")[0] == b"slave"


def test_standby_without_its_source_names_itself_but_announces_no_switch() -> None:
    source, standby = pair()
    source.run(1.0)
    events = standby.client(standby.first).send("SUBSCRIBE", "+switch-master")
    source.link.is_down = True
    source.run(5.0)
    assert ask(standby, *MASTER) not in (None, ask(source, *MASTER))
    standby.node(standby.first).clients.server.sentinel.announce()
    writer = standby.client(standby.first)
    source.link.heal()
    source.wait(lambda: ask(standby, *MASTER) == ask(source, *MASTER))
    writer.ask("SET", "key", 1)
    source.run(0.1)
    assert (len(events), writer.is_closed) == (1, True)


@pytest.mark.parametrize("is_older", [False, True], ids=["setting", "source of release 0.5.0"])
def test_standby_can_name_itself(monkeypatch, is_older) -> None:
    if is_older:
        monkeypatch.setattr(RemoteMember, "primaries", lambda _: {})
    source, standby = pair(1, 1, f"resp.sentinel_master={'source' if is_older else 'local'}")
    source.run(1.0)
    assert ask(standby, *MASTER) not in (None, ask(source, *MASTER))


def test_both_clusters_announce_a_promotion_and_other_subscribers_are_closed() -> None:
    east, west = pair()
    east.run(1.0)
    listeners = [each.client(each.first) for each in (east, west)]
    events = [each.send("SUBSCRIBE", "+switch-master") for each in listeners]
    subscriber = east.client(east.first)
    subscriber.ask("SUBSCRIBE", "news")
    old = ask(east, *MASTER)
    ask(west, *MASTER)
    promote(west)
    switch = b" ".join([b"mymaster", *old, *ask(west, *MASTER)])
    assert [[each[2] for each in some].count(switch) for some in events] == [1, 1]
    assert [each.is_closed for each in (*listeners, subscriber)] == [False, False, True]


@pytest.mark.parametrize("size", [1, 3])
def test_promotion_closes_blocked_writers_but_not_readers(size) -> None:
    east, west = pair(size, size, "cluster.sharding=on")
    workers = [east.client(each) for each in east.running()]
    reader, between_jobs = east.client(east.first), east.client(east.first)
    for each in workers:
        each.send("BRPOP", "jobs", 0)
    entries = reader.send("XREAD", "BLOCK", 0, "STREAMS", "stream", "0")
    promote(west)
    between_jobs.ask("BRPOP", "jobs", 0)
    assert all(each.is_closed for each in (*workers, between_jobs))
    ask(west, "XADD", "stream", "1-1", "field", 1)
    east.wait(lambda: entries)
    assert (entries[0][0][0], reader.is_closed) == (b"stream", False)
    assert is_refused(east.client(east.first), "BRPOP", "jobs", 0)


@pytest.mark.parametrize("write", [("SET", "key", 1), ("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "key")])
@pytest.mark.parametrize("hint", [None, MASTER, ("BRPOP", "jobs", 0.01)], ids=["plain", "sentinel", "worker"])
def test_writer_of_the_former_source_gets_the_error_and_is_closed_if_clients_would_move(hint, write) -> None:
    east, west = pair()
    writer, reader = east.client(east.first), east.client(east.first)
    if hint is not None:
        ask(east, *hint)
    promote(west)
    later = east.client(east.first)
    assert (is_refused(writer, *write) or writer.is_closed, is_refused(later, *write)) == (True, True)
    assert not writer._connection.session.withheld_error
    east.run(0.1)
    assert (reader.ask("GET", "key"), writer.is_closed, later.is_closed) == (None, hint is not None, False)


@pytest.mark.parametrize("sharding", ["on", "off"])
def test_standby_closes_the_connections_of_a_celery_worker_on_each_node_and_proxy(sharding) -> None:
    _, standby = pair(1, 3, f"cluster.sharding={sharding}")
    waiting = [("BRPOP", "id.reply.celery.pidbox", 1)], [("BRPOP", "celery", "celery\x06\x163", 1)]
    taking = [("MULTI",), ("ZADD", "prefix:unacked_index", 1, "tag"), ("EXEC",)]
    for number in [*standby.running(), standby.add_proxy()]:
        for commands in ([BINDING], *waiting, taking, [("SETEX", "celery-task-meta-1", 10, "result")]):
            client = standby.client(number)
            client.send_all(*commands)
            standby.wait(lambda client=client: client.is_closed, 1.0)
            assert client._connection.session.withheld_error
        assert is_refused(standby.client(number), "SET", "key", 1)


def test_redis_cluster_clients_get_errors_and_stay_connected() -> None:
    east, west = pair(1, 1, "cluster.sharding=on")
    ask(east, "SET", "key", 1)
    catch_up(east)
    client = east.client(east.first, clustered=True)
    replies = client.send("BRPOP", "jobs", 0)
    promote(west)
    assert str(replies.pop()).startswith("READONLY")
    assert (is_refused(client, *BINDING), client.ask("GET", "key")) == (True, b"1")


def test_proxy_of_a_standby_names_no_master_to_a_writer_and_itself_to_a_reader() -> None:
    east, west = pair()
    client, worker = (east.client(number) for number in [east.add_proxy()] * 2)
    assert (client.ask(*MASTER) is not None, replicas(client)) == (True, [])
    worker.send("BRPOP", "jobs", 0)
    promote(west)
    assert (client.ask(*MASTER), len(replicas(client)), worker.is_closed) == (None, 1, True)
    east.run(SENTINEL_WRITER_SECONDS + 1)
    assert (client.ask(*MASTER) is not None, replicas(client)) == (True, [])


def add_user(cluster, name, password):
    assert ask(cluster, "ACL", "SETUSER", name, "on", f">{password}", "~*", "&*", "+@all") == b"OK"
    cluster.run(1.5)


def logged_in(cluster, name, password, number=None):
    client = cluster.client(number or cluster.first)
    assert client.ask("AUTH", name, password) == b"OK"
    return client


def own_master(cluster):
    primary = cluster.node(cluster.running()[0]).clients.server.sentinel.cluster.primary("default")
    return [primary.host.encode(), b"%d" % primary.port]


@pytest.mark.parametrize("at_source", ["no user", "another password", "disabled"])
def test_reader_whose_login_the_source_lacks_stays_while_a_writer_on_its_host_follows(at_source) -> None:
    east, west = pair()
    for cluster in (east, west):
        add_user(cluster, "app", "shared")
    if at_source != "no user":
        ask(east, "ACL", "SETUSER", "reader", *(("off", ">west") if at_source == "disabled" else ("on", ">east")))
    add_user(west, "reader", "west")
    for source, standby in ((east, west), (west, east), (east, west)):
        logged_in(west, "app", "shared").ask("SET", "key", 1)
        assert logged_in(west, "reader", "west").ask(*MASTER) == own_master(west)
        assert logged_in(west, "app", "shared").ask(*MASTER) == own_master(source)
        catch_up(source)
        promote(standby)


def test_reader_gets_the_failovers_of_the_standby_and_a_writer_those_of_the_source() -> None:
    east, west = pair(3, 3)
    for cluster, name in ((east, "app"), (west, "app"), (west, "reader")):
        add_user(cluster, name, "secret")
    events = [logged_in(west, name, "secret").send("SUBSCRIBE", "+switch-master") for name in ("app", "reader")]
    for cluster in (east, west):
        assert ask(cluster, "SENTINEL", "FAILOVER", "mymaster") == b"OK"
    east.run(3.0)
    masters = [[each[2].split()[3:] for each in some[1:] if each[2].startswith(b"mymaster")] for some in events]
    assert masters == [[own_master(east)], [own_master(west)]]


@pytest.mark.parametrize("write", [("SET", "key", 1), ("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "key")])
@pytest.mark.parametrize("doubt", ["unreachable port", "unknown login"])
def test_client_that_may_be_unable_to_use_the_source_stays_until_it_writes(monkeypatch, doubt, write) -> None:
    if doubt == "unreachable port":
        probe = SourceAccess.probe
        monkeypatch.setattr(SourceAccess, "probe", lambda self, _, port: probe(self, "unknown.example", port))
    east, west = pair(1, 3)
    if doubt == "unknown login":
        add_user(west, "reader", "secret")
        assert is_refused(logged_in(west, "reader", "secret"), *write)
    east.run(1.0)
    assert [west.ask(each, *MASTER) for each in west.running()] == [own_master(west)] * 3
    writer, events = west.client(west.first), west.client(west.running()[-1]).send("SUBSCRIBE", "+switch-master")
    assert str(writer.ask(*write)).startswith("READONLY")
    east.run(SENTINEL_WRITER_SECONDS + 1)
    assert [west.ask(each, *MASTER) for each in west.running()] == [own_master(east)] * 3
    assert (events[-1][2].split()[3:], writer.is_closed) == (own_master(east), True)


def test_standby_can_name_its_source_to_all_clients() -> None:
    east, west = pair(1, 1, "resp.sentinel_master=source")
    add_user(west, "reader", "secret")
    assert logged_in(west, "reader", "secret").ask(*MASTER) == own_master(east)


def test_source_on_all_interfaces_is_named_by_the_host_of_its_remote_port(monkeypatch) -> None:
    source, standby = pair(1, 1)
    source.run(1.0)
    host, port = ask(source, *MASTER)
    topology = source.node(source.first).clients.server.cluster.topology
    monkeypatch.setattr(topology, "plain_addresses", lambda nodes: dict.fromkeys(nodes, (ANYWHERE[0], 6400)))
    source.wait(lambda: ask(standby, *MASTER) != [host, port])
    assert ask(standby, *MASTER) == [host, b"6400"]
