"""Commands of many connections for one node: sent in one message, and answered each to who asked."""

from __future__ import annotations

import select
import socket
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.core import COMPILED, REASON
from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp.replies import OK, bulk, integer
from tests.resp.exchange import NOW_MS, request
from tests.routing.routes import LATENCY_SECONDS, Net

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.skipif(not COMPILED, reason=REASON or "it is there")

LONG = bytes(400_000)


class Caller:
    """A client on a socket of its own; what `hypercache.net.resp_server.protocol.ClientProtocol` is to a line."""

    def __init__(self, door: Doorway) -> None:
        from hypercache.core._compiled import ClientConnection

        self.near, self.far = socket.socketpair()
        self.near.setblocking(False)
        self.far.setblocking(False)
        self.far.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        self.door = door
        self.session = Session(self.near.fileno(), door.node.keyspace, door.node.server, NOW_MS)
        self.engine = engine_for(self.session, door.node.server.table, RequestParser(), self.go_on)
        self.engine.in_pieces = True
        self.line = ClientConnection(self.engine, self)
        # What compiled code has handed back.
        self.handed_back = 0
        self.rest = b""
        door.epoll.register(self.near.fileno(), select.EPOLLIN)
        door.door.open(self.near.fileno(), self.line)

    def send(self, data: bytes) -> None:
        self.far.sendall(data)

    def served(self, replies: bytes | list[bytes]) -> None:
        self.handed_back += 1
        self.rest += replies if isinstance(replies, bytes) else b"".join(replies)
        self.write()

    def write(self) -> None:
        """Write what the socket takes; compiled code goes on when it has taken all."""
        while self.rest:
            try:
                self.rest = self.rest[self.near.send(self.rest) :]
            except BlockingIOError:
                return
        if self.engine.stalled and not self.engine.waiting:
            self.go_on()
        elif not self.engine.stalled:
            self.door.door.open(self.near.fileno(), self.line)

    def go_on(self) -> None:
        self.served(self.engine.feed(b"", NOW_MS))

    def changed(self) -> None:
        """Somebody may have to hear of it."""

    def failed(self, error: Exception) -> None:
        raise error

    def received(self) -> bytes:
        """Return what has come, and forget it."""
        found = b""
        while select.select([self.far], [], [], 0)[0]:
            found += self.far.recv(1 << 20)
            if self.rest:
                self.write()
        return found

    def leave(self) -> None:
        self.door.door.close(self.near.fileno())
        self.engine.close()


class Doorway:
    """The door of the first of several nodes."""

    def __init__(self, count: int) -> None:
        from hypercache.core._compiled import EventLoop

        self.net = Net(count, replicas=2)
        self.node = self.net.nodes[1]
        self.epoll = select.epoll()
        self.door = EventLoop(self.epoll.fileno())
        self.callers: list[Caller] = []

    def call(self) -> Caller:
        self.callers.append(Caller(self))
        return self.callers[-1]

    def frames(self, node: int = 2) -> list[Any]:
        return self.node.wires[node].frames

    def turn(self, seconds: float = 4 * LATENCY_SECONDS) -> None:
        """Serve what is there, and give the others time to answer."""
        self.door.serve()
        self.net.clock.pump([LATENCY_SECONDS] * round(seconds / LATENCY_SECONDS))

    def close(self) -> None:
        for each in self.callers:
            each.near.close()
            each.far.close()
        self.epoll.close()


@pytest.fixture
def doorway() -> Iterator[Doorway]:
    made = Doorway(3)
    yield made
    made.close()


def test_what_clients_ask_of_a_node_in_one_turn_leaves_in_one_message(doorway: Doorway) -> None:
    callers = [doorway.call() for _ in range(20)]
    keys = [doorway.net.key_of(2 + place % 2, place) for place in range(20)]
    for caller, key in zip(callers, keys, strict=True):
        caller.send(request("SET", key, key) + request("GET", key))
    doorway.turn()
    assert [caller.received() for caller in callers] == [OK + bulk(key) for key in keys]
    assert [len(doorway.frames(node)) for node in (2, 3)] == [1, 1]
    assert not any(caller.handed_back for caller in callers)
    forwarding = doorway.node.router.forwarding
    assert forwarding.sent == forwarding.answered == 40
    assert (forwarding.waiting, forwarding.waiting_bytes) == (0, 0)
    doorway.node.server.core.settle()
    assert doorway.node.server.table.commands["get"].calls == 20


def test_what_reads_does_not_wait_behind_what_writes(doorway: Doorway) -> None:
    writer, reader = doorway.call(), doorway.call()
    key = doorway.net.key_of(2)
    writer.send(request("SET", key, "v"))
    reader.send(request("GET", doorway.net.key_of(2, 1)))
    doorway.turn()
    assert len(doorway.frames()) == 2
    assert (writer.received(), reader.received()) == (OK, b"$-1\r\n")


