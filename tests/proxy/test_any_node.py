"""Commands that any cache node can run are sent to one node, and writes never run twice."""

from typing import Any

import pytest

from hypercache.cluster.control.observer import ClusterObserver
from hypercache.cluster_state.state import ControlState, Level, Member, MemberState, NodeKind, StoreDefinition
from hypercache.errors import DeadlineError, LinkLostError
from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.proxy.any_node import AnyNode
from hypercache.proxy.stores import ClusterClient, ProxyMembers, ProxyStores
from hypercache.resp.definitions import StoreRequest
from hypercache.resp.replies import OK, bulk, integer
from hypercache.wire import ErrorCode
from hypercache.wire.messages import CommandReply, GenericError
from tests.proxy.proxies import Proxy
from tests.resp.exchange import request
from tests.routing.routes import LATENCY_SECONDS, RouterNet


class ScriptedLink:
    """Fake link with scripted responses.

    Attributes:
        responses: responses in order; the last one repeats.
    """

    asks_positions = True
    peer_keeps_replies = False

    def __init__(self, clock: Any, *responses: Any) -> None:
        self._clock = clock
        self.responses = list(responses)
        self.requests: list[bytes] = []

    def ask(self, message: Any, sink: Any, **_: Any) -> int:
        self.requests.append(message.commands)
        answer = self.responses.pop(0) if len(self.responses) > 1 else self.responses[0]
        answer = CommandReply(answer) if isinstance(answer, bytes) else answer
        self._clock.callLater(LATENCY_SECONDS, sink, 0, answer)
        return 0


def raft_proxy() -> tuple[RouterNet, Proxy]:
    """Return nodes and a proxy whose default store has level raft."""
    net = RouterNet(3)
    proxy = Proxy(net)
    proxy.keyspace.stores["default"].level = "raft"
    return net, proxy


def test_batch_on_a_raft_store_goes_to_one_node_regardless_of_keys() -> None:
    net, proxy = raft_proxy()
    links = {node: ScriptedLink(net.clock, OK + integer(2), integer(9), OK + integer(3), integer(9)) for node in net.nodes}
    proxy.wires = links  # type: ignore[assignment]
    run, fixture = request("SET", "a", 1) + request("INCR", "b"), request("DBSIZE")
    client = proxy.client()
    assert client.raw(run + fixture) == OK + integer(2) + integer(9)
    assert client.raw(run + fixture) == OK + integer(3) + integer(9)
    assert [link.requests for link in links.values()] == [[run, fixture] * 2, [], []]


def test_next_node_is_tried_if_one_is_unreachable_or_refuses() -> None:
    net, proxy = raft_proxy()
    refusing = ScriptedLink(net.clock, GenericError(ErrorCode.NOT_LEADER, 0, "not now"))
    working = ScriptedLink(net.clock, OK)
    proxy.wires = {2: refusing, 3: working}  # type: ignore[dict-item]
    assert proxy.client().run("SET", "a", 1) == OK
    assert (len(refusing.requests), len(working.requests)) == (1, 1)


def test_unanswered_read_is_retried_elsewhere_but_a_write_is_not() -> None:
    net, proxy = raft_proxy()
    silent = ScriptedLink(net.clock, LinkLostError("gone"))
    working = ScriptedLink(net.clock, bulk(b"x"))
    proxy.wires = {1: silent, 2: working}  # type: ignore[dict-item]
    client = proxy.client()
    assert proxy.client().gets_unknown("INCR", "a")
    assert len(working.requests) == 0
    assert client.run("GET", "a") == bulk(b"x")
    assert (len(silent.requests), len(working.requests)) == (2, 1)


def test_commands_time_out_if_no_node_is_reachable() -> None:
    net, proxy = raft_proxy()
    proxy.wires = {}
    began = net.clock.seconds()
    assert proxy.client().run("GET", "a").startswith(b"-CLUSTERDOWN ")
    assert FORWARD_TIMEOUT_SECONDS - 1 < net.clock.seconds() - began <= FORWARD_TIMEOUT_SECONDS
    proxy.wires = {1: ScriptedLink(net.clock, DeadlineError("late"))}  # type: ignore[dict-item]
    assert proxy.client().gets_unknown("SET", "a", 1)


# Cluster-wide commands


class ProxyFixture:
    """A proxy's cluster client, connected to a node with scripted responses."""

    def __init__(self, *responses: Any) -> None:
        net = RouterNet(1)
        self.clock = net.clock
        self.proxy = Proxy(net)
        self.link = ScriptedLink(net.clock, *responses)
        identity: Any = None
        self.observer = ClusterObserver(identity)
        any_node = AnyNode(lambda: [1], lambda node: self.link, clock=net.clock)  # type: ignore[arg-type,return-value]
        self.client = ClusterClient(any_node, lambda: self.proxy.server, self.observer, clock=net.clock, timeout=5.0)
        self.stores = self.proxy.server.cluster.stores = ProxyStores(self.client, self.proxy.keyspace)
        self.members = self.proxy.server.cluster.members = ProxyMembers(self.client, 99, lambda: {7: 16384})

    def receive_state(self, state: ControlState) -> None:
        """Apply a cluster state to the proxy."""
        before, self.observer.state = self.observer.state, state
        self.stores.changed(before, state)
        self.client.applied(state)


