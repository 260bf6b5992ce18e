"""Compiled event loop: client fairness, buffering within a poll batch, and iteration length."""

import select
import socket
import time
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp.pubsub.channels import CHANNEL
from tests.resp.exchange import EngineClient, request

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


BUSY_COUNT = 12
REQUESTS = request("incr", "n") * 1000
ANSWERED_MAX_BYTES = 1 << 20
ACT = request("publish", "act", "now")


class Served:
    """An event loop with clients on socket pairs."""

    def __init__(self) -> None:
        from hypercache.core._compiled import EventLoop

        self.node = EngineClient()
        self.epoll = select.epoll()
        self.event_loop = EventLoop(self.epoll.fileno())
        self.tellings = 0
        self.sockets: list[socket.socket] = []
        self.sessions: dict[socket.socket, Session] = {}
        self.numbers: dict[socket.socket, int] = {}
        # Data that the event loop handed back to the protocol.
        self.unsent: list[bytes] = []
        self.unrun: list[bytes] = []
        self.push, self.dataReceived = self.unsent.append, self.unrun.append

    def connect(self) -> socket.socket:
        from hypercache.core._compiled import ClientConnection

        near, far = socket.socketpair()
        near.setblocking(False)
        far.setblocking(False)
        session = Session(len(self.sockets), self.node.keyspace, self.node.server, self.node.now_ms)
        self.epoll.register(near.fileno(), select.EPOLLIN)
        line = ClientConnection(engine_for(session, self.node.server.table, RequestParser()), self)
        session.push = line.push
        self.event_loop.open(near.fileno(), line)
        self.sockets += near, far
        self.sessions[far], self.numbers[far] = session, near.fileno()
        return far

    def when_published(self, act: Callable[[], object]) -> None:
        """Call `act` in the middle of a poll batch, when a client publishes to the channel ``act``."""
        session = Session(-1, self.node.keyspace, self.node.server, self.node.now_ms)
        session.push = lambda message: act()
        self.node.server.channels.listen(session, (CHANNEL, b"act"))

    def served(self, rest: bytes) -> None:
        pytest.fail("all replies fit into the sockets")

    def changed(self) -> None:
        self.tellings += 1

    def failed(self, error: Exception) -> None:
        raise error

    def close(self) -> None:
        for each in self.sockets:
            each.close()
        self.epoll.close()


@pytest.fixture
def served() -> Iterator[Any]:
    clients = Served()
    yield clients
    clients.close()


def counted(client: socket.socket) -> int:
    """Return the number of integer replies received."""
    return client.recv(ANSWERED_MAX_BYTES).count(b":")


def test_light_clients_are_served_first_and_heavy_clients_round_robin(served: Served) -> None:
    busy = [served.connect() for _ in range(BUSY_COUNT)]
    asking = served.connect()
    for client in busy:
        client.sendall(REQUESTS)
    while (count := int(served.node.session.store.peek(b"n") or 0)) < BUSY_COUNT * 1000:
        assert served.event_loop.serve() == ()
    for client in busy:
        assert counted(client) == 1000
        client.sendall(REQUESTS)
    asking.sendall(request("get", "n"))
    answered = [0] * BUSY_COUNT
    served.event_loop.serve()
    assert asking.recv(100) == b"$%d\r\n%d\r\n" % (len(str(count)), count)
    while sum(answered) < BUSY_COUNT * 1000:
        for place, client in enumerate(busy):
            if select.select([client], [], [], 0)[0]:
                answered[place] += counted(client)
        assert max(answered) - min(answered) <= 1000
        served.event_loop.serve()


def test_each_client_in_a_poll_batch_gets_its_own_replies(served: Served) -> None:
    clients = [served.connect() for _ in range(100)]
    for number, client in enumerate(clients):
        # Exceed the event loop's request and reply buffers, and split some requests.
        asked = request("echo", b"%d" % number * (20 * number)) * 2
        client.sendall(asked[: -(number % 3) or None])
    served.event_loop.serve()
    for number, client in enumerate(clients):
        client.sendall(b"\r\n"[2 - number % 3 :])
    while served.epoll.poll(0):
        served.event_loop.serve()
    for number, client in enumerate(clients):
        echoed = b"%d" % number * (20 * number)
        assert client.recv(ANSWERED_MAX_BYTES) == b"$%d\r\n%b\r\n" % (len(echoed), echoed) * 2


