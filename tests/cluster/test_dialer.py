"""The dialer's TCP endpoint."""

import random
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import ensureDeferred
from twisted.internet.error import ConnectionRefusedError as PortClosedError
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


def test_a_refusal_is_reported_without_waiting_long_for_other_addresses() -> None:
    reactor: Any = MemoryReactorClock()
    alsoProvides(reactor, IReactorPluggableNameResolver)
    reactor.nameResolver = Resolver()
    errors: list[Failure] = []
    dialer = Dialer(peer_factory(clock=reactor), reactor, random.Random(1))
    ensureDeferred(dialer.open("10.0.0.1:7379", 0, base_peer=False)).addErrback(errors.append)
    reactor.tcpClients[0][2].clientConnectionFailed(None, Failure(PortClosedError()))
    reactor.advance(0.05)
    assert [each.type for each in errors] == [PortClosedError]
