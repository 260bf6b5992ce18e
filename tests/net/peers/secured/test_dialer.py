"""Logging of failed dial attempts."""

import random
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import ConnectionRefusedError as RefusedError
from twisted.internet.error import DNSLookupError
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import capturedLogs
from twisted.python.failure import Failure

from hypercache.net.dialer import Dialer, Reconnector
from tests.net.peers.stubs import peer_factory


async def _never(*_: Any) -> None:
    raise AssertionError("there is no link")


class Nameless:
    """Endpoint whose DNS lookup never completes."""

    def connect(self, factory: Any) -> Deferred[Any]:
        # Twisted's hostname endpoints report a cancelled lookup this way.
        return Deferred(lambda lookup: lookup.errback(DNSLookupError("Couldn't find the hostname")))


def reach(reactor: Any, endpoint: Any = None) -> Reconnector:
    dialer = Dialer(
        peer_factory(clock=reactor),
        reactor,
        random.Random(1),
        endpoint_for=lambda host, port: endpoint or TCP4ClientEndpoint(reactor, host, port),
    )
    return Reconnector("127.0.0.1:7379", 0, dialer, _never)


def test_error_is_logged_only_after_two_failed_attempts() -> None:
    for failures in range(3):
        reactor: Any = MemoryReactorClock()
        with capturedLogs() as logs:
            each = reach(reactor)
            each.start()
            reactor.advance(0)
            for number in range(failures):
                reactor.tcpClients[number][2].clientConnectionFailed(None, Failure(RefusedError()))
                reactor.advance(1)
            assert len(reactor.tcpClients) == failures + 1
            each.stop()
        told = [event for event in logs if event["log_level"].name == "error"]
        assert len(told) == (failures == 2), told


def test_lookup_cancelled_at_shutdown_logs_no_error() -> None:
    reactor: Any = MemoryReactorClock()
    with capturedLogs() as logs:
        each = reach(reactor, Nameless())
        each.start()
        each.stop()
    assert not [event for event in logs if event["log_level"].name == "error"]


class Fickle:
    """Endpoint that alternates between two errors."""

    def __init__(self) -> None:
        self.attempts = 0

    def connect(self, factory: Any) -> Deferred[Any]:
        self.attempts += 1
        return fail(RefusedError() if self.attempts % 2 else DNSLookupError("no such host"))


def test_each_distinct_dial_error_is_logged_once() -> None:
    reactor: Any = MemoryReactorClock()
    endpoint = Fickle()
    with capturedLogs() as logs:
        each = reach(reactor, endpoint)
        each.start()
        reactor.pump([1] * 1000)
        each.stop()
    assert endpoint.attempts > 10
    assert len([event for event in logs if event["log_level"].name == "error"]) == 2
