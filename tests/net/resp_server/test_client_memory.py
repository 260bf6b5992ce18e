"""``maxmemory-clients``, and clients in a process with little free memory."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from hypercache.limits import KIB, MIB
from hypercache.roles.process.resources import resident_bytes
from tests.net.client_port import bulk, client_factory, request
from tests.net.resp_server.test_protocol import Wire, connected, store_of

if TYPE_CHECKING:
    from hypercache.net.resp_server.factory import ClientFactory

VALUE = bytes(100 * KIB)
GET = request(b"GET", b"k")
LARGE_SET = request(b"SET", b"large", bytes(2 * MIB))


def factory_with(**limits: int) -> ClientFactory:
    factory = client_factory(Clock(), **limits)
    store_of(factory).put(b"k", VALUE)
    return factory


def process_with(free: int, free_if_idle: int) -> SimpleNamespace:
    return SimpleNamespace(limit=1 << 30, fits=lambda size: size < free, may_fit=lambda size: size < free_if_idle)


def names(prefix: bytes) -> list[bytes]:
    return [prefix + b"%d" % number + bytes(50 * KIB) for number in range(12)]


HOLDINGS = {
    "replies": GET * 10,
    "input": request(b"MSET", *names(b""))[:-10],
    "transaction": request(b"MULTI") + b"".join(request(b"SET", b"k", VALUE) for _ in range(6)),
    "watched keys": request(b"WATCH", *names(b"")),
    "subscriptions": request(b"CLIENT", b"REPLY", b"OFF") + request(b"SUBSCRIBE", *names(b"")),
    "prefixes": request(b"HELLO", b"3")
    + request(b"CLIENT", b"TRACKING", b"ON", b"BCAST", *(word for each in names(b"")[:10] for word in (b"PREFIX", each + VALUE))),
}


@pytest.mark.parametrize("holding", HOLDINGS)
@pytest.mark.parametrize("is_exempt", [False, True])
def test_each_kind_of_memory_counts_towards_maxmemory_clients(holding: str, is_exempt: bool) -> None:
    factory = factory_with()
    client, wire = connected(factory)
    wire.full = holding == "replies"
    client.dataReceived(request(b"CLIENT", b"NO-EVICT", b"ON" if is_exempt else b"OFF") + HOLDINGS[holding])
    assert client.describe()["tot-mem"] > 512 * KIB
    factory.limits.memory_max = 512 * KIB
    factory.limit_memory()
    assert (wire.aborted, factory.evicted) == (not is_exempt, not is_exempt)


def test_the_largest_clients_are_evicted_until_the_rest_fits() -> None:
    factory, wires = factory_with(), []
    for count in (2, 9, 4, 7):
        client, wire = connected(factory)
        client.dataReceived(request(b"MULTI") + request(b"SET", b"k", VALUE) * count)
        wires.append(wire)
    factory.limits.memory_max = 700 * KIB
    factory.limit_memory()
    assert [wire.aborted for wire in wires] == [False, True, False, True]


@pytest.mark.parametrize(
    ("memory_max", "maxmemory", "workers", "expected"),
    [(-10, 100 * MIB, 1, 10 * MIB), (-10, 0, 1, 0), (1, 0, 1, 128 * KIB), (8 * MIB, 0, 4, 2 * MIB), (0, MIB, 1, 0)],
)
def test_the_limit_is_a_size_or_a_share_of_maxmemory(memory_max: int, maxmemory: int, workers: int, expected: int) -> None:
    factory = factory_with(memory_max=memory_max)
    factory.server.keyspace.maxmemory, factory.memory.sharers_count = maxmemory, workers
    assert factory.memory.limit == expected


def test_a_request_above_maxmemory_clients_evicts_its_client_before_it_has_arrived() -> None:
    client, wire = connected(factory_with(memory_max=2 * MIB))
    client.dataReceived(request(b"SET", b"k", bytes(3 * MIB))[:100])
    assert wire.aborted


@pytest.mark.parametrize(("size", "is_refused"), [(MIB // 2, False), (3 * MIB, False), (4 * MIB, True)])
def test_a_request_whose_copies_do_not_fit_is_refused_before_it_has_arrived(size: int, is_refused: bool) -> None:
    factory = factory_with()
    factory.memory.process = process_with(10 * MIB, 10 * MIB)
    client, wire = connected(factory)
    client.dataReceived(request(b"SET", b"k", bytes(size))[:100])
    assert wire.value() == b"-ERR the request does not fit into the free memory (memory.limit)\r\n" * is_refused


def begin_large_requests(factory: ClientFactory, count: int) -> list[tuple[Any, Wire]]:
    clients = [connected(factory) for _ in range(count)]
    for client, _ in clients:
        client.dataReceived(LARGE_SET[:100])
    return clients


def reading(clients: list[tuple[Any, Wire]]) -> list[bool]:
    return [wire.producerState == "producing" for _, wire in clients]


def test_large_requests_take_turns_in_their_order() -> None:
    factory = factory_with()
    factory.memory.process = process_with(40 * MIB, 40 * MIB)
    clients = begin_large_requests(factory, 5)
    assert reading(clients) == [True, True, False, False, False]
    clients[0][0].dataReceived(LARGE_SET[100:])
    clients[2][0].connectionLost(None)
    factory.clock.advance(0.01)
    assert clients[0][1].value() == b"+OK\r\n"
    assert reading(clients[3:]) == [True, False]
    # The two that are being read have stalled.
    factory.clock.advance(1)
    assert reading(clients[3:]) == [True, True]


@pytest.mark.parametrize(("free_mib", "has_turn"), [(8, False), (10, True)])
def test_a_request_that_is_slow_to_arrive_keeps_room_for_its_copies(free_mib: int, *, has_turn: bool) -> None:
    factory = factory_with()
    factory.memory.process = process_with(free_mib * MIB, 40 * MIB)
    slow, other = begin_large_requests(factory, 2)
    slow[0].dataReceived(LARGE_SET[100 : 3 * MIB // 2])
    factory.clock.pump([1] * 2)
    assert reading([slow, other]) == [True, has_turn]


def test_requests_that_wait_for_their_turn_keep_no_freed_memory_resident() -> None:
    factory, size = factory_with(), 4 * MIB
    factory.memory.process = process_with(MIB, 40 * MIB)
    clients = [connected(factory)[0] for _ in range(40)]
    before = resident_bytes()
    for client in clients:
        # This leaves a resident block in the heap, as the value of the previous request does.
        assert b"x" * (size + 100)
        client.dataReceived(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\nv" % size)
    assert resident_bytes() - before < 8 * size


def test_a_large_request_waits_for_memory_until_its_time_is_over() -> None:
    factory = factory_with()
    factory.memory.process = process_with(MIB, 40 * MIB)
    ((_, wire),) = begin_large_requests(factory, 1)
    factory.clock.pump([1] * 19)
    assert (wire.producerState, wire.value()) == ("paused", b"")
    factory.clock.pump([1] * 2)
    assert wire.value().startswith(b"-ERR the request does not fit")


def test_a_waiting_request_is_refused_once_the_keys_have_taken_its_memory() -> None:
    factory = factory_with()
    factory.memory.process = process_with(MIB, 40 * MIB)
    ((_, wire),) = begin_large_requests(factory, 1)
    factory.memory.process = process_with(MIB, MIB)
    factory.clock.advance(0.01)
    assert wire.value().startswith(b"-ERR the request does not fit")


def test_a_slow_reader_is_paused_within_its_share_and_gets_every_reply() -> None:
    factory = factory_with()
    client, wire = connected(factory)
    factory.memory.share(4 * MIB, 8 * MIB)
    wire.full = True
    for _ in range(3):
        # It sends its whole pipeline before it reads.
        assert wire.producerState == "producing"
        client.dataReceived(GET * 40)
        factory.clock.pump([0] * 10)
    assert MIB < client.buffers[1] < 2 * MIB
    while len(wire.value()) < 120 * len(VALUE):
        wire.drain()
        factory.clock.advance(0)
        assert client.buffers[1] < 2 * MIB
    wire.full = False
    wire.drain()
    client.dataReceived(request(b"PING"))
    assert wire.value() == bulk(VALUE) * 120 + b"+PONG\r\n"


@pytest.mark.parametrize("command", [GET, request(b"GETRANGE", b"k", b"0", b"-1") + request(b"LOLWUT")])
def test_a_pipeline_that_has_used_its_share_continues_without_a_delay(command: bytes) -> None:
    factory = factory_with()
    client, wire = connected(factory)
    factory.memory.share(0, 0)
    client.dataReceived(command * 10)
    assert wire.value().count(bulk(VALUE)) == 1
    factory.clock.advance(0)
    assert wire.value().count(bulk(VALUE)) == 10


@pytest.mark.parametrize("command", [(b"SETRANGE", b"%d" % (6 * MIB), b"x"), (b"SETBIT", b"%d" % (48 * MIB), b"1")])
@pytest.mark.parametrize("key", [b"k", b"new"])
def test_a_string_is_not_padded_beyond_the_free_memory(command: tuple[bytes, ...], key: bytes) -> None:
    factory = factory_with()
    client, wire = connected(factory)
    factory.memory.process = Mock(limit=400 * MIB, fits=lambda size: size <= 15 * MIB)
    factory.memory.share(15 * MIB, 15 * MIB)
    client.dataReceived(request(command[0], key, *command[1:]) + request(b"BITFIELD", key, b"SET", b"u8", b"#7000000", b"1"))
    assert wire.value() == b"-OOM the command needs more than the free memory (memory.limit)\r\n" * 2


def test_a_paused_client_may_send_only_as_much_as_its_share() -> None:
    factory = factory_with()
    client, wire = connected(factory)
    factory.memory.share(0, 0)
    wire.full = True
    client.dataReceived(GET * 40)
    factory.clock.pump([0] * 10)
    client.dataReceived(GET * 20_000)
    assert wire.producerState == "paused"


@pytest.mark.parametrize(
    "command", [(b"LRANGE", b"list", b"0", b"-1"), (b"MGET", *(b"%d" % each for each in range(60))), (b"MGET", *[b"k"] * 60)]
)
def test_a_reply_that_does_not_fit_is_an_error_for_that_command_alone(command: tuple[bytes, ...]) -> None:
    factory = factory_with()
    client, wire = connected(factory)
    for number in range(60):
        client.dataReceived(request(b"SET", b"%d" % number, VALUE) + request(b"RPUSH", b"list", *[bytes(1000)] * 100))
    wire.clear()
    factory.memory.share(15 * MIB, 15 * MIB)
    client.dataReceived(request(b"PING") + request(*command) + request(b"LLEN", b"list"))
    error = b"-OOM the reply does not fit into the free memory (memory.limit); read the data in parts\r\n"
    assert wire.value() == b"+PONG\r\n" + error + b":6000\r\n"
