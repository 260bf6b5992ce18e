"""Forwarding batches: commands from many clients go to a node in one message, and each client gets its own replies."""

import random
import select
import socket
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from hypercache.errors import LinkLostError
from hypercache.limits import FORWARD_TIMEOUT_SECONDS, WORK_AT_ONCE_BYTES
from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp.execution.incremental import StepScheduler
from hypercache.resp.replies import OK, bulk, integer
from tests.resp.exchange import NOW_MS, request
from tests.routing.routes import LATENCY_SECONDS, RouterNet

if TYPE_CHECKING:
    from collections.abc import Iterator


LONG = bytes(400_000)


class Caller:
    """Client on a socket pair. Stands in for `hypercache.net.resp_server.protocol.ClientProtocol`."""

    def __init__(self, door: ServedNode) -> None:
        from hypercache.core._compiled import ClientConnection

        self.near, self.far = socket.socketpair()
        self.near.setblocking(False)
        self.far.setblocking(False)
        self.far.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        self.event_loop = door
        self.session = Session(self.near.fileno(), door.node.keyspace, door.node.server, NOW_MS)
        self.engine = engine_for(self.session, door.node.server.table, RequestParser(), self.go_on)
        self.engine.returns_chunks = True
        self.conn = ClientConnection(self.engine, self)
        # Number of times the compiled core handed replies back to Python.
        self.handed_back = 0
        self.rest = b""
        door.epoll.register(self.near.fileno(), select.EPOLLIN)
        door.event_loop.open(self.near.fileno(), self.conn)

    def send(self, data: bytes) -> None:
        self.far.sendall(data)

    def served(self, replies: bytes | list[bytes]) -> None:
        self.handed_back += 1
        self.rest += replies if isinstance(replies, bytes) else b"".join(replies)
        self.write()

    def write(self) -> None:
        """Write as much as the socket accepts, and return the connection to the event loop when done."""
        while self.rest:
            try:
                self.rest = self.rest[self.near.send(self.rest) :]
            except BlockingIOError:
                return
        if self.engine.stalled and not self.engine.waiting:
            self.go_on()
        elif not self.engine.stalled:
            self.event_loop.event_loop.open(self.near.fileno(), self.conn)

    def go_on(self) -> None:
        self.served(self.engine.feed(b"", NOW_MS))

    def changed(self) -> None:
        """Ignore change notifications."""

    def failed(self, error: Exception) -> None:
        raise error

    def received(self) -> bytes:
        """Read and return all available bytes."""
        found = b""
        while select.select([self.far], [], [], 0)[0]:
            found += self.far.recv(1 << 20)
            if self.rest:
                self.write()
        return found

    def leave(self) -> None:
        self.event_loop.event_loop.close(self.near.fileno())
        self.engine.close()


class ServedNode:
    """The event loop of node 1 in a cluster."""

    def __init__(self, count: int) -> None:
        from hypercache.core._compiled import EventLoop

        self.net = RouterNet(count, replicas=2)
        self.node = self.net.nodes[1]
        self.epoll = select.epoll()
        self.event_loop = EventLoop(self.epoll.fileno())
        self.callers: list[Caller] = []

    def call(self) -> Caller:
        self.callers.append(Caller(self))
        return self.callers[-1]

    def frames(self, node: int = 2) -> list[Any]:
        return self.node.wires[node].frames

    def turn(self, seconds: float = 4 * LATENCY_SECONDS) -> None:
        """Run one iteration and give the other nodes time to respond."""
        self.event_loop.serve()
        self.net.clock.pump([LATENCY_SECONDS] * round(seconds / LATENCY_SECONDS))

    def close(self) -> None:
        for each in self.callers:
            each.near.close()
            each.far.close()
        self.epoll.close()


@pytest.fixture
def served() -> Iterator[ServedNode]:
    fixture = ServedNode(3)
    yield fixture
    fixture.close()


def test_commands_of_one_iteration_go_to_each_node_in_one_message(served: ServedNode) -> None:
    callers = [served.call() for _ in range(20)]
    keys = [served.net.key_of(2 + place % 2, place) for place in range(20)]
    for caller, key in zip(callers, keys, strict=True):
        caller.send(request("SET", key, key) + request("GET", key))
    served.turn()
    assert [caller.received() for caller in callers] == [OK + bulk(key) for key in keys]
    assert [len(served.frames(node)) for node in (2, 3)] == [1, 1]
    assert not any(caller.handed_back for caller in callers)
    forwarding = served.node.router.forwarding
    assert forwarding.sent == forwarding.answered == 40
    assert (forwarding.waiting, forwarding.waiting_bytes) == (0, 0)
    served.node.server.core.settle()
    assert served.node.server.table.commands["get"].calls == 20


