"""WATCH sees every write of a key, even one that is undone before EXEC, and no write of another key."""

from typing import TYPE_CHECKING

import pytest

from hypercache.resp.execution.batch import batch_request
from hypercache.resp.replies import OK
from hypercache.resp.reply_scanner import elements, text_of
from hypercache.slots import slot_of
from hypercache.store import missing_keys
from tests.persistence.stores.durable_node import DurableClient, DurableNode
from tests.raft_stores.raft_log import RaftNode
from tests.resp.exchange import EngineClient, request
from tests.resp.execution.test_engine_parity import PythonClient
from tests.routing.routes import RouterNet

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.resp.levels import Client

ABORTED, RAN = b"*-1\r\n", b"*1\r\n+OK\r\n"
KEY = "{tag}k"


def raft_node() -> RaftNode:
    node = RaftNode(others=1)
    node.create()
    node.run("select", "accounts")
    return node


def other_node() -> Client:
    net = RouterNet(2)
    return net.nodes[3 - net.view(1).primaries[slot_of(KEY.encode())]].client()


CLIENTS: dict[str, Callable[[], Client]] = {
    "compiled": EngineClient,
    "python": PythonClient,
    "fsync always": lambda: DurableClient(DurableNode()),
    "raft": raft_node,
    "through another node": other_node,
}


def run_all(client: Client, lines: str) -> None:
    for line in filter(None, lines.split("|")):
        assert not client.run(*line.replace("K", KEY).replace("L", "{tag}l").split()).startswith(b"-"), line


def execute(client: Client) -> bytes:
    run_all(client, "multi|set L done")
    return client.run("exec")


@pytest.mark.parametrize("kind", CLIENTS)
@pytest.mark.parametrize(
    ("before", "between", "reply"),
    [
        ("", "set K v|del K", ABORTED),
        ("", "rpush K a|lpop K", ABORTED),
        ("", "set L v|rename L K|rename K L", ABORTED),
        ("", "multi|incr K|getdel K|exec", ABORTED),
        ("", "set K v|flushdb", ABORTED),
        ("", "sadd K a|pexpireat K 1", ABORTED),
        ("set K v", "set K v", ABORTED),
        ("set K v", "del K|set K v", ABORTED),
        ("rpush K a", "rpush K b|rpop K", ABORTED),
        ("", "set L v|del L", RAN),
        ("", "del K|lpop K|set K v xx|flushdb", RAN),
        ("set K v|del K", "", RAN),
        ("set K v", "get K|set K w nx|set L v", RAN),
    ],
)
def test_exec_aborts_if_and_only_if_the_key_was_written(kind: str, before: str, between: str, reply: bytes) -> None:
    client = CLIENTS[kind]()
    run_all(client, f"{before}|watch K")
    # The session's own EXEC would end the watch.
    session = next(each.session for each in (client, getattr(client, "client", None)) if hasattr(each, "session"))
    watched, session.watched = session.watched, {}
    run_all(client, between)
    session.watched = watched
    assert execute(client) == reply


@pytest.mark.parametrize(("before", "reply"), [("select 1|set K v|select 0", ABORTED), ("", RAN)])
def test_swapdb_aborts_if_it_brings_the_key_for_a_moment(before: str, reply: bytes) -> None:
    client = EngineClient()
    run_all(client, f"{before}|watch K|swapdb 0 1|swapdb 0 1")
    assert execute(client) == reply


def test_a_key_that_appears_and_expires_aborts() -> None:
    client = EngineClient()
    run_all(client, "watch K|set K v px 10")
    client.now_ms += 20
    assert execute(client) == ABORTED


@pytest.mark.parametrize("how", ["a replicated deletion", "a slot that moved away", "a resynchronization"])
def test_writes_at_another_primary_abort(how: str) -> None:
    client = EngineClient()
    run_all(client, "watch K")
    store = client.keyspace.stores["default"]
    if how == "a replicated deletion":
        store.apply_delete(KEY.encode(), store.next_stamp())
    elif how == "a slot that moved away":
        store.drop_slot(slot_of(KEY.encode()))
    else:
        store.discard_all()
    assert execute(client) == ABORTED


def test_at_the_limit_the_oldest_watch_aborts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(missing_keys, "WATCHED_MISSING_MAX_BYTES", 3000)
    store = EngineClient().keyspace.stores["default"]
    marks = [store.mark(b"%d" % number) for number in range(100)]
    assert store.mark(b"99") == marks[99]
    assert store.mark(b"0") != marks[0]


@pytest.mark.parametrize("command", [[b"set", b"x", b"1"], [b"eval", b"return redis.call('set', 'x', 1)", b"0"]])
@pytest.mark.parametrize(("between", "reply"), [("set K v|del K", ABORTED), ("set L v", RAN)])
def test_a_raft_store_checks_the_transaction_of_a_proxy(command: list[bytes], between: str, reply: bytes) -> None:
    node = raft_node()
    (mark,) = elements(node.run("hypercache.marks", KEY))
    run_all(node, between)
    assert node.raw(request(*batch_request({KEY.encode(): text_of(mark)}, (), [command]))) == reply


def test_a_watch_in_a_dropped_raft_store_is_an_error() -> None:
    node = raft_node()
    assert node.run("watch", KEY) == node.run("multi") == OK
    node.drop()
    assert node.run("exec").startswith(b"-ERR no such store")
