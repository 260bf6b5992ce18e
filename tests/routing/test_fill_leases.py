"""HYPERCACHE.FETCH, HYPERCACHE.RELEASE and SET with IFLEASE: at the primary, forwarded, and through a proxy."""

import random
import shlex
from typing import TYPE_CHECKING, Any

import hiredis
import pytest

from hypercache.levels import RAFT
from hypercache.resp.execution import fill_lease_issuer
from hypercache.resp.execution.blocking import WaitQueues
from hypercache.resp.execution.fill_lease_issuer import FillLeaseIssuer
from hypercache.store import fill_leases
from tests.proxy.proxies import Proxy
from tests.resp.exchange import EngineClient, request
from tests.resp.execution.test_raft_stores import RecordingLog
from tests.routing.routes import LATENCY_SECONDS, Client, RouterNet
from tests.routing.test_blocked_clients import pass_time, waiting_net

if TYPE_CHECKING:
    from collections.abc import Callable

FETCH = "HYPERCACHE.FETCH"
RELEASE = "HYPERCACHE.RELEASE"
LEASED = [b"miss", None, None]


def decoded(reply: bytes) -> Any:
    """Return a reply as Python objects, an error as its text, and False if there is none."""
    reader = hiredis.Reader(replyError=str)
    reader.feed(reply)
    return reader.gets()


def run(client: Client, *command: bytes | str | int) -> Any:
    return decoded(client.run(*command))


def stats(net: RouterNet, node: int = 1) -> dict[str, int]:
    issuer = net.nodes[node].server.local.fill_leases
    assert issuer is not None
    return {name.removeprefix("fill_leases_"): count for name, count in issuer.stats().items() if count}


@pytest.fixture
def net() -> RouterNet:
    return waiting_net(1)


@pytest.fixture
def client(net: RouterNet) -> Client:
    return net.nodes[1].client()


@pytest.fixture(params=["primary", "forwarded", "unsharded", "proxy", "near cache"])
def route(request: pytest.FixtureRequest) -> tuple[RouterNet, bytes, Callable[[], Client]]:
    """A cluster, a key of node 1, and a function that connects a client."""
    net = waiting_net(2, primary=int(request.param == "unsharded"))
    if request.param not in ("proxy", "near cache"):
        return net, net.key_of(1), net.nodes[1 if request.param == "primary" else 2].client
    proxy = Proxy(net, near=(request.param == "near cache") << 20)
    proxy.server.waiting = WaitQueues(proxy.server, net.clock)
    net.nodes[1].server.channels.remote.notify_node = lambda _, *what: net.clock.callLater(
        LATENCY_SECONDS, proxy.server.channels.key_ready, *what
    )
    return net, net.key_of(1), proxy.client


def test_one_of_many_concurrent_clients_gets_the_token(route: tuple[RouterNet, bytes, Callable[[], Client]]) -> None:
    net, key, connect = route
    clients = [connect() for _ in range(5)]
    for each in clients:
        each.send(request(FETCH, key, 1000))
    pass_time(net, 0.01)
    (state, value, token), *others = [decoded(each.replies()) for each in clients]
    assert (state, value, others) == (b"miss", None, [LEASED] * 4)
    assert run(clients[1], "SET", key, "guess", "IFLEASE", "0" * len(token)) is None
    assert run(clients[1], "SET", key, "value", "IFLEASE", token, "PX", 5000) == b"OK"
    assert run(clients[1], "SET", key, "again", "IFLEASE", token) is None
    assert run(clients[2], FETCH, key, 1000) == [b"hit", b"value", None]
    assert stats(net) == {"granted": 1, "filled": 1, "rejected": 2}


