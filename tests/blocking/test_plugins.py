"""Plug-in commands that block on keys."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.errors import PluginError
from hypercache.interfaces import IRESPCommand
from hypercache.plugin_loader.validation import Admission
from hypercache.resp.blocking import until_changed
from hypercache.resp.execution._limits import BLOCKED_SLICE_SECONDS
from hypercache.resp.placement import added
from hypercache.resp.replies import OK, nil
from hypercache.resp.table import command
from hypercache.slots import slot_of
from hypercache.store.changed_keys import new_changed_keys, set_recorder
from tests.blocking.routes import SETTLE_SECONDS, Route, served

if TYPE_CHECKING:
    from hypercache.resp.session import Session


def test_clients_are_served_in_order_and_a_larger_request_holds_up_no_other(any_route: str) -> None:
    route = Route(any_route)
    clients = route.block("PLUG.TAKE @k 5 0", *(f"PLUG.TAKE @k 1 {600 + number}" for number in range(6)))
    route.ask("SET @k 4")
    route.cluster.wait_reply(clients[4].replies)
    assert [client.replies for client in clients] == [[], [3], [2], [1], [0], [], []]
    # An attempt that is still in flight would get the next data first.
    route.cluster.run(SETTLE_SECONDS)
    route.ask("INCRBY @k 6")
    route.cluster.wait_reply(clients[5].replies)
    assert [clients[number].replies for number in (0, 5, 6)] == [[1], [0], []]


def test_deletion_expiry_and_a_flush_wake_a_client(any_route: str) -> None:
    route = Route(any_route)
    route.ask("SET @k held")
    clients = route.block(*(f"PLUG.LOCK @k {number} 0" for number in range(4)))
    for number, line in enumerate(("DEL @k", "PEXPIRE @k 20", "FLUSHDB")):
        route.ask(line)
        route.cluster.wait_reply(clients[number].replies)
        assert (route.ask("GET @k"), served(clients)) == (b"%d" % number, [*range(number + 1)])


@pytest.mark.parametrize(
    "line", ["SET @b v", "HSET @b f v", "SADD @b m", "RPUSH @b v", "EVAL return(redis.call('incr',KEYS[1])) 1 @b"]
)
def test_any_write_serves_all_readers(line: str) -> None:
    route = Route("one node")
    clients = route.block(*["PLUG.EXISTS 0 @a @b"] * 3)
    route.ask(line)
    assert [client.replies for client in clients] == [[1]] * 3


def test_commands_that_store_their_result_serve_the_clients_of_the_destination() -> None:
    route = Route("one node")
    for key, count in (("small", 3), ("large", 200)):
        route.ask(f"SADD @{key}-set " + " ".join(map(str, range(count))))
        route.ask(f"ZADD @{key}-zset " + " ".join(f"{number} {number}" for number in range(count)))
    lines = [("BITOP NOT @to @bits", None), ("PFMERGE @to", None)]
    for key in ("@small", "@large"):
        lines += [(f"{name} @to {key}-set", None) for name in ("SINTERSTORE", "SUNIONSTORE", "SDIFFSTORE")]
        lines += [(f"{name} @to 1 {key}-zset", "BZPOPMIN") for name in ("ZINTERSTORE", "ZUNIONSTORE", "ZDIFFSTORE")]
        lines += [(f"ZRANGESTORE @to {key}-zset 0 -1", "BZPOPMIN"), (f"COPY {key}-zset @to", "BZPOPMIN")]
        lines += [(f"SORT {key}-set STORE @to", "BLPOP"), (f"SMOVE {key}-set @to 0", None)]
    route.ask("SET @bits 1")
    for line, pop in lines:
        for waiting in ["PLUG.EXISTS 0 @to", *([f"{pop} @to 0"] if pop else [])]:
            clients = route.block(waiting)
            route.ask(line)
            assert served(clients) == [0], (line, waiting)
            route.ask("DEL @to")


def test_a_wait_ends_at_its_timeout_or_by_client_unblock(any_route: str) -> None:
    route = Route(any_route)
    (timed,) = route.block("PLUG.EXISTS 0.1 @k")
    assert route.cluster.wait_reply(timed.replies) == 0
    client, operator = route.connect(), route.connect()
    number = client.ask("CLIENT", "ID")
    for reason, reply in (("TIMEOUT", "None"), ("ERROR", "UNBLOCKED client unblocked via CLIENT UNBLOCK")):
        client.send(*route.words("PLUG.TAKE @k 1 0"))
        route.cluster.run(SETTLE_SECONDS)
        assert b"blocked_clients:1\r\n" in operator.ask("INFO", "clients")
        assert operator.ask("CLIENT", "UNBLOCK", number, reason) == 1
        assert str(client.replies.pop()) == reply


def test_nothing_is_taken_for_a_client_that_has_disconnected(any_route: str) -> None:
    route = Route(any_route)
    clients = route.block(*["PLUG.TAKE @k 1 0"] * 2)
    clients[0].close()
    route.ask("SET @k 2")
    assert (route.ask("GET @k"), served(clients)) == (b"1", [1])


@pytest.mark.medium
@pytest.mark.parametrize("name", ["one node", "sharded node", "unsharded proxy", "raft node"])
def test_it_does_not_block_in_a_transaction_or_a_script(name: str) -> None:
    route = Route(name)
    client = route.connect()
    assert [client.ask(*route.words(line)) for line in ("MULTI", "PLUG.TAKE @k 1 0", "EXEC")] == [b"OK", b"QUEUED", [None]]
    assert client.ask(*route.words("EVAL return({redis.call('plug.take',KEYS[1],1,0)}) 1 @k")) == [None]


@pytest.mark.usefixtures("no_sweeps")
@pytest.mark.parametrize("name", ["sharded primary", "unsharded primary", pytest.param("quorum primary", marks=pytest.mark.slow)])
def test_nodes_take_turns_by_how_long_their_first_client_has_waited(name: str) -> None:
    route = Route(name)
    route.ask("SET @k held")
    nodes = (2, 1, 3, 2, route.cluster.add_proxy(), 2, 1, 3)
    clients = [route.block(f"PLUG.LOCK @k {number} 0", via=node)[0] for number, node in enumerate(nodes)]
    for number in range(len(nodes)):
        # The newcomer must not overtake them.
        route.writer.send_all(route.words("DEL @k"), route.words("PLUG.LOCK @k newcomer 0.01"))
        route.cluster.wait(lambda: len(route.writer.replies) == 2, 0.2)
        route.writer.replies.clear()
        assert served(clients) == [*range(number + 1)]
        # A node has no place in the queue between a notification and its next subscription.
        route.cluster.run(SETTLE_SECONDS)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["sharded primary", "sharded node", "sharded proxy", "quorum node"])
def test_clients_keep_waiting_when_a_node_joins(name: str) -> None:
    route = Route(name)
    cluster = route.cluster
    keys = [f"key{number}" for number in range(24)]
    clients = route.block(*(f"PLUG.TAKE {key} 1 0" for key in keys))
    cluster.world.add(0.0)
    router, store = cluster.node(1).server.router, cluster.node(1).keyspace.named(route.store or "default")
    cluster.wait(lambda: any(router.primaries(store)[slot_of(key.encode())] == 4 for key in keys))
    cluster.run(2 * BLOCKED_SLICE_SECONDS)
    assert not served(clients)
    for key in keys:
        assert route.ask(f"SET {key} 1") == b"OK"
    assert [client.replies for client in clients] == [[0]] * len(keys)


@pytest.mark.slow
@pytest.mark.usefixtures("no_sweeps")
@pytest.mark.parametrize("name", ["sharded node", "unsharded node", "unsharded proxy"])
def test_clients_keep_waiting_when_the_primary_fails(name: str) -> None:
    route = Route(name)
    clients = route.block("PLUG.TAKE @k 1 0")
    route.cluster.kill(route.primary)
    route.cluster.run(8.0)
    route.writer = route.connect()
    assert route.ask("SET @k 1") == b"OK"
    assert clients[0].replies == [0]


@pytest.mark.parametrize(
    ("timeout", "reply"), [("soon", "ERR timeout is not a float or out of range"), ("-1", "ERR timeout is negative")]
)
def test_an_invalid_timeout_is_refused_although_there_is_data(timeout: str, reply: str) -> None:
    route = Route("one node")
    route.ask("SET @k 1")
    assert (str(route.ask(f"PLUG.TAKE @k 1 {timeout}")), route.ask("GET @k")) == (reply, b"1")


def declared(function: Any, blocks: Any, flags: str = "write", **more: Any) -> Any:
    return command("plug.wait", -2, flags, group="plug", blocks=blocks, **({"keys": (1, -1, 1)} | more))(function)


def pop(session: Session, args: list[bytes]) -> bytes:
    return OK if session.store.delete(args[1]) else nil(session.resp)


def test_a_function_can_give_the_timeout_and_destinations_are_not_awaited() -> None:
    route = Route("one node", declared(pop, until_changed(lambda request: 0 if len(request) > 2 else None, key_count=1)))
    assert route.ask("PLUG.WAIT @k") is None
    clients = route.block("PLUG.WAIT @k @destination")
    assert b"total_blocking_keys:1\r\n" in route.ask("INFO clients")
    route.ask("SET @k v")
    assert clients[0].replies == [b"OK"]
    assert b"blocking" in route.ask("COMMAND INFO plug.wait")[0][2]


@pytest.mark.medium
@pytest.mark.parametrize("name", ["one node", "raft node"])
def test_a_command_that_writes_and_then_blocks_gets_an_error(name: str) -> None:
    def restless(session: Session, args: list[bytes]) -> bytes:
        session.store.put(args[1], b"v")
        return nil(session.resp)

    route = Route(name, declared(restless, until_changed(lambda _: 0)))
    assert str(route.ask("PLUG.WAIT @k")) == "ERR plug-in command 'plug.wait' cannot block after it has written"


@pytest.mark.parametrize(
    "blocks",
    [until_changed(lambda _: 1 / 0), until_changed(lambda _: "1"), until_changed(lambda _: 0, group=list), until_changed(7)],  # type: ignore[arg-type, return-value]
)
def test_a_faulty_declaration_fails_only_the_command(blocks: Any) -> None:
    route = Route("one node", declared(pop, blocks))
    route.cluster.world.command_failed = lambda *_: None  # type: ignore[method-assign, assignment]
    assert "plug-in command 'plug.wait'" in str(route.ask("PLUG.WAIT @k"))
    assert route.ask("PING") == b"PONG"


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (declared(pop, until_changed(1), keys=(0, 0, 0)), "needs keys"),
        (declared(pop, until_changed(1), flags="fast"), "the flag readonly or write"),
        (declared(pop, until_changed(1), joiner=added), "joiner"),
        (declared(pop, True), "must come from"),
    ],
)
def test_a_command_that_cannot_block_is_not_loaded(entry: Any, reason: str) -> None:
    with pytest.raises(PluginError, match=reason):
        Admission().admit(IRESPCommand, entry, "module")


def test_the_table_follows_keys_only_while_clients_wait_whatever_indexes_subscribe() -> None:
    route = Route("one node")
    table = route.cluster.node(1).keyspace.by_index(0).table
    clients = route.block(*["PLUG.TAKE @k 1 0"] * 2)
    for number, recorder in enumerate((new_changed_keys([b"index:"]), None)):
        set_recorder(table, recorder)
        route.ask("INCR @k")
        assert clients[number].replies == [0]
    assert table.changed_keys is None
