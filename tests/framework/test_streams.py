"""`link.stream`: order, back pressure, errors and ends."""

import random

import pytest
import pytest_twisted
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred, gatherResults

from hypercache import Message
from hypercache.errors import BusyError, HandlerError, InternalError, LinkLostError, SchemaError, StreamError
from hypercache.limits import MIB
from hypercache.wire import SCHEMA
from tests.framework.custom_links import declared
from tests.net.sockets import turns, until


class QuotaError(HandlerError):
    pass


class Open(Message, frozen=True):
    TYPE, OPENS_STREAM, ERRORS = 0x90, True, (QuotaError,)
    count: int = 0


Item = declared("Item", 0x91, number=int, data=(bytes, b""))
Ping, Pong = declared("Ping", 0xA0, answer=0xA1), declared("Pong", 0xA1)
MESSAGES = [Open, Item, Ping, Pong]


async def serving(links, handle, **options):
    return await links.open(MESSAGES, {Open: handle, Ping: lambda *_: Pong()}, **options)


async def assert_released(link, accepted):
    await until(lambda: not (len(link.streams) or len(accepted.streams)))
    assert await link.request(Ping()) == Pong()


class Waiting:
    """A handler that waits until it is cancelled."""

    def __init__(self):
        self.started = self.cancelled = 0

    async def __call__(self, stream, message):
        self.started += 1
        try:
            await Deferred()
        except CancelledError:
            self.cancelled += 1
            raise


@pytest.mark.parametrize("as_members", [False, True])
@pytest.mark.parametrize("largest", [100_000, pytest.param(17 * MIB, marks=pytest.mark.medium)])
@pytest_twisted.ensureDeferred
async def test_concurrent_streams_return_random_messages_in_order(links, seed, largest, as_members):
    async def echo(stream, message):
        async for item in stream:
            await stream.send(item)

    async def use(rng):
        items = [Item(number, bytes(rng.choice((0, 10, 5000)))) for number in range(rng.randrange(1, 400))]
        items.insert(rng.randrange(len(items)), Item(-1, bytes(largest)))

        async def write():
            for item in items:
                await stream.send(item)
            stream.finish()

        async with link.stream(Open()) as stream:
            writing = ensureDeferred(write())
            assert [item async for item in stream] == items
            await writing

    link, accepted = await serving(links, echo, as_members=as_members)
    await gatherResults([ensureDeferred(use(random.Random(seed + i))) for i in range(3)], consumeErrors=True)
    await assert_released(link, accepted)


@pytest.mark.parametrize(("size", "most"), [(0, 133), (MIB, 5)])
@pytest_twisted.ensureDeferred
async def test_a_reader_that_waits_stops_the_sender_and_nothing_else(links, size, most):
    sent = []

    async def produce(stream, message):
        while True:
            await stream.send(Item(len(sent), bytes(size)))
            sent.append(None)

    link, accepted = await serving(links, produce)
    async with link.stream(Open()) as stream:
        await until(lambda: len(sent) >= most * 0.7)
        for _ in range(5):
            assert await link.request(Ping()) == Pong()
        assert len(sent) <= most
        assert [(await anext(stream)).number for _ in range(2 * most)] == list(range(2 * most))
    await assert_released(link, accepted)


@pytest_twisted.ensureDeferred
async def test_a_block_that_has_sent_ends_after_the_handler_has_read_everything(links):
    read = []

    async def store(stream, message):
        async for item in stream:
            await turns(1) if item.number == 499 else None
            read.append(item.number)

    link, accepted = await serving(links, store)
    async with link.stream(Open()) as stream:
        for number in range(500):
            await stream.send(Item(number))
    assert read == list(range(500))
    await assert_released(link, accepted)


@pytest.mark.parametrize(("raised", "caught"), [(QuotaError("full"), QuotaError), (KeyError("secret"), InternalError)])
@pytest_twisted.ensureDeferred
async def test_the_error_of_a_handler_follows_its_messages(links, raised, caught):
    async def fail(stream, message):
        for number in range(300):
            await stream.send(Item(number))
        raise raised

    link, accepted = await serving(links, fail)
    stream = link.stream(Open())
    assert [(await anext(stream)).number for _ in range(300)] == list(range(300))
    with pytest.raises(caught) as error:
        await anext(stream)
    assert "secret" not in str(error.value)
    await assert_released(link, accepted)


