"""Plug-in commands on raft stores: the log gets their effects, so no member runs a plug-in's command."""

import itertools
import tracemalloc
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from hypercache.errors import CommandError, MalformedMessageError
from hypercache.raft_stores._limits import RAFT_RETRY_PRIORITY_SECONDS
from hypercache.raft_stores.batches import batch_entry, encode_unit
from hypercache.raft_stores.gateway import NO_LEADER
from hypercache.raft_stores.read_sets import log_mark
from hypercache.resp import built_in_commands
from hypercache.resp.execution._limits import RAFT_PLUGIN_GROUP_MAX_COUNT
from hypercache.resp.execution.batch import batch_request
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import OK, array, bulk, error, integer
from hypercache.resp.table import command
from hypercache.resp.typed import changed, look_up, own
from hypercache.values import Opaque, ValueType, encoded, registry
from tests.filters.clients import COMMANDS, parsed
from tests.raft_stores.raft_log import NODE_ID, RaftNode, make_machine
from tests.raft_stores.test_gateway import Another
from tests.raft_stores.test_scripts import interfere, write
from tests.resp.exchange import NOW_MS, EngineClient, request

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session


class Tally:
    def __init__(self, count: int = 0) -> None:
        self.count = count


TALLY = ValueType(
    name="tally",
    code=201,
    values=Tally,
    encode=lambda value: b"%d" % value.count,
    decode=lambda data: Tally(int(data)),
    copy=lambda value: Tally(value.count),
    measure=lambda value: 10_000,
    encoding=lambda value, packing: "int",
)
_calls = itertools.count()


@command("tally.add", 2, "write denyoom", keys=(1, 1, 1), group="test")
def tally_add(session: Session, args: list[bytes]) -> bytes:
    value = own(session, args[1], Tally) or Tally()
    value.count += 1
    changed(session, args[1], value, "d", "tally.add", args)
    return integer(value.count)


@command("tally.get", 2, "readonly", keys=(1, 1, 1), group="test")
def tally_get(session: Session, args: list[bytes]) -> bytes:
    return integer((look_up(session, args[1], Tally) or Tally()).count)


@command("test.incr", 2, "write", keys=(1, 1, 1), group="test")
def incr(session: Session, args: list[bytes]) -> bytes:
    """Add the undeclared key ``step``, and leave a trace that differs in every run."""
    store = session.store
    count = int(store.get(args[1]) or 0) + int(store.get(b"step") or 1)
    store.replace(args[1], b"%d" % count)
    store.put(b"trace", b"%d" % next(_calls))
    return integer(count)


def install(monkeypatch: pytest.MonkeyPatch, kind: ValueType | None) -> None:
    """Replace the registered version of the type; None removes it."""
    for table, key in ((registry._by_code, TALLY.code), (registry._by_class, Tally)):
        monkeypatch.setitem(table, key, kind and registry.guarded(kind))  # type: ignore[misc]
        if kind is None:
            del table[key]  # type: ignore[arg-type]


@pytest.fixture(autouse=True)
def _tally(monkeypatch: pytest.MonkeyPatch) -> None:
    install(monkeypatch, TALLY)


def started(action: Callable[[Any], object] = lambda session: None, **options: Any) -> RaftNode:
    @command("test.do", 2, "write", keys=(1, 1, 1), group="test")
    def do(session: Session, args: list[bytes]) -> bytes:
        action(session)
        return OK

    node = RaftNode(others=1)
    node.client.server.table = node.client.server.table.extended([tally_add, tally_get, incr, do, *COMMANDS])
    node.client.connect()
    node.create(**options)
    assert node.run("SELECT", "accounts") == OK
    return node


def digests(node: RaftNode) -> set[int]:
    return {machine.stores.digest() for machine in node.log.machines}


def test_command_that_is_not_deterministic_leaves_all_members_equal() -> None:
    node = started()
    assert [node.run("TEST.INCR", "k") for _ in range(3)] == [integer(1), integer(2), integer(3)]
    assert len(digests(node)) == 1
    assert b"test.incr" not in b"".join(node.log.entries).lower()


@pytest.mark.parametrize(("key", "expected"), [("k", 11), ("step", 10)])
def test_command_runs_again_if_a_declared_or_undeclared_key_changes(key: str, expected: int) -> None:
    node = started()
    interfere(node, lambda: write(node, "SET", key, 10))
    assert node.run("TEST.INCR", "k") == integer(expected)
    assert node.run("GET", "k") == bulk(b"%d" % expected)


