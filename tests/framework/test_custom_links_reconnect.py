"""Custom links across lost connections."""

import gc

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectError
from twisted.internet.task import deferLater
from twisted.logger import capturedLogs, formatEvent

from hypercache import connect, listen
from hypercache.errors import BusyError, LinkLostError, MessageTooLargeError, NotConnectedError, UnreachableError
from hypercache.net.peers.protocol import PeerLink
from tests.framework.test_custom_links_large import MESSAGES, Data, Exchange, Note, security

QUICK = {"cluster.reconnect_first": 0.01, "cluster.reconnect_max": 0.04}
RECONNECT_SECONDS = 0.5
"""A link reconnects within this time. Twisted's endpoint takes 0.3 s to report a refused connection."""


async def until(condition):
    deadline = reactor.seconds() + 10
    while not condition():
        assert reactor.seconds() < deadline
        await deferLater(reactor, 0.005)


class Service:
    """A listener that restarts at the same address. It never answers ``hang``."""

    def __init__(self):
        self.address = "127.0.0.1:0"
        self.settings = {}
        self.seen = []

    async def start(self):
        self.port = await listen(self.address, MESSAGES, {Exchange: self.handle, Note: self.note}, self.settings)
        self.address = self.port.address

    async def link(self, settings=None, handlers=None, **options):
        await self.start()
        link = await connect(self.address, MESSAGES, handlers, QUICK | (settings or {}), **options)
        await until(lambda: self.port.links)
        return link

    async def crash(self, link):
        for accepted in self.port.links:
            accepted.cut("crash")
        await self.port.stop()
        await until(lambda: not link.is_connected)

    def note(self, context, message):
        self.seen.append(message.data)

    def handle(self, context, message):
        self.note(context, message)
        return Deferred() if message.data == b"hang" else Data(message.data)


@pytest.fixture
def service():
    service = Service()
    yield service
    pytest_twisted.blockon(service.port.stop())


@pytest.mark.parametrize("kind", ["plain", "tls", "aes-gmac", "hmac-sha256"])
@pytest_twisted.ensureDeferred
async def test_request_in_flight_fails_and_later_messages_wait_in_order(service, tmp_path, kind):
    service.settings, settings = security(kind, tmp_path)
    link = await service.link(settings)
    in_flight = link.request(Exchange(0, b"hang"))
    await until(lambda: service.seen)
    await service.crash(link)
    with pytest.raises(LinkLostError) as caught:
        await in_flight
    assert not isinstance(caught.value, UnreachableError)
    link.when_connected().addCallback(lambda _: link.send(Note(b"4")))
    link.send(Note(b"1"))
    waiting = link.request(Exchange(0, b"2"))
    link.request(Exchange(0, b"cancelled")).addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    link.send(Note(b"3"))
    await service.start()
    assert await waiting == Data(b"2")
    await link.request(Exchange(0, b"5"))
    assert service.seen == [b"hang", b"1", b"2", b"3", b"4", b"5"]
    link.lose("done")


@pytest_twisted.ensureDeferred
async def test_unused_link_reconnects_and_its_handlers_see_the_same_object(service):
    links = []
    link = await service.link(handlers={Note: lambda context, _: links.append(context.link)})
    await service.crash(link)
    await service.start()
    await until(lambda: link.is_connected)
    service.port.links[0].send(Note(b""))
    await until(lambda: links)
    assert links[0] is link
    assert isinstance(link, PeerLink)
    assert link.node_id == service.port.links[0].own_greeting.node_id
    link.lose("done")


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_messages_that_get_no_connection_in_time_are_never_sent(service):
    link = await service.link({"cluster.request_timeout": 0.1})
    with capturedLogs() as events:
        await service.crash(link)
        await until(lambda: any(f"cannot connect to {service.address}" in formatEvent(event) for event in events))
        link.send(Note(b"late"))
        with pytest.raises(NotConnectedError, match=f"no connection to {service.address}: .*refused"):
            await link.request(Exchange(0, b"late"))
    assert sum("a one-way Note was dropped: no connection" in formatEvent(event) for event in events) == 1
    await service.start()
    await link.request(Exchange(0, b"new"), timeout=5)
    assert service.seen == [b"new"]
    link.lose("done")