@pytest.mark.parametrize(("raised", "caught"), [(QuotaError("full"), QuotaError), (None, StreamError)])
@pytest_twisted.ensureDeferred
async def test_a_sender_learns_that_the_handler_has_ended(links, raised, caught):
    async def read_one(stream, message):
        await anext(stream)
        if raised:
            raise raised

    link, accepted = await serving(links, read_one)
    stream = link.stream(Open())

    async def write():
        while True:
            await stream.send(Item(0))

    with pytest.raises(caught):
        await write()
    await assert_released(link, accepted)


@pytest_twisted.ensureDeferred
async def test_a_block_that_has_sent_raises_the_error_of_the_handler(links):
    async def refuse(stream, message):
        await anext(stream)
        raise QuotaError("full")

    link, _ = await serving(links, refuse)
    with pytest.raises(QuotaError, match="full"):
        async with link.stream(Open()) as stream:
            await stream.send(Item(0))


@pytest.mark.parametrize("end", ["block", "abort", "cut", "retire", "the peer retires"])
@pytest_twisted.ensureDeferred
async def test_the_handler_is_cancelled_at_once_and_nothing_is_logged(links, log_lines, end):
    handler = Waiting()
    link, accepted = await serving(links, handler)
    async with link.stream(Open()) as stream:
        await until(lambda: handler.started)
        if end != "block":
            reading = ensureDeferred(anext(stream))
            {"abort": stream.abort, "cut": link.cut, "retire": link.retire}.get(end, accepted.retire)("enough")
            with pytest.raises(StreamError if end == "abort" else LinkLostError, match="enough"):
                await reading
    await until(lambda: handler.cancelled and not len(link.streams), 2)
    assert not [line for line in log_lines if "failed" in line]


@pytest_twisted.ensureDeferred
async def test_a_finished_upload_survives_a_graceful_close(links):
    read = []

    async def store(stream, message):
        read.extend([item async for item in stream])

    link, _ = await serving(links, store)
    stream = link.stream(Open())
    for number in range(150):
        await stream.send(Item(number))
    stream.finish()
    link.retire("done")
    await link.when_lost()
    assert len(read) == 150


@pytest_twisted.ensureDeferred
async def test_the_reason_of_an_abort_by_the_handler_reaches_the_caller(links):
    link, accepted = await serving(links, lambda stream, _: stream.abort("too slow"))
    with pytest.raises(StreamError, match="the Open stream was aborted: too slow"):
        await anext(link.stream(Open()))
    await assert_released(link, accepted)


@pytest.mark.parametrize(
    ("messages", "reason"),
    [
        ([Open], "there is no handler for Open"),
        ([], "0x90"),
        ([declared("Open", 0x90, title=str)], "Open of .* does not fit .*title"),
    ],
)
@pytest_twisted.ensureDeferred
async def test_a_stream_that_the_peer_cannot_serve_fails_with_the_reason(links, messages, reason):
    link, accepted = await links.open([*messages, Ping, Pong], {Ping: lambda *_: Pong()}, callers=MESSAGES)
    with pytest.raises(StreamError, match=reason):
        await anext(link.stream(Open()))
    await assert_released(link, accepted)


async def yields(stream, message):
    yield Item(1)


@pytest.mark.parametrize("handle", [yields, lambda *_: Item(1)])
@pytest_twisted.ensureDeferred
async def test_a_handler_that_yields_or_returns_messages_is_told_to_send_them(links, log_lines, handle):
    link, _ = await serving(links, handle)
    with pytest.raises(InternalError):
        await anext(link.stream(Open()))
    assert any("handling Open from" in line for line in log_lines)


@pytest_twisted.ensureDeferred
async def test_the_wrong_call_for_a_message_names_the_right_one(links):
    link, _ = await serving(links, Waiting())
    with pytest.raises(SchemaError, match=r"send it with link\.stream"):
        link.send(Open())
    with pytest.raises(SchemaError, match=r"send it with link\.stream"):
        await link.request(Open())
    with pytest.raises(SchemaError, match="make it a StreamRequest"):
        link.stream(Ping())
    with pytest.raises(SchemaError, match="has no ANSWER"):
        SCHEMA.extended([type("Both", (Open,), {"ANSWER": 0x91})])


@pytest_twisted.ensureDeferred
async def test_plugins_leave_half_of_the_streams_to_the_cluster(links):
    link, _ = await serving(links, Waiting(), settings={"cluster.streams_max": 8}, as_members=True)
    opened = [link.stream(Open()) for _ in range(4)]
    with pytest.raises(BusyError, match="4 streams"):
        link.stream(Open())
    assert len({link.open_stream() for _ in opened}) == 4


