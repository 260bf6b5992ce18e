"""A data type whose functions fail harms only the key or command that uses them."""

from typing import TYPE_CHECKING, Any

import pytest
from msgspec.structs import replace

from hypercache.errors import MalformedMessageError
from hypercache.plugin_loader.commands import checked_command
from hypercache.resp import built_in_commands
from hypercache.resp.replies import OK, bulk
from hypercache.resp.table import command
from hypercache.resp.typed import changed, look_up, own
from hypercache.store import replica
from hypercache.values import ValueType, encoded, register, registry
from tests.harness.simulated import SimulatedCluster
from tests.persistence.stores.durable_node import DurableClient, DurableNode
from tests.resp.exchange import EngineClient, request

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session

CODE = 202
FUNCTIONS = ("encode", "decode", "copy", "measure", "encoding")


class Note:
    def __init__(self, text: bytes) -> None:
        self.text = text


@command("note.set", 3, "write", keys=(1, 1, 1), group="note")
def note_set(session: Session, args: list[bytes]) -> bytes:
    note = own(session, args[1], Note) or Note(b"")
    note.text = args[2]
    if args[2] == b"crash":
        raise SystemExit(1)
    changed(session, args[1], note, "d", "", None)
    return OK


@command("note.get", 2, "readonly", keys=(1, 1, 1), group="note")
def note_get(session: Session, args: list[bytes]) -> bytes:
    return bulk((look_up(session, args[1], Note) or Note(b"")).text)


TABLE = built_in_commands().extended(map(checked_command, (note_set, note_get)))