@pytest.mark.parametrize("nodes", [(1, 2, 1), (2, 1, 1)])
def test_commands_are_bundled_with_notifications_and_local_ones_publish(served: ServedNode, nodes: tuple[int, ...]) -> None:
    events = served.node.store.events = Mock()
    callers = [served.call(), served.call()]
    keys = [served.net.key_of(node, number) for number, node in enumerate(nodes)]
    for caller in callers:
        caller.send(b"".join(request("SET", key, key) + request("GET", key) for key in keys))
    served.turn()
    assert [caller.received() for caller in callers] == [b"".join(OK + bulk(key) for key in keys)] * 2
    assert len(served.frames()) == 1
    published = [key for call in events.mock_calls if "set" in call.args for key in keys if key in call.args]
    assert published == [key for key, node in zip(keys, nodes, strict=True) if node == 1] * 2


def test_commands_after_a_local_write_with_a_default_ttl_are_bundled(served: ServedNode) -> None:
    served.node.store.ttl_ms = 60_000
    callers = [served.call(), served.call()]
    here, there = served.net.key_of(1), served.net.key_of(2)
    for caller in callers:
        caller.send(request("SET", here, 1) + request("SET", there, 1) + request("TTL", here))
    served.turn()
    assert [caller.received() for caller in callers] == [OK + OK + integer(60)] * 2
    assert len(served.frames()) == 1


@pytest.mark.parametrize(
    ("command", "is_reported"), [("GET KEY", True), ("DBSIZE", True), ("BLPOP KEY 0.001", False), ("PING", False)]
)
def test_wait_for_another_node_is_a_latency_event(served: ServedNode, command: str, is_reported: bool) -> None:
    monitor, caller = served.node.server.monitor, served.call()
    monitor.timer, monitor.latency_threshold = time.monotonic_ns, 2
    caller.send(request(*[served.net.key_of(2) if word == "KEY" else word for word in command.split()]))
    served.event_loop.serve()
    # The compiled core reads the real clock.
    time.sleep(0.002)
    served.turn(0.2)
    assert caller.received()
    assert ("cluster-wait" in monitor.latencies.events) == is_reported


def test_batch_that_ends_before_its_first_remote_command_completes(served: ServedNode) -> None:
    served.node.store.ttl_ms = 60_000
    caller = served.call()
    there = served.net.key_of(2)
    caller.send(request("SET", served.net.key_of(1), 1) + request("MULTI") + request("DISCARD") + request("INCR", there))
    served.turn()
    served.turn()
    assert caller.received() == OK * 3 + integer(1)


@pytest.mark.parametrize("notifies", [False, True])
def test_incremental_local_command_in_a_batch_gets_its_reply(served: ServedNode, notifies: bool) -> None:
    served.node.server.local.steps = StepScheduler(served.net.clock, served.net.clock.seconds)
    served.node.store.events = Mock() if notifies else None
    caller = served.call()
    here, there = served.net.key_of(1), served.net.key_of(2)
    caller.send(request("SETBIT", here, 8 * WORK_AT_ONCE_BYTES, 1))
    served.turn()
    caller.send(request("INCR", there) + request("BITCOUNT", here) + request("DEL", here))
    served.turn()
    assert caller.received() == integer(0) + integer(1) * 3


def test_reads_and_writes_use_separate_batches(served: ServedNode) -> None:
    writer, reader = served.call(), served.call()
    key = served.net.key_of(2)
    writer.send(request("SET", key, "v"))
    reader.send(request("GET", served.net.key_of(2, 1)))
    served.turn()
    assert len(served.frames()) == 2
    assert (writer.received(), reader.received()) == (OK, b"$-1\r\n")