@pytest.mark.parametrize("end", ["fill", "release", "timeout", "del", "flush"])
def test_blocked_clients_get_the_value_or_one_gets_the_next_lease(
    route: tuple[RouterNet, bytes, Callable[[], Client]], end: str
) -> None:
    net, key, connect = route
    holder = net.nodes[1].client()
    token = run(holder, FETCH, key, 100 if end == "timeout" else 5000)[2]
    waiters = [connect(), connect(), connect()]
    for each in waiters:
        each.send(request(FETCH, key, 5000, "BLOCK", 0))
    pass_time(net, 0.09)
    assert [each.replies() for each in waiters] == [b""] * 3
    if end != "fill":
        run(holder, *{"release": (RELEASE, key, token), "timeout": ("PING",), "del": ("DEL", key), "flush": ("FLUSHDB",)}[end])
        pass_time(net, 0.03)
        (state, _, next_token), *others = [decoded(each.replies()) for each in waiters]
        assert (state, others) == (b"miss", [False, False])
        assert next_token not in (None, token)
        token, waiters = next_token, waiters[1:]
    assert run(holder, "SET", key, "value", "IFLEASE", token) == b"OK"
    pass_time(net, 0.01)
    assert [decoded(each.replies()) for each in waiters] == [[b"hit", b"value", None]] * len(waiters)


def test_block_ends_with_a_miss_without_a_token(route: tuple[RouterNet, bytes, Callable[[], Client]]) -> None:
    net, key, connect = route
    run(connect(), FETCH, key, 5000)
    began = net.clock.seconds()
    assert run(connect(), FETCH, key, 5000, "BLOCK", 200) == LEASED
    assert 0.2 <= net.clock.seconds() - began < 0.22


def test_plain_set_wakes_the_clients_of_all_nodes_at_once() -> None:
    net = waiting_net(3)
    key = net.key_of(1)
    run(net.nodes[1].client(), FETCH, key, 5000)
    waiters = [net.nodes[number].client() for number in (2, 3, 1, 2, 3)]
    for each in waiters:
        each.send(request(FETCH, key, 5000, "BLOCK", 0))
        pass_time(net, 0.01)
    net.nodes[1].client().run("SET", key, "value")
    pass_time(net, 0.006)
    assert [decoded(each.replies()) for each in waiters] == [[b"hit", b"value", None]] * 5


def test_pipelined_fetches_without_block_are_forwarded_together() -> None:
    net = waiting_net(2)
    net.nodes[2].client().raw(b"".join(request(FETCH, net.key_of(1, number), 1000) for number in range(5)))
    assert (len(net.nodes[2].wires[1].frames), stats(net)["granted"]) == (1, 5)


def test_stale_value_is_served_while_one_client_refreshes_it(net: RouterNet, client: Client) -> None:
    client.run("SET", "k", "old", "PX", 3000)
    net.clock.advance(1.5)
    assert run(client, FETCH, "k", 5000, "STALE", 1499) == [b"hit", b"old", None]
    state, value, token = run(client, FETCH, "k", 5000, "STALE", 1500)
    assert (state, value) == (b"stale", b"old")
    assert run(client, FETCH, "k", 5000, "BLOCK", 0, "STALE", 1500) == [b"stale", b"old", None]
    net.clock.advance(2)
    # Expiry is no write.
    assert run(client, FETCH, "k", 5000) == LEASED
    assert run(client, "SET", "k", "new", "IFLEASE", token) == b"OK"
    assert run(client, FETCH, "k", 5000, "STALE", 1 << 60) == [b"hit", b"new", None]


WRITES = [
    "SET k v",
    "SET k old KEEPTTL",
    "SET k v XX",
    "MSET other v k v",
    "GETSET k v",
    "APPEND k v",
    "SETRANGE k 1 v",
    "SETBIT k 0 1",
    "DEL other k",
    "UNLINK k",
    "GETDEL k",
    "DELEX k",
    "PEXPIRE k 500",
    "EXPIRE k 0",
    "RENAME source k",
    "COPY source k REPLACE",
    "SINTERSTORE k nothing",
    "ZUNIONSTORE k 1 nothing",
    "BITOP OR k nothing",
    "SORT nothing STORE k",
    "FLUSHDB",
    "FLUSHALL",
    "EVAL \"return redis.call('del', KEYS[1])\" 1 k",
    "EVAL \"return redis.call('set', KEYS[1], 'v')\" 1 k",
    "MULTI; DEL k; EXEC",
    "MULTI; SET k v; DEL k; EXEC",
]


