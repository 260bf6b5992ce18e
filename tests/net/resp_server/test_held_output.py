"""A client's output waits for the cluster barrier, in order."""

from typing import TYPE_CHECKING, Any

from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from hypercache.resp.pubsub.channels import CHANNEL
from tests.net.client_port import client_factory

if TYPE_CHECKING:
    from collections.abc import Callable


def confirmation(channel: bytes, count: int) -> bytes:
    return b">3\r\n$9\r\nsubscribe\r\n$1\r\n%b\r\n:%d\r\n" % (channel, count)


class Client:
    """A RESP3 connection, and the barrier of its server."""

    has_peers = True

    def __init__(self, **limits: Any) -> None:
        factory = client_factory(Clock(), **limits)
        self.server = factory.server
        self.server.cluster.barrier = self
        self.rounds: list[Callable[[], None]] = []
        self.transport = StringTransport()
        protocol = factory.buildProtocol(None)
        protocol.makeConnection(self.transport)
        self.send = protocol.dataReceived
        self.send(b"HELLO 3\r\n")
        self.read()

    def wait(self, done: Callable[[], None], *, near_caches: bool = False) -> None:
        self.rounds.append(done)

    def read(self) -> bytes:
        data: bytes = self.transport.value()
        self.transport.clear()
        return data


def test_message_does_not_overtake_the_confirmation() -> None:
    client = Client()
    client.send(b"SUBSCRIBE a\r\n")
    assert client.server.channels.publish(CHANNEL, b"a", b"x") == 1
    assert client.read() == b""
    client.rounds[0]()
    assert client.read() == confirmation(b"a", 1) + b">3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nx\r\n"


def test_further_subscriptions_take_effect_at_once_and_other_commands_wait() -> None:
    client = Client()
    client.send(b"SUBSCRIBE a\r\n")
    client.send(b"SUBSCRIBE b\r\nSET k v\r\n")
    assert client.server.channels.count((CHANNEL, b"b")) == 1
    client.rounds[0]()
    assert client.read() == confirmation(b"a", 1)
    assert not client.server.keyspace.by_index(0)
    client.rounds[1]()
    assert client.read() == confirmation(b"b", 2) + b"+OK\r\n"


def test_command_that_changes_no_subscription_needs_no_round_and_keeps_its_place() -> None:
    client = Client()
    for command in (b"SUBSCRIBE", b"SUBSCRIBE", b"UNSUBSCRIBE", b"UNSUBSCRIBE"):
        client.send(command + b" a\r\n")
    assert (len(client.rounds), client.read()) == (2, b"")
    client.rounds[0]()
    assert client.read() == 2 * confirmation(b"a", 1)
    client.rounds[1]()
    left = b">3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n"
    assert client.read() == 2 * left
    client.send(b"UNSUBSCRIBE a\r\n")
    assert (len(client.rounds), client.read()) == (2, left)


def test_later_round_does_not_release_earlier_output() -> None:
    client = Client()
    client.send(b"SUBSCRIBE a\r\n")
    client.send(b"SUBSCRIBE b\r\n")
    client.rounds[1]()
    assert client.read() == b""
    client.rounds[0]()
    assert client.read() == confirmation(b"a", 1) + confirmation(b"b", 2)


def test_transaction_and_tracked_prefix_wait_too() -> None:
    client = Client()
    client.send(b"MULTI\r\nCLIENT TRACKING on BCAST\r\n")
    client.read()
    client.send(b"EXEC\r\n")
    assert client.read() == b""
    client.rounds[0]()
    assert client.read() == b"*1\r\n+OK\r\n"


def test_quit_closes_after_the_held_output() -> None:
    client = Client()
    client.send(b"SUBSCRIBE a\r\nQUIT\r\n")
    client.rounds[0]()
    # The end of its subscription is confirmed too.
    assert not client.transport.disconnecting
    client.rounds[1]()
    assert (client.read(), client.transport.disconnecting) == (confirmation(b"a", 1) + b"+OK\r\n", True)


def test_held_output_counts_against_the_limit() -> None:
    client = Client(output_max=1024)
    client.send(b"SUBSCRIBE a\r\n")
    client.server.channels.publish(CHANNEL, b"a", bytes(2000))
    client.rounds[0]()
    assert (client.read(), client.server.clients.cut) == (b"", 1)
