"""Two protocols that are connected within the process."""

from unittest.mock import Mock

import pytest
from twisted.internet.address import UNIXAddress
from twisted.internet.task import Clock

from hypercache.net.memory_transport import connect_in_memory


def connected():
    client, server, clock = Mock(), Mock(), Clock()
    connect_in_memory(client, server, UNIXAddress("here"), clock)
    return client, server, client.makeConnection.call_args.args[0], clock


def test_writes_arrive_later_in_one_piece_and_before_the_close():
    client, server, transport, clock = connected()
    transport.write(b"a")
    transport.write(b"b")
    transport.loseConnection()
    server.dataReceived.assert_not_called()
    clock.advance(0)
    assert [name for name, *_ in server.method_calls] == ["makeConnection", "dataReceived", "connectionLost"]
    server.dataReceived.assert_called_once_with(b"ab")
    client.connectionLost.assert_called_once()


def test_an_exception_of_the_receiver_closes_both_ends():
    client, server, transport, clock = connected()
    server.dataReceived.side_effect = RuntimeError("a bug")
    transport.write(b"a")
    with pytest.raises(RuntimeError):
        clock.advance(0)
    clock.advance(0)
    client.connectionLost.assert_called_once()
    server.connectionLost.assert_called_once()