def test_local_and_forwarded_replies_keep_request_order(served: ServedNode) -> None:
    caller = served.call()
    keys = [served.net.key_of(node, number) for number in range(60) for node in (1, 3, 2)]
    sent = b"".join(request("SET", key, key) + request("LPUSH", b"l" + key, "a") + request("GET", key) for key in keys)
    expected = b"".join(OK + integer(1) + bulk(key) for key in keys)
    for at in range(0, len(sent), 7000):
        caller.send(sent[at : at + 7000])
        served.turn()
    # A push that follows a write at another node takes a round trip.
    for _ in keys:
        served.turn()
    assert caller.received() == expected


def test_large_local_and_remote_values_are_returned(served: ServedNode) -> None:
    caller = served.call()
    here, there = served.net.key_of(1), served.net.key_of(2)
    for node, key in ((1, here), (2, there)):
        served.net.nodes[node].store.put(key, LONG)
    caller.send(request("GET", here) + request("GET", there) + request("GET", here) + request("STRLEN", there))
    found = b""
    for _ in range(8):
        # Large replies are sent before more commands run.
        served.turn()
        found += caller.received()
    assert found == bulk(LONG) * 3 + integer(len(LONG))


def test_error_goes_only_to_its_client_and_is_counted_once(served: ServedNode) -> None:
    callers = [served.call() for _ in range(3)]
    key = served.net.key_of(2)
    callers[0].send(request("SET", key, "x"))
    served.turn()
    for caller in callers:
        caller.received()
    callers[0].send(request("APPEND", key, "y"))
    callers[1].send(request("INCR", key) + request("STRLEN", key))
    callers[2].send(request("APPEND", key, "z"))
    served.turn()
    error = b"-ERR value is not an integer or out of range\r\n"
    assert [caller.received() for caller in callers] == [integer(2), error + integer(2), integer(3)]
    assert served.node.server.stats.error_replies == 1


def test_keyless_commands_run_in_python_at_any_position(served: ServedNode) -> None:
    caller = served.call()
    here, there = served.net.key_of(1), served.net.key_of(2)
    others = request("PING") + request("ECHO", "x") + request("NONE") + request("DBSIZE") + request("NONE", "x", "y")
    for key in (here, there):
        caller.send(request("SET", key, "v") + others + request("GET", key) + others)
        served.turn(0.1)
    replies = caller.received()
    assert (replies.count(b"+PONG"), replies.count(b"-ERR unknown command"), replies.count(bulk(b"v"))) == (4, 8, 2)
    assert replies.endswith(b"'x' 'y' \r\n")


def test_requests_sent_while_forwarding_are_answered_in_order(served: ServedNode) -> None:
    caller = served.call()
    key = served.net.key_of(2)
    caller.send(request("SET", key, "1"))
    served.event_loop.serve()
    caller.send(request("INCR", key) + request("PING"))
    served.turn()
    served.turn()
    assert caller.received() == OK + integer(2) + b"+PONG\r\n"


def test_disconnected_client_does_not_block_the_batch(served: ServedNode) -> None:
    callers = [served.call() for _ in range(3)]
    key = served.net.key_of(2)
    for caller in callers:
        caller.send(request("INCR", key))
    served.event_loop.serve()
    callers[1].leave()
    served.turn()
    assert [caller.received() for caller in callers] == [integer(1), b"", integer(3)]


def test_lost_response_retries_reads_but_not_writes(served: ServedNode) -> None:
    writer, reader = served.call(), served.call()
    key = served.net.key_of(2)
    served.node.wires[2].fault = "unanswered"
    writer.send(request("INCR", key))
    served.event_loop.serve()
    reader.send(request("GET", key))
    served.event_loop.serve()
    served.net.clock.pump([LATENCY_SECONDS] * 3)
    served.node.wires[2].fault = ""
    served.turn(FORWARD_TIMEOUT_SECONDS)
    assert (writer.received().startswith(b"-UNKNOWN "), writer.session.closing) == (True, False)
    assert reader.received() == bulk(b"1")


def test_resent_commands_know_their_place_in_a_shared_request(served: ServedNode) -> None:
    ask, retry, key = Mock(), Mock(), served.net.key_of(2)
    served.node.wires[2].ask, served.node.router.forwarding.schedule_retry = ask, retry  # type: ignore[method-assign]
    for _ in range(2):
        served.call().send(request("GET", key) + request("INCR", key) + request("GET", key))
    served.event_loop.serve()
    ask.call_args.args[1](7, LinkLostError("gone"))
    indexes = [[task.lost and task.lost.indexes for task in call.args[1]] for call in retry.call_args_list]
    assert indexes == [[(0,), (1,), None], [(3,), (4,), None]]


