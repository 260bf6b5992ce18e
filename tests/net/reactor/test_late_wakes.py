"""Work that is due while the process does not run is a pause. The test is the suspension: it does not run the loop."""

import socket
import time

import pytest
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.protocol import Factory, Protocol

from hypercache.net.reactor.epoll import EpollReactor
from tests.conftest import wait_until

SUSPENDED_SECONDS = 0.05


@pytest.fixture
def loop():
    wrapped = EPollReactor()
    found = EpollReactor(wrapped, alone=True)
    found.loop_monitor.start()
    yield found
    found.end()
    for each in wrapped.getReaders():
        each.connectionLost(None)
    wrapped._poller.close()


@pytest.fixture
def client(loop):
    port = loop.listenTCP(0, Factory.forProtocol(Protocol), interface="127.0.0.1")
    with socket.create_connection(("127.0.0.1", port.getHost().port)) as found:
        wait_until(lambda: loop.iterate() or len(loop.getReaders()) == 2)
        loop.runUntilCurrent()
        yield found


def suspend(loop):
    """Return the length of the pause that the loop reports; 0 for none."""
    loop.loop_monitor.clear()
    time.sleep(SUSPENDED_SECONDS)
    loop.iterate()
    return loop.loop_monitor.pause_stats().get("suspended", {"seconds": 0})["seconds"]


def test_request_that_has_waited_is_a_pause(loop, client):
    client.sendall(b"PING")
    assert suspend(loop) >= SUSPENDED_SECONDS / 2


def test_timer_that_is_late_is_a_pause(loop):
    loop.callLater(0, loop.callLater, 0, lambda: None)
    loop.runUntilCurrent()
    assert suspend(loop) >= SUSPENDED_SECONDS


def test_sleep_without_work_is_no_pause(loop, client):
    loop.callLater(1000, lambda: None)
    loop.runUntilCurrent()
    assert suspend(loop) == 0


def test_connection_that_has_closed_has_no_request(loop, client):
    client.close()
    assert suspend(loop) == 0