def test_push_message_follows_earlier_replies(served: Served) -> None:
    first, second = served.connect(), served.connect()
    served.when_published(lambda: served.sessions[first].push(b"+message\r\n"))
    first.sendall(request("ping"))
    second.sendall(ACT)
    served.event_loop.serve()
    assert first.recv(100) == b"+PONG\r\n+message\r\n"


def test_connection_removed_mid_batch_loses_no_replies_or_requests(served: Served) -> None:
    before, acting, behind = (served.connect() for _ in range(3))
    answered = []

    def close_both() -> None:
        served.event_loop.close(served.numbers[before])
        served.event_loop.close(served.numbers[behind])
        answered.append(before.recv(100))

    served.when_published(close_both)
    before.sendall(request("ping"))
    acting.sendall(ACT)
    behind.sendall(request("incr", "n"))
    served.event_loop.serve()
    assert answered == [b"+PONG\r\n"]
    assert served.unrun == [request("incr", "n")]
    assert served.node.session.store.peek(b"n") is None


def test_unsent_replies_are_handed_to_the_protocol(served: Served) -> None:
    client = served.connect()
    reply = b"$1000\r\n%b\r\n" % (b"x" * 1000)
    asked = 0
    while not served.unsent:
        client.sendall(request("echo", b"x" * 1000))
        asked += 1
        served.event_loop.serve()
    assert client.recv(ANSWERED_MAX_BYTES) + b"".join(served.unsent) == reply * asked
    client.sendall(request("ping"))
    assert served.event_loop.serve() == [(served.numbers[client], select.EPOLLIN)]


def request_forever(served: Served, asked: bytes, act: Callable[[], object] = tuple) -> socket.socket:
    """Return a client that sends a new request each time it is served, which takes 2 ms."""
    client = served.connect()

    def request_again() -> None:
        time.sleep(0.002)
        act()
        client.sendall(asked + ACT)

    served.when_published(request_again)
    client.sendall(asked + ACT)
    return client


def test_iteration_lasts_until_its_time_limit(served: Served) -> None:
    client = request_forever(served, b"")
    began = time.monotonic()
    served.event_loop.serve(0.05)
    assert time.monotonic() - began >= 0.05
    assert counted(client) <= 26


def test_deferred_call_shortens_the_iteration(served: Served) -> None:
    client = request_forever(served, b"", lambda: served.event_loop.end_within(0))
    served.event_loop.serve(60)
    assert counted(client) == 1


def test_changes_shorten_the_iteration_and_are_reported_once_at_its_end(served: Served) -> None:
    served.node.keyspace.start_journals(lambda _: None)
    client = request_forever(served, request("set", "a", 1))
    served.connect().sendall(request("set", "b", 1))
    for turns in (1, 2):
        served.event_loop.serve(60)
        assert (counted(client), served.tellings) == (1, turns)


def test_a_call_after_the_round_sees_all_its_requests_and_precedes_its_replies(served: Served) -> None:
    first, second = served.connect(), served.connect()
    seen = []

    def after_round() -> None:
        seen.append((served.node.session.store.peek(b"n"), select.select([first, second], [], [], 0)[0]))

    served.when_published(lambda: seen.append(served.event_loop.call_after_round(after_round)))
    first.sendall(ACT)
    second.sendall(request("incr", "n"))
    served.event_loop.serve()
    assert seen == [True, (b"1", [])]
    assert (counted(first), counted(second)) == (1, 1)


def test_a_call_after_the_round_is_refused_between_rounds(served: Served) -> None:
    served.connect().sendall(request("incr", "n"))
    served.event_loop.serve()
    assert not served.event_loop.call_after_round(pytest.fail)
