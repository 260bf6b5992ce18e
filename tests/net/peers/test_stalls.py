"""A node's own stall does not count as the peer's silence in the handshake."""

from typing import Any

import pytest
from twisted.internet.task import Clock

from hypercache.limits import AUTH_TIMEOUT_SECONDS, HELLO_TIMEOUT_SECONDS
from hypercache.net.peers.factory import PeerLink
from hypercache.net.peers.lifecycle import LinkState
from tests.net.peers.stubs import Terms, Wire, peer_factory

STEP_SECONDS = 0.125
SWEEP_SECONDS = 0.5
CASES = pytest.mark.parametrize(
    ("dialled", "state", "timeout"),
    [
        (dialled, state, timeout)
        for dialled in (False, True)
        for state, timeout in ((LinkState.HANDSHAKING, HELLO_TIMEOUT_SECONDS), (LinkState.AUTHENTICATING, AUTH_TIMEOUT_SECONDS))
    ],
)


def waiting_link(factory: Any, state: LinkState, *, dialled: bool) -> PeerLink:
    link = PeerLink(factory, dialled=dialled)
    link.makeConnection(Wire())
    if dialled:
        link.negotiate().addErrback(lambda _: None)
    if state is LinkState.AUTHENTICATING:
        link.machine.challenge()
    return link


def seconds_until_timeout(link: PeerLink, clock: Clock, state: LinkState) -> float:
    began = clock.seconds()
    while link.state is state and clock.seconds() < began + 100:
        clock.advance(STEP_SECONDS)
    return clock.seconds() - began


@CASES
def test_a_silent_peer_gets_exactly_the_timeout(dialled: bool, state: LinkState, timeout: float) -> None:
    clock = Clock()
    link = waiting_link(peer_factory(clock=clock, terms=Terms()), state, dialled=dialled)
    assert seconds_until_timeout(link, clock, state) == timeout


@CASES
def test_a_stall_does_not_use_up_the_timeout(dialled: bool, state: LinkState, timeout: float) -> None:
    clock = Clock()
    link = waiting_link(peer_factory(clock=clock, terms=Terms()), state, dialled=dialled)
    clock.advance(20)
    assert seconds_until_timeout(link, clock, state) == timeout - SWEEP_SECONDS


def test_a_stall_before_a_link_opened_does_not_extend_its_timeout() -> None:
    clock, state = Clock(), LinkState.HANDSHAKING
    factory = peer_factory(clock=clock, terms=Terms())
    waiting_link(factory, state, dialled=False)
    clock.rightNow += 20
    link = waiting_link(factory, state, dialled=False)
    clock.advance(0)
    assert seconds_until_timeout(link, clock, state) == HELLO_TIMEOUT_SECONDS
