"""Commands that wait for a primary are retried in order, and leave time for other work."""

from functools import partial

import pytest
from twisted.internet.task import Clock

from hypercache._tasks import NEXT_ITERATION_SECONDS
from hypercache.ring import View
from hypercache.routing._limits import FORWARD_RETRY_PAUSE_SECONDS, FORWARD_RETRY_SLICE_COUNT
from hypercache.routing.retry_queue import RetryQueue
from tests.resp.exchange import request
from tests.routing.routes import RouterNet


def test_the_first_ring_releases_the_waiting_clients_in_slices() -> None:
    net = RouterNet(3, replicas=3)
    node, key = net.nodes[1], net.key_of(1)
    clients = [node.client() for _ in range(2 * FORWARD_RETRY_SLICE_COUNT)]
    view, node.ring.view = node.ring.view, View(node.ring.view.table, 1, ())
    for client in clients:
        client.send(request("APPEND", key, "x"))
    node.ring.view = view
    node.router.on_ring_changed()
    net.clock.advance(NEXT_ITERATION_SECONDS)
    assert len(node.store.peek(key)) == FORWARD_RETRY_SLICE_COUNT
    net.clock.advance(FORWARD_RETRY_PAUSE_SECONDS)
    assert [client.replies() for client in clients] == [b":%d\r\n" % (number + 1) for number in range(len(clients))]


def test_a_retry_that_fails_does_not_strand_the_others() -> None:
    clock, ran = Clock(), []
    queue = RetryQueue(clock)
    queue.add(1.0, lambda: 1 / 0)
    queue.add(1.0, partial(ran.append, "second"))
    with pytest.raises(ZeroDivisionError):
        clock.pump([1.0, NEXT_ITERATION_SECONDS])
    clock.advance(FORWARD_RETRY_PAUSE_SECONDS)
    assert (ran, clock.getDelayedCalls()) == (["second"], [])
