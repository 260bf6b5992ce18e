"""A plug-in's write is refused if the reply would not wait until the store has replicated or logged it."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.errors import CommandError
from hypercache.plugin_loader.commands import checked_command
from hypercache.resp import built_in_commands
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import OK, bulk
from hypercache.resp.table import command
from hypercache.resp.typed import changed, own
from hypercache.slots import SLOTS, slot_of
from hypercache.values.hashes import Hash
from tests.persistence.stores.durable_node import DurableClient, DurableNode
from tests.raft_stores.raft_log import RaftNode
from tests.resp.exchange import EngineClient, request

if TYPE_CHECKING:
    from hypercache.resp.session import Session


def _write(session: Session, args: list[bytes]) -> bytes:
    """``declared-key action key``"""
    store: Any = session.store
    action, key = args[2:]
    if action == b"put":
        store.put(key, b"new")
        notify(session, "$", "set", key)
    elif action == b"expire":
        store.set_deadline(key, 1)
    elif action == b"flush":
        store.flush()
    elif action == b"modify":
        value: Any = own(session, key, Hash)
        value.clear()
        changed(session, key, value, "h", "", None)
    return OK


COMMANDS = tuple(
    checked_command(command(f"plug.{flags or 'unflagged'}", 4, flags, keys=(1, 1, 1), group="plug")(_write))
    for flags in ("write", "readonly", "")
)
TABLE = built_in_commands().extended(COMMANDS)
ACTIONS = ("put", "expire", "flush", "modify")


@pytest.fixture
def raft() -> RaftNode:
    node = RaftNode(others=1)
    node.client.server.table = TABLE
    node.client.connect()
    node.create()
    node.run("SELECT", "accounts")
    node.run("HSET", "h", "f", "v")
    return node


@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize("name", ["plug.readonly", "plug.unflagged"])
def test_raft_store_accepts_only_the_writes_of_write_commands(raft: RaftNode, name: str, action: str) -> None:
    refusal = f"'{name}' cannot write".encode()
    assert refusal in raft.run(name, "h", action, "h")
    for before in ("", "redis.call('set', 'other', 1)"):
        assert refusal in raft.run("EVAL", f"{before} return redis.call('{name}', 'h', '{action}', 'h')", 1, "h")
    assert b"-" in raft.raw(request("MULTI") + request(name, "h", action, "h") + request("EXEC"))
    assert raft.run("HGET", "h", "f") == bulk(b"v")
    assert len({machine.stores.digest() for machine in raft.log.machines}) == 1
    assert (raft.run("plug.write", "k", "put", "undeclared"), raft.run("GET", "undeclared")) == (OK, bulk(b"new"))


@pytest.mark.medium
def test_async_store_refuses_a_readonly_write_only_if_replies_wait_for_writes() -> None:
    assert EngineClient(table=TABLE).run("plug.readonly", "k", "put", "other") == OK
    node = DurableNode()
    node.server.table = TABLE
    client = DurableClient(node)
    assert b"'plug.readonly' cannot write" in client.run("plug.readonly", "k", "put", "k")
    assert client.run("plug.write", "k", "put", "other") == OK


@pytest.mark.parametrize("action", ["put", "expire", "modify"])
@pytest.mark.parametrize("relays", [False, True], ids=["at a node", "at a proxy"])
def test_an_undeclared_key_is_refused_if_its_primary_is_another_node(action: str, relays: bool) -> None:
    client = EngineClient(table=TABLE)
    owned = bytes(slot == slot_of(b"k") for slot in range(SLOTS))
    client.server.router = SimpleNamespace(relays=relays, owned=lambda _: owned)  # type: ignore[assignment]

    def run(key: bytes) -> object:
        return COMMANDS[0].function(client.session, [b"plug.write", b"k", action.encode(), key])

    for key in (b"other", b"{k}other")[: 1 + relays]:
        with pytest.raises(CommandError, match="must declare the key"):
            run(key)
    if action == "put":
        assert run(b"k" if relays else b"{k}other") == OK