@pytest.mark.parametrize(("limit", "value"), [("REQUESTS_MAX_COUNT", 2), ("RECONNECT_QUEUE_MAX_BYTES", 150)])
@pytest_twisted.ensureDeferred
async def test_queue_is_limited(service, monkeypatch, limit, value):
    monkeypatch.setattr(f"hypercache.framework.reconnecting_link.{limit}", value)
    link = await service.link({"cluster.max_frame": 1024})
    for _ in range(2):
        await service.crash(link)
        with pytest.raises(MessageTooLargeError):
            link.send(Note(bytes(2000)))
        link.send(Note(bytes(100)))
        last = link.request(Exchange(0, bytes(100)))
        link.send(Note(b"dropped"))
        with pytest.raises(BusyError):
            await link.request(Exchange(0, b"refused"))
        await service.start()
        await last
    assert service.seen == [bytes(100)] * 4
    link.lose("done")


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_delay_grows_with_failed_attempts_and_with_short_lived_connections(service, monkeypatch):
    retries = []
    link = await service.link({"cluster.reconnect_max": 60})
    monkeypatch.setattr(link._connector._dialer, "wait_seconds", lambda failures: retries.append(failures) or 0.01)
    await service.crash(link)
    await until(lambda: len(retries) >= 3)
    await service.start()
    await link.when_connected()
    count = len(retries)
    await service.crash(link)
    await until(lambda: len(retries) > count)
    link.lose("done")
    assert retries == list(range(len(retries)))


@pytest.mark.medium
@pytest.mark.parametrize("how", ["retire", "lose", "cut"])
@pytest.mark.parametrize("is_connected", [True, False])
@pytest_twisted.ensureDeferred
async def test_closing_is_permanent(service, how, is_connected):
    link = await service.link()
    waiting = []
    if not is_connected:
        await service.crash(link)
        waiting = [link.request(Exchange(0, b"")), link.when_connected()]
    getattr(link, how)("done")
    for deferred in (*waiting, link.request(Exchange(0, b"")), link.when_connected()):
        with pytest.raises(LinkLostError, match="is closed"):
            await deferred
    if not is_connected:
        await service.start()
    await deferLater(reactor, RECONNECT_SECONDS)
    assert (service.port.links, service.seen) == ([], [])


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_after_when_lost_the_link_reconnects_only_when_it_is_used(service):
    link = await service.link()
    for use in (link.when_connected, lambda: link.request(Exchange(0, b""))):
        lost = link.when_lost()
        await service.crash(link)
        await lost
        await service.start()
        await deferLater(reactor, RECONNECT_SECONDS)
        assert not service.port.links
        await use()
        assert link.is_connected
    link.lose("done")


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_link_that_the_program_has_dropped_does_not_reconnect(service):
    link = await service.link()
    await service.crash(link)
    del link
    gc.collect()
    await service.start()
    await deferLater(reactor, RECONNECT_SECONDS)
    assert not service.port.links


@pytest_twisted.ensureDeferred
async def test_without_reconnect_the_loss_closes_the_link(service):
    link = await service.link(reconnect=False)
    await service.crash(link)
    await service.start()
    with pytest.raises(LinkLostError, match="is closed"):
        await link.request(Exchange(0, b""))


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_first_connection_is_retried_only_for_the_given_time(service):
    await service.start()
    await service.port.stop()
    for wait in (0, 0.05):
        with pytest.raises(ConnectError):
            await connect(service.address, MESSAGES, settings=QUICK, wait=wait)
    connecting = connect(service.address, MESSAGES, settings=QUICK, wait=10)
    await deferLater(reactor, 0.05)
    await service.start()
    link = await connecting
    assert await link.request(Exchange(0, b"1")) == Data(b"1")
    link.lose("done")


@pytest.mark.trial
@pytest_twisted.ensureDeferred
async def test_idle_connection_stays_open_and_a_silent_one_is_replaced(service):
    service.settings = {"cluster.idle_timeout": 1}
    link = await service.link(service.settings)
    [first] = service.port.links
    await deferLater(reactor, 2)
    assert service.port.links == [first]
    first.pause_reading()
    await until(lambda: not link.is_connected)
    assert await link.request(Exchange(0, b"1"), timeout=20) == Data(b"1")
    first.cut("done")
    link.lose("done")
