"""Database numbers that select named stores."""

from typing import Any

import pytest

from hypercache.cluster_state.commands import MapDatabase, proposal
from hypercache.cluster_state.state import ControlState, decode_state, encode_state
from hypercache.resp.replies import NIL2, OK, bulk
from tests.raft_stores.raft_log import RaftNode


class Connection:
    """The node's only client, as the client port would list it."""

    killed = False

    def __init__(self, node: RaftNode) -> None:
        self._client = node.client

    @property
    def session(self) -> Any:
        return self._client.session

    @property
    def is_stalled(self) -> bool:
        return self._client.engine.stalled

    def kill(self) -> None:
        self.killed = True

    def refresh_session(self) -> None:
        """Do nothing: the engine reloads its state at each feed."""


def started(configured: dict[int, str] | None = None) -> tuple[RaftNode, Connection]:
    node = RaftNode()
    server, connection = node.client.server, Connection(node)
    server.clients = [connection]  # type: ignore[assignment]

    def changed(before: ControlState, after: ControlState) -> None:
        node.stores.changed(before, after)
        server.config.database_map.update(after.databases)

    node.machine.on_control[:] = [changed]
    server.config.database_map.configured = configured or {}
    server.config.database_map.update({})
    return node, connection


@pytest.mark.parametrize("number", [0, 3])
def test_connections_follow_their_number_to_the_store_and_back(number: int) -> None:
    node, connection = started()
    node.create()
    node.run("SELECT", number)
    node.run("SET", "k", "before")
    assert node.run("HYPERCACHE.STORE", "MAP", number, "accounts") == OK
    assert node.run("GET", "k") == NIL2
    node.run("SET", "k", "durable")
    assert node.store().peek(b"k") == b"durable"
    assert node.client.keyspace.index_of(node.store()) == number
    assert b"db%d:keys=1," % number in node.run("INFO", "keyspace")
    assert b"store_accounts:keys=1," in node.run("INFO", "keyspace")
    assert decode_state(encode_state(node.machine.control.state)).databases == {number: "accounts"}
    assert node.run("HYPERCACHE.STORE", "UNMAP", number) == OK
    assert node.run("GET", "k") == bulk(b"before")
    assert not connection.killed


def test_database_0_refuses_data_while_its_store_does_not_exist() -> None:
    node, _ = started({0: "jobs"})
    for _ in range(2):
        assert node.run("SET", "k", 1).startswith(b"-LOADING no such store 'jobs'")
        assert node.run("HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft") == OK
        assert node.run("SET", "k", 1) == OK
        node.client.connect()
        assert node.run("GET", "k") == bulk(b"1")
        node.run("SELECT", 1)
        node.run("RESET")
        assert node.client.session.store is node.store("jobs")
        assert node.run("HYPERCACHE.STORE", "DROP", "jobs") == OK


def test_a_store_that_was_selected_by_name_stays_selected() -> None:
    node, _ = started()
    node.create()
    node.run("HYPERCACHE.STORE", "MAP", 0, "accounts")
    for name, change in (("default", ("MAP", 1, "accounts")), ("accounts", ("UNMAP", 0))):
        node.run("SELECT", name)
        node.run("HYPERCACHE.STORE", *change)
        assert node.client.session.store.name == name


@pytest.mark.parametrize("line", ["MULTI", "WATCH k"])
def test_a_connection_with_a_transaction_in_the_old_store_is_closed(line: str) -> None:
    node, connection = started()
    node.create()
    node.run(*line.split())
    node.log.commit(proposal(MapDatabase(1, "accounts")))
    assert not connection.killed
    node.log.commit(proposal(MapDatabase(0, "accounts")))
    assert connection.killed


@pytest.mark.parametrize("line", ["MOVE k 1", "COPY k other DB 1", "SWAPDB 0 1"])
def test_no_key_enters_a_mapped_store_behind_its_log(line: str) -> None:
    node, _ = started({1: "accounts"})
    node.create()
    node.run("SET", "k", 1)
    assert node.run(*line.split()).startswith(b"-ERR")
    assert (node.run("GET", "k"), len(node.store())) == (bulk(b"1"), 0)


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("MAP 16 accounts", b"out of range"),
        ("MAP -1 accounts", b"out of range"),
        ("MAP 0 db1", b"no such"),
        ("UNMAP 2", b"not mapped"),
    ],
)
def test_an_invalid_mapping_is_refused(line: str, text: bytes) -> None:
    node, _ = started()
    node.create()
    assert text in node.run("HYPERCACHE.STORE", *line.split())


def test_a_raft_store_can_take_the_name_of_a_dropped_store() -> None:
    node, _ = started()
    node.create(level="async")
    node.drop()
    node.create()
    assert node.run("SELECT", "accounts") == OK