def test_command_for_a_moved_slot_is_rerouted(served: ServedNode) -> None:
    callers = [served.call() for _ in range(2)]
    net = served.net
    moving, staying = net.key_of(2), net.key_of(3)
    net.change(gone=(2,), version=2, nodes=(2, 3))
    callers[0].send(request("SET", moving, "v"))
    callers[1].send(request("SET", staying, "v"))
    served.turn()
    assert callers[1].received() == OK
    net.change(gone=(2,), version=2)
    served.turn(FORWARD_TIMEOUT_SECONDS)
    assert callers[0].received() == OK


def test_large_forwarded_replies_are_written_by_the_event_loop(served: ServedNode) -> None:
    caller, keys, value = served.call(), [served.net.key_of(node) for node in (2, 1, 3)], bytes(range(256)) * 150
    caller.send(b"".join(request("SET", key, key + value) for key in keys))
    for _ in range(6):
        served.turn()
    assert caller.received() == OK * 3
    caller.handed_back = 0
    caller.send(b"".join(request("GET", key) for key in keys))
    served.turn()
    assert (caller.received(), caller.handed_back) == (b"".join(bulk(key + value) for key in keys), 0)


@pytest.mark.parametrize("size", [100_000, 400_000])
def test_large_reply_is_completed_by_python_if_the_socket_is_full(served: ServedNode, size: int) -> None:
    caller, key, value = served.call(), served.net.key_of(2), random.Random(1).randbytes(size)
    served.net.nodes[2].store.put(key, value)
    caller.near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192)
    caller.send(request("GET", key) + request("STRLEN", key))
    served.turn()
    assert (caller.received(), caller.handed_back) == (bulk(value) + integer(size), 1)


def test_large_request_takes_one_read_once_it_is_expected(served: ServedNode) -> None:
    caller, key, core = served.call(), served.net.key_of(1), served.node.server.core
    data, reads = request("SET", key, bytes(100_000)), []
    for _ in range(2):
        caller.send(data)
        received, reads = core.received, [*reads, 0]
        while core.received < received + len(data):
            served.event_loop.serve(0)
            reads[-1] += 1
    assert (caller.received(), reads) == (OK * 2, [2, 1])


@pytest.mark.parametrize("seed", range(4))
def test_large_requests_may_be_split_anywhere(served: ServedNode, seed: int) -> None:
    rng, caller, key = random.Random(seed), served.call(), served.net.key_of(1)
    values = [rng.randbytes(rng.choice((1, 32_766, 32_768, 100_000, 262_144, 262_145, 400_000))) for _ in range(12)]
    data = b"".join(request("SET", key, value, "EX", 100) + request("GET", key) for value in values)
    received, pos = b"", 0
    while pos < len(data) or select.select([caller.near], [], [], 0)[0]:
        with suppress(BlockingIOError):
            pos += caller.far.send(data[pos : pos + rng.choice((1, 2, 1000, 32_768, 150_000))])
        served.event_loop.serve(0)
        received += caller.received()
    assert received == b"".join(OK + bulk(value) for value in values)


@pytest.mark.parametrize("middle", ["ECHO", "GETDEL"], ids=["not forwarded", "write among reads"])
def test_long_pipeline_loses_no_request_after_one_that_ends_its_batch(served: ServedNode, middle: str) -> None:
    caller, key = served.call(), served.net.key_of(2)
    caller.send(request("EXISTS", key) * 200 + request(middle, key) + request("EXISTS", key) * 200)
    for _ in range(3):
        served.turn()
    assert caller.received() == integer(0) * 200 + (bulk(key) if middle == "ECHO" else b"$-1\r\n") + integer(0) * 200


@pytest.mark.medium
@pytest.mark.parametrize("remote_count", [127, 128, 129])
def test_long_pipeline_that_ends_with_wait_loses_no_reply(served: ServedNode, remote_count: int) -> None:
    caller = served.call()
    local, remote = (request("INCR", served.net.key_of(node)) for node in (1, 2))
    caller.send(local * 3 + remote * remote_count + request("WAIT", 1, 0))
    for _ in range(3):
        served.turn()
    assert caller.received().startswith(b"".join(map(integer, [1, 2, 3, *range(1, remote_count + 1)])))
