"""Large messages on custom links."""

import random
import time
from typing import ClassVar

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import DeferredQueue, gatherResults

from hypercache import Message, Node, connect, listen
from hypercache.errors import BusyError, MessageTooLargeError, RefusedError
from hypercache.limits import KIB, MIB
from hypercache.net.auth.keyfile import add_key
from hypercache.wire import ErrorCode
from hypercache.wire.kinds import Part, blob, length, u32
from tests.certificates import TestAuthority
from tests.net.auth.handshakes import CLUSTER, key

LARGE = 17 * MIB
PATTERN = random.Random(1).randbytes(100_003)


class Exchange(Message, frozen=True):
    """Sends data and asks for ``wanted`` bytes."""

    TYPE: ClassVar[int] = 0x90
    ANSWER: ClassVar[int] = 0x91
    PARTS: ClassVar[tuple[Part, ...]] = (u32("wanted"), length("data", 4), blob("data"))
    wanted: int
    data: bytes


class Data(Message, frozen=True):
    TYPE: ClassVar[int] = 0x91
    PARTS: ClassVar[tuple[Part, ...]] = (length("data", 4), blob("data"))
    data: bytes


class Note(Message, frozen=True):
    TYPE: ClassVar[int] = 0x92
    PARTS: ClassVar[tuple[Part, ...]] = (length("data", 4), blob("data"))
    data: bytes


MESSAGES = [Exchange, Data, Note]