@pytest.mark.parametrize(
    ("state", "write"),
    [
        *((state, write) for state in (b"miss", b"stale") for write in WRITES),
        *((b"miss", write) for write in ("INCR k", "HSET k f v", "RPUSH k v; LPOP k", "XADD k * f v")),
        *((b"stale", write) for write in ("PERSIST k", "GETEX k PX 500", "RENAME k other", "MOVE k 1", "HYPERCACHE.TAG ADD k t")),
    ],
)
def test_every_write_ends_the_lease(net: RouterNet, client: Client, state: bytes, write: str) -> None:
    client.run("SET", "source", "v")
    if state == b"stale":
        client.run("SET", "k", "old", "PX", 1000)
    found, _, token = run(client, FETCH, "k", 5000, "STALE", 1000)
    assert found == state
    for command in write.split("; "):
        assert not client.run(*shlex.split(command)).startswith(b"-")
    assert run(client, "SET", "k", "outdated", "IFLEASE", token) is None
    assert net.nodes[1].store.peek(b"k") != b"outdated"
    assert stats(net).get("active") is None
    assert not net.clock.getDelayedCalls()


@pytest.mark.parametrize("change", ["put", "delete", "flush"])
def test_replicated_change_ends_the_lease(net: RouterNet, client: Client, change: str) -> None:
    store, token = net.nodes[1].store, run(client, FETCH, "k", 5000)[2]
    arguments = {"put": (b"k", b"v", 0), "delete": (b"k",), "flush": ()}[change]
    getattr(store, f"apply_{change}")(*arguments, store.next_stamp())
    assert run(client, "SET", "k", "outdated", "IFLEASE", token) is None


def test_swapping_stores_ends_the_leases_of_both(net: RouterNet, client: Client) -> None:
    for number in (0, 1):
        client.run("SELECT", number)
        client.run(FETCH, "k", 5000)
    net.nodes[1].store.exchange(client.session.store)
    assert stats(net) == {"granted": 2}


def test_lease_survives_reads_and_writes_elsewhere(client: Client) -> None:
    token = run(client, FETCH, "k", 5000)[2]
    for command in ("GET k", "EXISTS k", "SET {k}2 v", "DEL {k}2", f"{RELEASE} k 0", "SET k v XX IFLEASE 0", "SELECT 1", "DEL k"):
        client.run(*command.split())
    assert run(client, "SET", "k", "v", "IFLEASE", token) is None
    client.run("SELECT", 0)
    assert run(client, "SET", "k", "v", "NX", "IFLEASE", token, "EX", 5) == b"OK"


def test_lease_ends_by_release_or_timeout(net: RouterNet, client: Client) -> None:
    token = run(client, FETCH, "k", 60_000)[2]
    assert [run(client, RELEASE, "k", token), run(client, RELEASE, "k", token)] == [1, 0]
    token = run(client, FETCH, "k", 1000)[2]
    net.clock.advance(0.99)
    assert run(client, FETCH, "k", 1000) == LEASED
    net.clock.advance(0.02)
    assert run(client, "SET", "k", "late", "IFLEASE", token) is None
    assert stats(net) == {"granted": 2, "released": 1, "timed_out": 1, "rejected": 1}


@pytest.mark.medium
def test_fetch_does_not_block_in_a_transaction_and_uses_resp3_nulls(client: Client) -> None:
    client.run(FETCH, "k", 1000)
    client.run("HELLO", 3)
    client.run("MULTI")
    client.run(FETCH, "k", 1000, "BLOCK", 0)
    assert client.run("EXEC") == b"*1\r\n*3\r\n$4\r\nmiss\r\n_\r\n_\r\n"


