"""The dialer's TCP endpoint."""

import random
from typing import Any

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import ensureDeferred
from twisted.internet.error import ConnectionRefusedError as PortClosedError
from twisted.internet.error import TimeoutError as ConnectTimeoutError
from twisted.internet.interfaces import IReactorPluggableNameResolver
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure
from zope.interface import alsoProvides

from hypercache.net.dialer import Dialer
from tests.net.peers.stubs import peer_factory


class Resolver:
    def resolveHostName(self, receiver: Any, hostName: str, portNumber: int = 0, **options: Any) -> None:  # noqa: N803
        receiver.addressResolved(IPv4Address("TCP", hostName, portNumber))
        receiver.resolutionComplete()


def dial() -> tuple[Any, list[Failure]]:
    reactor: Any = MemoryReactorClock()
    alsoProvides(reactor, IReactorPluggableNameResolver)
    reactor.nameResolver = Resolver()
    errors: list[Failure] = []
    dialer = Dialer(peer_factory(clock=reactor), reactor, random.Random(1), connect_timeout=10)
    ensureDeferred(dialer.open("10.0.0.1:7379", 0, base_peer=False)).addErrback(errors.append)
    return reactor, errors


def fail(reactor: Any, error: Exception) -> None:
    reactor.tcpClients[-1][2].clientConnectionFailed(None, Failure(error))
    reactor.advance(0.05)


def test_a_refusal_is_reported_without_waiting_long_for_other_addresses() -> None:
    reactor, errors = dial()
    fail(reactor, PortClosedError())
    assert [each.type for each in errors] == [PortClosedError]


@pytest.mark.parametrize(("steps", "attempts"), [([1] * 10, 1), ([10], 2)], ids=["healthy", "stalled"])
def test_a_timeout_during_a_stall_is_followed_by_one_more_attempt(steps: list[int], attempts: int) -> None:
    reactor, errors = dial()
    for _ in range(attempts):
        assert errors == []
        reactor.pump(steps)
        fail(reactor, ConnectTimeoutError())
    assert (len(reactor.tcpClients), [each.type for each in errors]) == (attempts, [ConnectTimeoutError])