@pytest.mark.parametrize(
    "action",
    [
        lambda store: store.put(b"k", b"new"),
        lambda store: store.put(b"k", b"new", NOW_MS + 5000),
        lambda store: store.put(b"k", b"new", NOW_MS - 1),
        lambda store: store.replace(b"k", b"new"),
        lambda store: store.patch(b"k", 1, b"x", ()),
        lambda store: store.delete(b"k"),
        lambda store: (store.delete(b"k"), store.replace(b"k", b"new")),
        lambda store: store.set_deadline(b"k", 0),
        lambda store: store.set_deadline(b"k", 1),
        lambda store: (store.put(b"k", b"new"), store.set_deadline(b"k", 0)),
        lambda store: (store.set_deadline(b"k", NOW_MS + 7000), store.replace(b"k", b"new")),
        lambda store: (store.set_deadline(b"k", NOW_MS + 7000), store.delete(b"k")),
    ],
)
@pytest.mark.parametrize("ttl_ms", [0, 60_000])
def test_writes_have_the_same_result_as_in_an_async_store(action: Callable[[Any], object], ttl_ms: int) -> None:
    node = started(lambda session: action(session.store), ttl_ms=ttl_ms)
    results = []
    for store in ("accounts", 0):
        node.run("SELECT", store)
        node.client.session.store.ttl_ms = ttl_ms  # type: ignore[attr-defined]
        node.run("SET", "k", "old", "EX", 100, "TAGS", 1, "t")
        results.append([node.run(*args) for args in (("TEST.DO", "k"), ("GET", "k"), ("PTTL", "k"))])
        results[-1].append(node.client.session.store.tags(b"k"))
    assert results[0] == results[1]
    assert len(digests(node)) == 1


def test_error_keeps_the_writes_before_it() -> None:
    def action(session: Session) -> None:
        session.store.put(b"k", b"v")
        raise CommandError("ERR late")

    node = started(action)
    assert (node.run("TEST.DO", "k"), node.run("GET", "k")) == (b"-ERR late\r\n", bulk(b"v"))


@pytest.mark.parametrize("action", [lambda store: store.flush(), lambda store: store.keys(), len])
def test_whole_store_access_is_refused(action: Callable[[Any], object]) -> None:
    assert (
        started(lambda session: action(session.store)).run("TEST.DO", "k").startswith(b"-ERR a plug-in command cannot use store.")
    )