def defined(*stores: StoreDefinition) -> ControlState:
    return ControlState(version=1, stores={store.name: store for store in stores})


CATALOG = StoreDefinition("catalog", Level.QUORUM, 2, 100, "lru", 5000, 3)


def test_store_create_is_forwarded_and_answered_once_the_proxy_sees_the_store() -> None:
    fixture = ProxyFixture(OK)
    client = fixture.proxy.client()
    client.send(request("HYPERCACHE.STORE", "CREATE", "catalog", "LEVEL", "quorum", "REPLICAS", 2, "TTL", 5000))
    fixture.clock.pump([0.01] * 10)
    assert fixture.link.requests == [
        request(
            *("hypercache.store", "create", "catalog", "LEVEL", "quorum", "REPLICAS", "2"),
            *("MAXMEMORY", "0", "EVICTION", "none", "TTL", "5000", "CONFLICT", "later-stamp"),
        )
    ]
    assert client.replies() == b""
    fixture.receive_state(defined(CATALOG))
    assert client.raw(b"") == OK
    assert client.run("SELECT", "catalog") == OK
    assert (client.session.store.level, client.session.store.replicas) == ("quorum", 2)  # type: ignore[attr-defined]
    assert client.run("HYPERCACHE.STORE", "LIST") == b"*1\r\n" + bulk(b"catalog")


def test_store_recover_is_forwarded_to_a_node() -> None:
    fixture = ProxyFixture(OK)
    assert fixture.proxy.client().run("HYPERCACHE.STORE", "RECOVER", "catalog", "ACCEPT-LOSS") == OK
    assert fixture.link.requests == [request("hypercache.store", "recover", "catalog", "ACCEPT-LOSS")]


@pytest.mark.parametrize(("later", "expected"), [([OK], b"+OK"), ([], b"-CLUSTERDOWN")])
def test_a_change_that_a_node_does_not_run_is_retried_until_the_timeout(later: list[bytes], expected: bytes) -> None:
    fixture = ProxyFixture(GenericError(ErrorCode.NOT_LEADER, 0, "not now"), *later)
    client = fixture.proxy.client()
    client.send(request("HYPERCACHE.STORE", "RECOVER", "default", "ACCEPT-LOSS"))
    fixture.clock.pump([0.1] * int(20 * FORWARD_TIMEOUT_SECONDS))
    assert len(fixture.link.requests) > 1
    assert client.raw(b"").startswith(expected)


def test_a_refusal_is_passed_on() -> None:
    fixture = ProxyFixture(b"-ERR store 'x' exists already\r\n")
    assert fixture.proxy.client().run("HYPERCACHE.STORE", "CREATE", "x") == b"-ERR store 'x' exists already\r\n"


def test_a_store_that_another_node_made_is_found_when_it_is_selected() -> None:
    fixture = ProxyFixture(b"*0\r\n", b"-ERR no such store 'nope'\r\n")
    client = fixture.proxy.client()
    client.send(request("SELECT", "catalog"))
    fixture.clock.pump([0.01] * 5)
    assert client.replies() == b""
    fixture.receive_state(defined(CATALOG))
    assert client.raw(b"") == OK
    assert client.run("SELECT", "nope") == b"-ERR no such store 'nope'\r\n"


def test_dropped_store_fails_for_its_clients_and_can_be_recreated() -> None:
    fixture = ProxyFixture(OK)
    fixture.receive_state(defined(CATALOG))
    client = fixture.proxy.client()
    assert client.run("SELECT", "catalog") == OK
    fixture.receive_state(defined())
    assert client.run("GET", "a").startswith(b"-ERR no such store")
    fixture.receive_state(defined(StoreDefinition("catalog", Level.RAFT)))
    assert client.run("SELECT", "catalog") == OK
    assert client.session.store.level == "raft"


def test_create_is_answered_after_a_timeout_if_the_state_never_arrives() -> None:
    fixture = ProxyFixture(OK)
    responses: list[bytes] = []
    fixture.stores.create(StoreRequest("late"), responses.append)
    fixture.clock.pump([0.01] * 5)
    assert responses == []
    fixture.clock.advance(5)
    assert responses == [OK]


@pytest.mark.medium
def test_members_are_listed_locally_and_changed_through_a_node() -> None:
    fixture = ProxyFixture(OK)
    members = {
        7: Member(7, "a:1", NodeKind.CACHE, MemberState.UP, name="n"),
        99: Member(99, "b:1", NodeKind.PROXY, MemberState.UP, name="p"),
    }
    fixture.receive_state(ControlState(version=1, members=members, voters=(7,)))
    facts_by_id = {facts.node_id: facts for facts in fixture.members.all()}
    assert (facts_by_id[7].role, facts_by_id[7].slots, facts_by_id[7].is_self) == ("voter", 16384, False)
    assert (facts_by_id[99].role, facts_by_id[99].slots, facts_by_id[99].is_self) == ("follower", 0, True)
    client = fixture.proxy.client()
    assert client.run("HYPERCACHE.NODE", "DRAIN", 7) == OK
    assert client.run("HYPERCACHE.NODE", "LEAVE") == OK
    assert fixture.link.requests == [request("hypercache.node", "weight", 7, 0), request("hypercache.node", "remove", 99)]
    assert client.run("HYPERCACHE.NODE", "TRANSFER", 7).startswith(b"-ERR send this command to the leader")