@pytest_twisted.ensureDeferred
async def test_unread_messages_of_a_closed_stream_do_not_count_against_the_link(links):
    async def produce(stream, message):
        for number in range(3):
            await stream.send(Item(number, bytes(1000)))

    link, accepted = await serving(links, produce)
    stream = link.stream(Open())
    await anext(stream)
    await assert_released(link, accepted)
    assert link.streams.held_bytes == 0
    assert [item.number async for item in stream] == [1, 2]
    assert link.streams.held_bytes == 0


@pytest_twisted.ensureDeferred
async def test_an_overloaded_link_aborts_the_stream_of_a_plugin_before_a_larger_one_of_the_cluster(links, monkeypatch):
    monkeypatch.setattr("hypercache.net.streams.multiplexer.STREAMS_HELD_MAX_BYTES", 10_000)
    link, _ = await links.open(MESSAGES, {Open: Waiting(), Item: lambda *_: Deferred(), Ping: lambda *_: Pong()})
    custom, other = link.stream(Open()), link.open_stream()
    await custom.send(Item(0, bytes(3000)))
    await link.request(Ping())
    for size in (8000, 0):
        link.send_on(other, Item(0, bytes(size)))
    with pytest.raises(StreamError, match="too much unhandled data"):
        await anext(custom)
    assert not other.given_up


@pytest_twisted.ensureDeferred
async def test_concurrent_senders_take_turns(links):
    async def flood(stream):
        for _ in range(2000):
            await stream.send(Item(0))

    async def produce(stream, message):
        await gatherResults([ensureDeferred(flood(stream)), ensureDeferred(stream.send(Item(1)))])

    link, _ = await serving(links, produce)
    assert [item.number async for item in link.stream(Open())].index(1) <= 33


@pytest_twisted.ensureDeferred
async def test_a_handler_that_aborts_its_stream_is_cancelled(links):
    waiting = Waiting()
    link, _ = await serving(links, lambda stream, message: stream.abort() or waiting(stream, message))
    with pytest.raises(StreamError):
        await anext(link.stream(Open()))
    assert waiting.cancelled == 1


@pytest_twisted.ensureDeferred
async def test_the_error_of_a_handler_that_has_called_finish_still_arrives(links):
    async def refuse(stream, message):
        stream.finish()
        await anext(stream)
        raise QuotaError("full")

    link, _ = await serving(links, refuse)
    with pytest.raises(QuotaError):
        async with link.stream(Open()) as stream:
            await stream.send(Item(0))


@pytest_twisted.ensureDeferred
async def test_a_block_that_has_read_after_it_has_sent_leaves_an_endless_stream(links):
    async def feed(stream, message):
        first = await anext(stream)
        while True:
            await stream.send(first)

    link, accepted = await serving(links, feed)
    async with link.stream(Open()) as stream:
        await stream.send(Item(7))
        assert await anext(stream) == Item(7)
    await assert_released(link, accepted)


@pytest_twisted.ensureDeferred
async def test_many_stalled_streams_share_a_limit_and_each_goes_on_when_it_is_read(links, monkeypatch):
    monkeypatch.setattr("hypercache.net.streams.stream.CUSTOM_WINDOWS_SHARED_BYTES", MIB)

    async def produce(stream, message):
        for number in range(30):
            await stream.send(Item(number, bytes(50_000)))

    link, accepted = await serving(links, produce)
    streams = [link.stream(Open()) for _ in range(10)]
    await until(lambda: len(accepted.streams) == 10 and not accepted.streams.ready)
    await link.request(Ping())
    assert MIB <= link.streams.held_bytes < MIB + 10 * 200_000
    for stream in streams:
        assert [item.number async for item in stream] == list(range(30))
    await assert_released(link, accepted)
    assert accepted.streams.custom_bytes == 0


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_a_fragmented_opening_message_needs_no_share_of_that_limit(links, monkeypatch):
    monkeypatch.setattr("hypercache.net.streams.stream.CUSTOM_WINDOWS_SHARED_BYTES", 0)
    large = type("Large", (declared("Large", 0x95, data=bytes),), {"OPENS_STREAM": True})
    link, _ = await links.open([large, Item], {large: lambda stream, message: stream.send(Item(len(message.data)))})
    assert await anext(link.stream(large(bytes(17 * MIB)))) == Item(17 * MIB)
