"""A handler ends when its caller no longer waits."""

import pytest
import pytest_twisted
from twisted.internet.defer import CancelledError, Deferred, DeferredList

from hypercache import Message, Request
from hypercache.errors import DeadlineError, LinkLostError
from hypercache.limits import MIB, PENDING_ANSWERS_MAX_COUNT
from hypercache.wire import Extension
from tests.net.sockets import until


class Left(Message, frozen=True):
    seconds: float


class Ask(Request[Left], frozen=True):
    padding: bytes = b""


class Wait(Request[Left], frozen=True):
    pass


class Tell(Message, frozen=True):
    pass


class Waiting:
    def __init__(self):
        self.started = self.cancelled = 0

    async def wait(self, context, message):
        self.started += 1
        try:
            await Deferred()
        except CancelledError:
            self.cancelled += 1
            raise

    async def open(self, links, **options):
        handlers = {Wait: self.wait, Tell: self.wait, Ask: lambda context, _: Left(context.time_left)}
        return await links.open([], handlers, callers=list(handlers), **options)


@pytest.mark.medium
@pytest.mark.parametrize("as_members", [False, True])
@pytest_twisted.ensureDeferred
async def test_polls_that_time_out_do_not_use_up_the_link(links, as_members, log_lines):
    waiting, count = Waiting(), PENDING_ANSWERS_MAX_COUNT + 100
    link, _ = await waiting.open(links, as_members=as_members)
    outcomes = await DeferredList([link.request(Wait(), timeout=0.2) for _ in range(count)], consumeErrors=True)
    assert {failure.type for _, failure in outcomes} == {DeadlineError}
    await until(lambda: waiting.cancelled == count)
    assert await link.request(Ask())
    assert not [line for line in log_lines if "failed" in line]


@pytest.mark.medium
@pytest.mark.parametrize("is_lost", [False, True])
@pytest_twisted.ensureDeferred
async def test_a_link_with_many_waiting_handlers_still_reads_their_end(links, is_lost):
    waiting, count = Waiting(), 3 * PENDING_ANSWERS_MAX_COUNT
    link, _ = await waiting.open(links)
    requests = [link.request(Wait(), timeout=600).addErrback(lambda _: None) for _ in range(count)]
    await until(lambda: waiting.started == count)
    if is_lost:
        link.cut("the test says so")
    for request in requests:
        request.cancel()
    await until(lambda: waiting.cancelled == count)


@pytest.mark.parametrize("options", [{}, {"extension": Extension(stamp=1)}], ids=["compiled", "in Python"])
@pytest_twisted.ensureDeferred
async def test_cancelling_a_request_cancels_only_its_handler(links, options):
    waiting = Waiting()
    link, _ = await waiting.open(links)
    requests = [link.request(Wait(), timeout=600, **options) for _ in range(3)]
    await until(lambda: waiting.started == 3)
    requests[1].cancel()
    with pytest.raises(CancelledError):
        await requests[1]
    await link.request(Ask())
    assert (waiting.cancelled, requests[0].called, requests[2].called) == (1, False, False)
    for request in requests[::2]:
        request.addErrback(lambda _: None).cancel()


@pytest_twisted.ensureDeferred
async def test_a_lost_link_cancels_the_handlers_of_requests_but_not_of_one_way_messages(links):
    waiting = Waiting()
    link, accepted = await waiting.open(links)
    link.send(Tell())
    request = link.request(Wait(), timeout=600)
    await until(lambda: waiting.started == 2)
    link.cut("the test says so")
    with pytest.raises(LinkLostError):
        await request
    await accepted.when_lost()
    assert waiting.cancelled == 1


@pytest.mark.parametrize("size", [0, pytest.param(17 * MIB, marks=pytest.mark.medium)])
@pytest.mark.parametrize(("timeout", "expected"), [(100, 100), (None, 30)])
@pytest_twisted.ensureDeferred
async def test_a_handler_knows_how_long_its_caller_waits(links, size, timeout, expected):
    link, _ = await Waiting().open(links, settings={"cluster.request_timeout": 30})
    assert expected - 10 < (await link.request(Ask(bytes(size)), timeout=timeout)).seconds <= expected


@pytest_twisted.ensureDeferred
async def test_a_peer_of_the_previous_release_gets_neither_timeout_nor_cancellation(links, monkeypatch):
    monkeypatch.setattr("hypercache.framework.link_context.FEATURE_LEVEL", 7)
    waiting = Waiting()
    link, accepted = await waiting.open(links)
    link.request(Wait(), timeout=600).addErrback(lambda _: None).cancel()
    assert await link.request(Ask()) == Left(float("inf"))
    assert "CancelRequest_received" not in accepted.factory.metrics.message_stats()