@pytest.mark.parametrize(("limit", "value"), [("FILL_LEASES_MAX_COUNT", 2), ("FILL_LEASE_KEYS_MAX_BYTES", 2)])
def test_limit_covers_all_stores_of_a_node(client: Client, monkeypatch: pytest.MonkeyPatch, limit: str, value: int) -> None:
    monkeypatch.setattr(fill_lease_issuer, limit, value)
    client.run(FETCH, "a", 1000)
    client.run("SELECT", 1)
    token = run(client, FETCH, "b", 1000)[2]
    assert run(client, FETCH, "c", 1000).startswith("TRYAGAIN ")
    assert run(client, FETCH, "b", 1000) == LEASED
    client.run("SET", "d", "old", "PX", 100)
    assert run(client, FETCH, "d", 1000, "STALE", 100) == [b"stale", b"old", None]
    client.run(RELEASE, "b", token)
    assert run(client, FETCH, "c", 1000)[2] is not None


@pytest.mark.parametrize(
    ("arguments", "reply"),
    [
        ("k 0", "ERR the lease time must be between 1 and 60000 milliseconds"),
        ("k 60001 BLOCK 0", "ERR the lease time must be between 1 and 60000 milliseconds"),
        ("k 1.5", "ERR value is not an integer or out of range"),
        ("k 1 STALE -1", "ERR STALE must not be negative"),
        ("k 1 block -1", "ERR BLOCK must not be negative"),
        ("k 1 STALE", "ERR syntax error"),
        ("k 1 STALE 1 STALE 1", "ERR syntax error"),
        ("k 1 NX 1", "ERR syntax error"),
        ("list 1", "WRONGTYPE Operation against a key holding the wrong kind of value"),
    ],
)
def test_invalid_fetch_is_refused(net: RouterNet, client: Client, arguments: str, reply: str) -> None:
    client.run("RPUSH", "list", "v")
    assert run(client, FETCH, *arguments.split()) == reply
    assert not stats(net)


@pytest.mark.parametrize("command", [f"{FETCH} k 1000", f"{RELEASE} k token", "SET k v IFLEASE token"])
def test_a_raft_store_has_no_leases(net: RouterNet, command: str) -> None:
    client = EngineClient()
    client.server.local.fill_leases = FillLeaseIssuer(net.clock, random.Random(1))
    client.session.store.level = RAFT
    assert client.run(*command.split()) == b"-ERR fill leases require a store of level quorum or async\r\n"


def test_the_draft_of_a_script_in_a_raft_store_grants_no_lease(client: Client) -> None:
    client.session.store.log = RecordingLog()
    client.session.store = client.session.store.blank(0)
    assert run(client, FETCH, "k", 1000) == "ERR fill leases require a store of level quorum or async"


def test_other_keys_of_the_slot_stay_in_the_compiled_core(net: RouterNet, client: Client) -> None:
    client.run(FETCH, "k", 1000)
    for command in ("SET {k}2 v", "SET {k}2 1 XX", "INCR {k}2", "EXPIRE {k}2 5", "DEL {k}2", "GET k"):
        client.run(*command.split())
    # The core reports its calls only on demand.
    assert [entry.name for entry in net.nodes[1].server.table.called()] == []


def test_lease_predates_only_later_invalidations_of_its_tags(net: RouterNet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fill_leases, "FILL_LEASE_TAGS_MAX_COUNT", 2)
    leases = net.nodes[1].store.leases
    leases.invalidate_tags([b"before"])
    leases.grant(b"old")
    leases.invalidate_tags([b"a"])
    leases.grant(b"new")
    assert [leases.predates(b"old", tags) for tags in ([b"b", b"a"], [b"b", b"before"])] == [True, False]
    assert not leases.predates(b"new", [b"a"])
    leases.invalidate_tags([b"b", b"c"])
    # The invalidation of "a" was dropped, so the lease that it concerned counts as older than any.
    assert [leases.predates(b"old", tags) for tags in ([b"a"], [b"d"], [])] == [True, True, False]
    assert [leases.predates(b"new", tags) for tags in ([b"a"], [b"d"], [b"c"])] == [False, False, True]