def test_value_that_cannot_be_encoded_or_is_too_large_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    node = started(lambda session: session.store.put(b"k", bytes(9 << 20)))
    assert node.run("TEST.DO", "k").startswith(b"-ERR a command on a store of level raft has at most")
    install(monkeypatch, msgspec.structs.replace(TALLY, encode=lambda value: b"%d" % (1 // 0)))
    assert node.run("TALLY.ADD", "k").startswith(b"-ERR encode of the plug-in type 'tally' failed: ZeroDivisionError")
    assert len(node.log.entries) == 1


def unreadable(data: bytes) -> Tally:
    raise MalformedMessageError("unknown format")


@pytest.mark.parametrize(
    ("version", "reply"),
    [
        (None, b"-WRONGTYPE"),
        (msgspec.structs.replace(TALLY, decode=unreadable), b"-ERR this node's plug-in cannot read the tally value"),
        (msgspec.structs.replace(TALLY, encode=lambda value: b"%08d" % value.count), integer(3)),
    ],
)
def test_member_without_the_same_plugin_has_the_same_bytes(
    version: ValueType | None, reply: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = started()
    for _ in range(3):
        node.run("TALLY.ADD", "k")
    node.run("COPY", "k", "copy")
    assert node.run("RESTORE", "restored", 0, parsed(node.run("DUMP", "k")), "TAGS", 1, "t") == OK
    (expected,) = digests(node)
    install(monkeypatch, version)
    other, from_snapshot = make_machine(), make_machine()
    for index, entry in enumerate(node.log.entries, 1):
        other.apply(index, 1, entry)
    from_snapshot.adopt(from_snapshot.load(other.freeze()))
    assert other.stores.digest() == from_snapshot.stores.digest() == expected
    client = EngineClient(table=node.client.server.table)
    value = from_snapshot.stores.stores["accounts"].stored(b"restored")
    assert type(value) is Opaque
    assert from_snapshot.stores.stores["accounts"].tags(b"restored")
    client.session.store.put(b"k", value)  # type: ignore[arg-type]
    assert client.run("TALLY.GET", "k").startswith(reply)
    assert client.run("TYPE", "k") == (b"+tally\r\n" if version else b"+plugin-201\r\n")


def test_transactions_and_scripts_mix_plugin_and_built_in_commands() -> None:
    node = started()
    commands = [("MULTI",), ("SET", "k", 5), ("TEST.INCR", "k"), ("INCR", "k"), ("TALLY.ADD", "t"), ("TALLY.GET", "t"), ("EXEC",)]
    assert node.raw(b"".join(request(*each) for each in commands)).endswith(array([OK, *map(integer, (6, 7, 1, 1))]))
    assert node.raw(request("MULTI") + request("TALLY.GET", "t") + request("EXEC")).endswith(array([integer(1)]))
    script = "redis.call('bf.add', 'b', 'x') redis.call('rename', 'b', 'c') return redis.call('bf.madd', 'c', 'x', 'y')"
    assert node.run("EVAL", script, 0) == array([integer(0), integer(1)])
    assert node.run("BF.CARD", "c") == integer(2)
    node.run("WATCH", "t")
    write(node, "DEL", "t")
    assert node.raw(request("MULTI") + request("TALLY.ADD", "t") + request("EXEC")).endswith(b"*-1\r\n")
    assert len(digests(node)) == 1


def test_pipeline_keeps_its_order_and_shares_proposals() -> None:
    node, count = started(), RAFT_PLUGIN_GROUP_MAX_COUNT + 10
    data = request("TEST.INCR", "k") * count + request("DEL", "k") + request("TEST.INCR", "k") + request("GET", "k")
    assert node.raw(data) == b"".join(map(integer, (*range(1, count + 1), 1, 1))) + bulk(b"1")
    assert len(node.log.entries) == 1 + 4


def test_connections_that_write_the_same_key_share_a_proposal() -> None:
    node = started()
    others = [Another(node) for _ in range(20)]
    for other in others:
        other.raw(request("TALLY.ADD", "k"))
    node.turn()
    assert [other.raw(b"") for other in others] == [integer(count) for count in range(1, 21)]
    assert len(node.log.entries) == 1 + 1


@pytest.mark.parametrize("abandoned", range(3))
def test_a_command_that_its_sender_may_have_given_up_is_left_out_of_a_shared_proposal(abandoned: int) -> None:
    node = started()
    others = [Another(node) for _ in range(3)]
    for other in others:
        other.raw(request("TALLY.ADD", "k"))
    others[abandoned].session.interruption = lambda: NO_LEADER
    node.turn()
    expected = [integer(1), integer(2)]
    expected.insert(abandoned, error(NO_LEADER))
    assert [other.raw(b"") for other in others] == expected
    assert node.run("TALLY.GET", "k") == integer(2)


@pytest.mark.parametrize("mark", [b"stale", log_mark(0, 0)])
@pytest.mark.parametrize("retries", [True, False])
def test_member_that_lost_a_conflict_goes_first_for_a_limited_time(mark: bytes, retries: bool) -> None:
    node = started()

    def propose_as_other_member(marks: dict[bytes, bytes]) -> None:
        unit = encode_unit(1, 2, [batch_request(marks, [b"k"], [[b"SET", b"k", b"10"]])])
        node.log.entries.append(node.machine.prepare(batch_entry([unit])))
        for machine in node.log.machines:
            machine.apply(len(node.log.entries), NODE_ID + 1, node.log.entries[-1])

    propose_as_other_member({b"k": mark})
    assert node.run("TEST.INCR", "other") == integer(1)
    node.client.raw(request("TEST.INCR", "k"))
    node.turn()
    assert node.store().peek(b"k") is None
    if retries:
        propose_as_other_member({})
    else:
        node.clock.advance(RAFT_RETRY_PRIORITY_SECONDS)
    node.turn()
    assert node.client.raw(b"") == integer(11 if retries else 1)


def test_waiting_commands_get_an_error_if_the_store_is_dropped() -> None:
    node = started()
    other = Another(node)
    node.client.raw(request("TEST.INCR", "k") + request("TEST.INCR", "j"))
    other.raw(request("TEST.INCR", "k"))
    node.drop()
    assert node.rest().count(b"-ERR no such store") == 2
    node.turn()
    assert other.raw(b"").startswith(b"-ERR no such store")


def test_events_are_published_once_after_the_commit() -> None:
    node = started(lambda session: (session.store.put(b"k", session.store.get(b"k") or b""), notify(session, "d", "did", b"k")))
    events: list[tuple[Any, ...]] = []

    class Listener:
        def happened(self, store: Any, *event: Any) -> None:
            events.append(event)

    node.client.keyspace.events = listener = Listener()
    node.machine.stores.events = lambda: listener
    interfere(node, lambda: write(node, "SET", "k", 1))
    assert node.run("TEST.DO", "k") == OK
    assert events.count(("d", "did", b"k")) == 1


def test_large_filter_is_neither_copied_nor_logged() -> None:
    node = started()
    assert node.run("BF.RESERVE", "k", "0.01", 10**7) == OK
    tracemalloc.start()
    try:
        assert [node.run("BF.ADD", "k", item) for item in ("a", "b", "a")] == [integer(1), integer(1), integer(0)]
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 1 << 20
    assert [len(entry) < 300 for entry in node.log.entries[1:]] == [True] * 3
    assert len({encoded(machine.stores.stores["accounts"].peek(b"k")) for machine in node.log.machines}) == 1


def test_memory_limits_count_the_filters_of_one_pipeline() -> None:
    node = started(maxmemory=3 << 20)
    replies = node.raw(b"".join(request("CF.RESERVE", key, 1 << 20) for key in "abcd")).splitlines()
    assert [each[:12] for each in replies] == [b"+OK", b"+OK", b"-ERR Insuffi", b"-ERR Insuffi"]
    assert b"at most 33554432" in started().run("CF.RESERVE", "k", 1 << 26)


def test_plugin_command_is_no_delta_in_other_stores() -> None:
    """Replicas and recovery run only built-in commands, so they need the full value."""
    client = EngineClient(table=built_in_commands().extended([tally_add]))
    store = client.keyspace.by_index(0)
    assert store is not None
    store.dirty = {}
    assert client.raw(request("TALLY.ADD", "k") * 2) == integer(1) + integer(2)
    assert not store.operation_log