@pytest.fixture(autouse=True)
def broken(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Register the type. A function fails if the returned set or the note has its name, and returns None for ``no <name>``."""
    names: set[str] = set()

    def faulty(name: str, function: Callable[[bytes], Any]) -> Callable[..., Any]:
        def call(value: Any, *_: object) -> Any:
            text = value if name == "decode" else value.text
            if name in names or text == name.encode():
                raise ValueError("a bug")
            return None if text == b"no " + name.encode() else function(text)

        return call

    for table, key in ((registry._by_code, CODE), (registry._by_class, Note)):
        # This removes the registration after the test.
        monkeypatch.setitem(table, key, None)  # type: ignore[misc]
        del table[key]  # type: ignore[arg-type]
    register(ValueType("note", CODE, Note, *map(faulty, FUNCTIONS, (bytes, Note, Note, len, lambda _: "raw"), strict=False)))  # type: ignore[arg-type]
    monkeypatch.setattr("hypercache.roles.wiring.client_port.built_in_commands", TABLE.extended)
    return names


def durable_client(node: Any) -> DurableClient:
    node.server.table = TABLE
    return DurableClient(node)


@pytest.mark.medium
@pytest.mark.parametrize("saved", [False, True])
@pytest.mark.parametrize("text", ["encode", "decode", "measure", "no encode", "no decode", "no measure"])
def test_value_that_cannot_be_stored_is_refused_and_other_keys_are_persisted(text: str, saved: bool) -> None:
    node = DurableNode()
    client = durable_client(node)
    sets = [request("SET", number, number) for number in range(100)]
    commands = [request("NOTE.SET", "n", "good"), *sets[:50], request("NOTE.SET", "n", text), *sets[50:]]
    replies = client.raw(b"".join(commands)).splitlines()
    assert replies.pop(51).startswith(f"-ERR {text.removeprefix('no ')} of the plug-in type 'note' failed: ".encode())
    assert replies == [b"+OK"] * 101
    assert client.run("NOTE.GET", "n") == bulk(b"good")
    if saved:
        node.save()
    again = node.again("mode=log")
    assert len(again.store) == 101
    assert again.store.get(b"n").text == b"good"


@pytest.mark.medium
@pytest.mark.parametrize("saved", [False, True])
def test_stored_value_survives_a_restart_although_all_functions_fail(broken: set[str], saved: bool) -> None:
    node = DurableNode()
    client = durable_client(node)
    client.send(request("NOTE.SET", "n", "good") + request("SET", "k", "v"))
    broken.update(FUNCTIONS)
    assert client.raw(b"") == OK * 2
    if saved:
        node.save()
    again = node.again("mode=log")
    assert again.held() == node.held()
    broken.clear()
    assert (again.store.get(b"n").text, again.store.get(b"k")) == (b"good", b"v")


def test_built_in_commands_move_a_value_without_its_plugin(broken: set[str]) -> None:
    client = EngineClient(table=TABLE)
    client.run("NOTE.SET", "a", "good")
    broken.update(FUNCTIONS)
    assert [client.run(*each.split()) for each in ("RENAME a b", "COPY b c", "TYPE c")] == [OK, b":1\r\n", b"+note\r\n"]
    assert b"good" in client.run("DUMP", "c")
    assert client.run("OBJECT", "ENCODING", "b").startswith(b"-ERR encoding of the plug-in type 'note' failed")
    assert b"decode of the plug-in type 'note' failed" in client.run("NOTE.GET", "c")
    broken.clear()
    client.run("NOTE.SET", "b", "other")
    assert client.run("NOTE.GET", "c") == bulk(b"good")


def test_command_that_fails_after_modifying_a_value_leaves_it_as_the_replicas_have_it() -> None:
    client = EngineClient(table=TABLE)
    client.run("NOTE.SET", "n", "good")
    assert client.run("NOTE.SET", "n", "crash") == b"-ERR internal error, see the node's log (plug-in command 'note.set')\r\n"
    assert client.run("NOTE.GET", "n") == bulk(b"good")


def test_large_value_that_cannot_be_encoded_is_refused_without_replicas_and_persistence() -> None:
    client, text = EngineClient(table=TABLE), b"1" * 70_000
    client.run("NOTE.SET", "n", text)
    assert client.run("NOTE.SET", "n", "encode").startswith(b"-ERR encode")
    assert client.run("NOTE.GET", "n") == bulk(text)


@pytest.mark.parametrize("soonest", [lambda _: 1 // 0, lambda _: 1 << 70])
def test_received_value_is_kept_although_the_deadline_of_its_parts_fails(soonest: Any) -> None:
    parts = registry.Parts(soonest, lambda *_: [], lambda value, _: value, b"", ("", ""))
    del registry._by_class[Note]
    register(replace(registry._by_code.pop(CODE), parts=parts))
    store: Any = EngineClient().session.store
    assert store.apply_put(b"n", encoded(Note(b"text")), 0, store.next_stamp())
    assert store.get(b"n").text == b"text"


def stores(cluster: SimulatedCluster) -> list[Any]:
    return [host.node.keyspace.stores["default"] for host in cluster.world.hosts.values() if host.node is not None]


@pytest.mark.medium
def test_replicas_get_all_acknowledged_keys() -> None:
    cluster = SimulatedCluster(3)
    sets = [(b"SET", b"%d" % number, b"v") for number in range(100)]
    commands = [*sets[:50], (b"NOTE.SET", b"bad", b"encode"), (b"NOTE.SET", b"good", b"text"), *sets[50:]]
    replies = [cluster.send(1, *each) for each in commands]
    cluster.run(0.1)
    assert cluster.ask_and_run(1, b"WAIT", b"2", b"0") == 2
    assert "encode of the plug-in type 'note' failed" in str(replies.pop(50))
    assert replies == [[b"OK"]] * 101
    assert [(len(store), store.get(b"good").text) for store in stores(cluster)] == [(101, b"text")] * 3


def test_wait_does_not_count_a_replica_until_it_accepts_a_write(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(data: bytes) -> None:
        raise MalformedMessageError("unknown value type code")

    cluster = SimulatedCluster(3, level="async")
    assert cluster.wait_reply(cluster.send(1, b"EXISTS", b"n")) == 0  # The primary renews its lease.
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(replica, "decoded_or_opaque", refuse)
        assert cluster.ask_and_run(1, b"NOTE.SET", b"n", b"text") == b"OK"
        assert [cluster.ask_and_run(1, b"WAIT", b"2", b"200") for _ in range(2)] == [0, 0]
    assert cluster.ask_and_run(1, b"WAIT", b"2", b"500") == 2
    assert [store.get(b"n").text for store in stores(cluster)] == [b"text"] * 3