def data(size):
    return (PATTERN * (size // len(PATTERN) + 1))[:size]


class Pair:
    """A port and a link to it. Both sides put the data that they receive into one queue."""

    def __init__(self):
        self.received = DeferredQueue()

    async def open(self, listener=None, dialer=None):
        handlers = {Exchange: self.exchange, Note: lambda context, note: self.received.put(note.data)}
        self.port = await listen("127.0.0.1:0", MESSAGES, handlers, listener)
        self.link = await connect(self.port.address, MESSAGES, handlers, dialer)
        assert await self.link.request(Exchange(1, b"")) == Data(data(1))
        [self.accepted] = self.port.links

    def exchange(self, context, message):
        if message.data:
            self.received.put(message.data)
        return Data(data(message.wanted))

    async def has_received(self, size):
        return await self.received.get().addTimeout(20, reactor) == data(size)

    async def is_still_connected(self):
        return await self.link.request(Exchange(1, b"")) == Data(data(1)) and self.port.links == [self.accepted]


@pytest.fixture
def pair():
    pair = Pair()
    yield pair
    pair.link.lose("the test is over")
    pytest_twisted.blockon(pair.port.stop())


def security(kind, folder):
    """Return the settings of the listener and of the dialer."""
    if kind == "plain":
        return {}, {}
    if kind == "tls":
        authority = TestAuthority(folder)
        return tuple(
            {"node.id": number, "cluster.id": CLUSTER}
            | {f"cluster_tls.{name}": getattr(files, name) for name in ("certificate", "key", "ca")}
            for number, files in ((1, authority.node(1)), (2, authority.node(2)))
        )
    add_key(folder / "keys", key(valid_from=time.time() - 100, valid_to=time.time() + 1000))
    return ({"security.auth": "hmac", "security.key_file": folder / "keys", "security.signature": kind},) * 2


async def large_request(pair, link):
    await link.request(Exchange(0, data(LARGE)))
    return await pair.has_received(LARGE)


async def large_response(pair, link):
    return await link.request(Exchange(LARGE, b"")) == Data(data(LARGE))


async def large_one_way_message(pair, link):
    link.send(Note(data(LARGE)))
    return await pair.has_received(LARGE)


@pytest.mark.medium
@pytest.mark.parametrize("transfer", [large_request, large_response, large_one_way_message])
@pytest.mark.parametrize("kind", ["plain", "tls", "aes-gmac", "hmac-sha256"])
@pytest_twisted.ensureDeferred
async def test_message_of_17_mib_arrives(pair, tmp_path, kind, transfer):
    await pair.open(*security(kind, tmp_path))
    assert await transfer(pair, pair.link)
    if kind == "plain":
        assert await transfer(pair, pair.accepted)
    assert await pair.is_still_connected()


@pytest.mark.medium
@pytest.mark.parametrize("limited", ["listener", "dialer"])
@pytest.mark.parametrize(("limit", "kind"), [(100 * KIB, "hmac-sha256"), (LARGE, "plain")])
@pytest_twisted.ensureDeferred
async def test_lower_limit_of_the_two_sides_applies_and_the_link_stays_up(pair, tmp_path, limited, limit, kind):
    settings = dict(zip(("listener", "dialer"), security(kind, tmp_path), strict=True))
    await pair.open(**settings | {limited: settings[limited] | {"cluster.max_frame": limit}})
    for link in (pair.link, pair.accepted):
        with pytest.raises(MessageTooLargeError, match=f"exceeds the {limit} "):
            await link.request(Exchange(0, data(limit)))
        with pytest.raises(MessageTooLargeError, match=f"exceeds the {limit} "):
            link.send(Note(data(limit)))
        with pytest.raises(RefusedError, match=f"exceeds the limit of {limit} ") as caught:
            await link.request(Exchange(limit, b""))
        assert caught.value.code == ErrorCode.MESSAGE_TOO_LARGE
    assert await pair.link.request(Exchange(limit - 20, data(limit - 20))) == Data(data(limit - 20))
    assert await pair.is_still_connected()


@pytest_twisted.ensureDeferred
async def test_receiver_enforces_its_limit_if_the_sender_does_not(pair):
    await pair.open(dialer={"cluster.max_frame": MIB})
    pair.accepted.max_message = 2 * MIB  # A node knows only the limit between members.
    for too_large in (pair.link.request(Exchange(MIB + 1, b"")), pair.accepted.request(Exchange(0, data(MIB + 1)))):
        with pytest.raises(RefusedError, match=f"exceeds the limit of {MIB} "):
            await too_large
    assert not pair.received.pending
    assert await pair.is_still_connected()


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_large_requests_and_responses_in_flight_do_not_block_each_other(pair):
    await pair.open()
    size = 6 * MIB
    responses = await gatherResults([pair.link.request(Exchange(size, data(size))) for _ in range(10)], consumeErrors=True)
    assert [len(response.data) for response in responses] == [size] * 10


@pytest.mark.medium
@pytest.mark.parametrize("side", ["link", "accepted"])
@pytest_twisted.ensureDeferred
async def test_graceful_close_delivers_a_large_message_first(pair, side):
    await pair.open()
    link = getattr(pair, side)
    link.send(Note(data(LARGE)))
    link.retire("done")
    assert await pair.has_received(LARGE)
    await link.when_lost().addTimeout(3, reactor)


@pytest.mark.medium
@pytest.mark.parametrize("size", [10, LARGE])
@pytest_twisted.ensureDeferred
async def test_graceful_close_delivers_the_first_message_of_a_stream(pair, size):
    await pair.open()
    stream = pair.link.open_stream()
    pair.link.send_on(stream, Note(data(size)))
    stream.finish()
    pair.link.retire("done")
    assert await pair.has_received(size)
    await pair.link.when_lost().addTimeout(3, reactor)


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_queue_of_large_messages_is_limited(pair, monkeypatch):
    monkeypatch.setattr("hypercache.net.peers._lanes.LANE_LARGE_MAX_BYTES", LARGE)
    await pair.open()
    pair.link.send(Note(data(LARGE)))
    with pytest.raises(BusyError, match="large messages"):
        pair.link.send(Note(data(LARGE)))
    assert await pair.has_received(LARGE)
    assert await large_one_way_message(pair, pair.link)


@pytest_twisted.ensureDeferred
async def test_node_is_not_sent_fragments_which_it_accepts_only_from_members(tmp_path):
    node = Node({"node.data_dir": tmp_path})
    await node.start()
    try:
        link = await connect(node.address, MESSAGES)
        with pytest.raises(MessageTooLargeError, match=f"exceeds the {16 * MIB} "):
            await link.request(Exchange(0, data(LARGE)))
        link.lose("done")
    finally:
        await node.stop()