def test_replies_come_in_the_order_of_the_requests_wherever_they_ran(doorway: Doorway) -> None:
    caller = doorway.call()
    keys = [doorway.net.key_of(node, number) for number in range(60) for node in (1, 3, 2)]
    sent = b"".join(request("SET", key, key) + request("LPUSH", b"l" + key, "a") + request("GET", key) for key in keys)
    expected = b"".join(OK + integer(1) + bulk(key) for key in keys)
    for at in range(0, len(sent), 7000):
        caller.send(sent[at : at + 7000])
        doorway.turn()
    doorway.turn(0.1)
    assert caller.received() == expected


def test_long_values_come_from_here_and_from_there(doorway: Doorway) -> None:
    caller = doorway.call()
    here, there = doorway.net.key_of(1), doorway.net.key_of(2)
    for node, key in ((1, here), (2, there)):
        doorway.net.nodes[node].store.put(key, LONG)
    caller.send(request("GET", here) + request("GET", there) + request("GET", here) + request("STRLEN", there))
    found = b""
    for _ in range(8):
        # Long replies go out before more is run.
        doorway.turn()
        found += caller.received()
    assert found == bulk(LONG) * 3 + integer(len(LONG))


def test_an_error_is_its_own_clients_and_counted_once(doorway: Doorway) -> None:
    callers = [doorway.call() for _ in range(3)]
    key = doorway.net.key_of(2)
    callers[0].send(request("SET", key, "x"))
    doorway.turn()
    for caller in callers:
        caller.received()
    callers[0].send(request("APPEND", key, "y"))
    callers[1].send(request("INCR", key) + request("STRLEN", key))
    callers[2].send(request("APPEND", key, "z"))
    doorway.turn()
    error = b"-ERR value is not an integer or out of range\r\n"
    assert [caller.received() for caller in callers] == [integer(2), error + integer(2), integer(3)]
    assert doorway.node.server.error_replies == 1


def test_commands_without_a_key_are_for_python_wherever_they_stand(doorway: Doorway) -> None:
    caller = doorway.call()
    here, there = doorway.net.key_of(1), doorway.net.key_of(2)
    others = request("PING") + request("ECHO", "x") + request("NONE") + request("DBSIZE") + request("NONE", "x", "y")
    for key in (here, there):
        caller.send(request("SET", key, "v") + others + request("GET", key) + others)
        doorway.turn(0.1)
    replies = caller.received()
    assert (replies.count(b"+PONG"), replies.count(b"-ERR unknown command"), replies.count(bulk(b"v"))) == (4, 8, 2)
    assert replies.endswith(b"'x' 'y' \r\n")


def test_who_sends_more_meanwhile_is_answered_in_order(doorway: Doorway) -> None:
    caller = doorway.call()
    key = doorway.net.key_of(2)
    caller.send(request("SET", key, "1"))
    doorway.door.serve()
    caller.send(request("INCR", key) + request("PING"))
    doorway.turn()
    doorway.turn()
    assert caller.received() == OK + integer(2) + b"+PONG\r\n"


def test_who_leaves_meanwhile_holds_up_nobody(doorway: Doorway) -> None:
    callers = [doorway.call() for _ in range(3)]
    key = doorway.net.key_of(2)
    for caller in callers:
        caller.send(request("INCR", key))
    doorway.door.serve()
    callers[1].leave()
    doorway.turn()
    assert [caller.received() for caller in callers] == [integer(1), b"", integer(3)]


def test_reads_are_asked_again_where_no_answer_comes_and_writes_are_not(doorway: Doorway) -> None:
    writer, reader = doorway.call(), doorway.call()
    key = doorway.net.key_of(2)
    doorway.node.wires[2].fault = "unanswered"
    writer.send(request("INCR", key))
    doorway.door.serve()
    reader.send(request("GET", key))
    doorway.door.serve()
    doorway.net.clock.pump([LATENCY_SECONDS] * 3)
    doorway.node.wires[2].fault = ""
    doorway.turn(FORWARD_TIMEOUT_SECONDS)
    assert writer.received().startswith(b"-UNKNOWN ")
    assert reader.received() == bulk(b"1")


def test_a_slot_that_has_moved_is_looked_for_elsewhere(doorway: Doorway) -> None:
    callers = [doorway.call() for _ in range(2)]
    net = doorway.net
    moving, staying = net.key_of(2), net.key_of(3)
    net.change(gone=(2,), version=2, nodes=(2, 3))
    callers[0].send(request("SET", moving, "v"))
    callers[1].send(request("SET", staying, "v"))
    doorway.turn()
    assert callers[1].received() == OK
    net.change(gone=(2,), version=2)
    doorway.turn(FORWARD_TIMEOUT_SECONDS)
    assert callers[0].received() == OK
