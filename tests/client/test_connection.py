"""A single client connection: matching replies to requests."""

import pytest
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from hypercache.client import connection as module
from hypercache.client.connection import Connection
from hypercache.errors import BusyError, CommandError, LinkLostError


@pytest.fixture
def connection():
    connection = Connection()
    connection.makeConnection(StringTransport())
    return connection


def failure_of(deferred):
    failures = []
    deferred.addErrback(failures.append)
    return failures[0].value if failures else None


def test_replies_are_matched_in_order_at_any_chunk_size(connection):
    outcomes = []
    for number in range(3):
        connection.request("GET", number).addCallback(outcomes.append)
    assert connection.transport.value() == b"".join(b"*2\r\n$3\r\nGET\r\n$1\r\n%d\r\n" % number for number in range(3))
    for byte in b"$1\r\na\r\n_\r\n%1\r\n+k\r\n:1\r\n":
        connection.dataReceived(bytes([byte]))
    assert outcomes == [b"a", None, {b"k": 1}]
    assert len(connection) == 0


def test_error_reply_fails_only_its_request(connection):
    refused, answered = connection.request("INCR", "text"), connection.request("PING")
    connection.dataReceived(b"-ERR value is not an integer or out of range\r\n+PONG\r\n")
    error = failure_of(refused)
    assert isinstance(error, CommandError)
    assert error.line == "ERR value is not an integer or out of range"
    assert answered.result == b"PONG"


def test_pushes_are_not_replies(connection):
    pushed = []
    connection.on_push.subscribe(pushed.append)
    answered = connection.request("PING")
    connection.dataReceived(b">2\r\n+invalidate\r\n*1\r\n$1\r\na\r\n+PONG\r\n")
    assert answered.result == b"PONG"
    assert pushed == [[b"invalidate", [b"a"]]]


def test_lost_connection_fails_pending_and_new_requests(connection):
    lost = []
    connection.lost.subscribe(lost.append)
    waiting = connection.request("GET", "a")
    connection.connectionLost(Failure(ConnectionDone()))
    assert isinstance(failure_of(waiting), LinkLostError)
    assert isinstance(failure_of(connection.request("GET", "a")), LinkLostError)
    assert len(lost) == 1


def test_non_resp_data_closes_the_connection(connection):
    waiting = connection.request("GET", "a")
    connection.dataReceived(b"HTTP/1.1 400 Bad Request\r\n")
    assert "does not speak RESP" in str(failure_of(waiting))
    assert connection.transport.disconnected


def test_pending_requests_are_limited(connection, monkeypatch):
    monkeypatch.setattr(module, "CLIENT_REQUESTS_MAX_COUNT", 1)
    connection.request("PING")
    sent = connection.transport.value()
    assert isinstance(failure_of(connection.request("PING")), BusyError)
    assert connection.transport.value() == sent


def test_cancelled_request_does_not_shift_replies(connection):
    given_up, answered = connection.request("GET", "a"), connection.request("GET", "b")
    given_up.addErrback(lambda _: None)
    given_up.cancel()
    connection.dataReceived(b"$1\r\n1\r\n$1\r\n2\r\n")
    assert answered.result == b"2"
