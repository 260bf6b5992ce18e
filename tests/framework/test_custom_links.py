"""Application-defined messages over the peer protocol."""

import gc
import socket
import time
from typing import ClassVar

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hypercache import Message, connect, listen
from hypercache.errors import (
    AuthenticationError,
    ConfigurationError,
    HandlerError,
    HyperCacheError,
    InternalError,
    LinkLostError,
    RefusedError,
)
from hypercache.net.auth.keyfile import add_key
from hypercache.net.layers.signing import SigningLayer
from hypercache.net.streams.stream import FINISHED
from hypercache.wire.kinds import Part, blob, length, u16
from tests.certificates import TestAuthority
from tests.net.auth.handshakes import CLUSTER, key


class OutOfRangeError(HandlerError):
    def __init__(self, value, limit):
        super().__init__(f"{value} is above {limit}")


class FarOutOfRangeError(OutOfRangeError):
    pass


class UndeclaredError(HandlerError):
    pass


class Add(Message, frozen=True):
    TYPE: ClassVar[int] = 0x90
    ANSWER: ClassVar[int] = 0x91
    ERRORS: ClassVar[tuple[type[Exception], ...]] = (OutOfRangeError,)
    PARTS: ClassVar[tuple[Part, ...]] = (u16("one"), u16("other"))
    one: int
    other: int


class Sum(Message, frozen=True):
    TYPE: ClassVar[int] = 0x91
    PARTS: ClassVar[tuple[Part, ...]] = (length("text", 4), blob("text"))
    text: bytes


def add(context, message):
    return Sum(b"%d" % (message.one + message.other))


async def add_later(context, message):
    await deferLater(reactor, 0.01)
    return add(context, message)


@pytest.fixture(scope="module", autouse=True)
def _collect_links():
    """Links that a test has left to the garbage collector would reconnect to the ports of later tests."""
    yield
    gc.collect()


@pytest.fixture
def serve():
    ports = []

    async def serve(handle, **settings):
        ports.append(await listen("127.0.0.1:0", [Add, Sum], {Add: handle}, settings))
        return ports[-1]

    yield serve
    for port in ports:
        pytest_twisted.blockon(port.stop())


@pytest.mark.parametrize("handle", [add, add_later])
@pytest_twisted.ensureDeferred
async def test_requests_are_answered_by_functions_and_by_coroutines(serve, handle):
    port = await serve(handle)
    link = await connect(port.address, [Add, Sum])
    assert await link.request(Add(1, 2)) == Sum(b"3")
    link.retire("done")
    await link.when_lost()
    with pytest.raises(LinkLostError):
        await link.request(Add(1, 2))


@pytest_twisted.ensureDeferred
async def test_either_side_can_send_requests(serve):
    async def ask_back(context, message):
        answer = await context.link.request(Add(message.one, 10))
        return Sum(answer.text + b"!")

    port = await serve(ask_back)
    link = await connect(port.address, [Add, Sum], {Add: add})
    assert await link.request(Add(5, 0)) == Sum(b"15!")


@pytest_twisted.ensureDeferred
async def test_handler_exception_is_a_refusal_and_the_link_stays_up(serve):
    port = await serve(lambda context, message: add(context, message) if message.one else 1 / 0)
    link = await connect(port.address, [Add, Sum])
    with pytest.raises(RefusedError):
        await link.request(Add(0, 1))
    assert await link.request(Add(1, 1)) == Sum(b"2")


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("raised", "cls", "text"),
    [
        (OutOfRangeError(3, 2), OutOfRangeError, "3 is above 2"),
        (FarOutOfRangeError(9, 2), OutOfRangeError, "9 is above 2"),
        (UndeclaredError("a: b"), HandlerError, "a: b"),
        (HandlerError("x" + "é" * 70_000), HandlerError, "xé{442}"),
        (KeyError("secret"), InternalError, "the peer refused with 0x0007: internal error, reference [0-9a-f]{8}"),
    ],
)
@pytest_twisted.ensureDeferred
async def test_caller_gets_the_declared_class_and_never_the_text_of_an_unexpected_exception(serve, is_async, raised, cls, text):
    def refuse(context, message):
        raise raised

    async def refuse_later(context, message):
        await deferLater(reactor, 0)
        raise raised

    port = await serve(refuse_later if is_async else refuse)
    link = await connect(port.address, [Add, Sum], settings={"cluster.max_frame": 1024})
    with pytest.raises(RefusedError, match=f"^{text}$") as caught:
        await link.request(Add(0, 1))
    assert type(caught.value) is cls
    assert caught.value.code == (7 if cls is InternalError else 0x010A)
    link.lose("done")


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_link_requires_the_key_and_frames_are_signed(serve, tmp_path):
    now = time.time()
    for name in ("own", "other"):
        add_key(tmp_path / name, key(valid_from=now - 100, valid_to=now + 1000, seed=len(name)))
    keys = {name: {"security.auth": "hmac", "security.key_file": tmp_path / name} for name in ("own", "other")}
    port = await serve(add, **keys["own"])
    link = await connect(port.address, [Add, Sum], settings=keys["own"])
    assert await link.request(Add(1, 2)) == Sum(b"3")
    assert link.key_id == "main"
    with pytest.raises(AuthenticationError):
        await connect(port.address, [Add, Sum], settings=keys["other"])
    with pytest.raises(HyperCacheError):
        # A dialer without authentication has a link until the listener finds that it has no key.
        await (await connect(port.address, [Add, Sum])).request(Add(1, 2))


@pytest_twisted.ensureDeferred
async def test_links_run_over_tls(serve, tmp_path):
    authority = TestAuthority(tmp_path)

    def secured(node_id):
        files = authority.node(node_id)
        return {
            "node.id": node_id,
            "cluster.id": CLUSTER,
            "cluster_tls.certificate": files.certificate,
            "cluster_tls.key": files.key,
            "cluster_tls.ca": files.ca,
        }

    port = await serve(add, **secured(1))
    link = await connect(port.address, [Add, Sum], settings=secured(2))
    assert link.secure
    assert await link.request(Add(1, 2)) == Sum(b"3")


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_streams_carry_long_transfers(serve):
    parts, whole = [], Deferred()

    def take(context, message):
        parts.append(message.one)
        context.stream.on_end = whole.callback

    port = await serve(take)
    link = await connect(port.address, [Add, Sum])
    stream = link.open_stream()
    for number in range(50):
        link.send_on(stream, Add(number, 0))
    stream.finish()
    assert await whole == FINISHED
    assert parts == list(range(50))


@pytest_twisted.ensureDeferred
async def test_listen_errors_name_their_cause():
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(ConfigurationError, match="cannot listen on"):
        await listen(f"127.0.0.1:{taken.getsockname()[1]}", [Add, Sum], {Add: add})
    with pytest.raises(ConfigurationError, match="without any protection"):
        await listen("0.0.0.0:0", [Add, Sum], {Add: add})
    with pytest.raises(ConfigurationError, match="unknown setting cluster"):
        await listen("127.0.0.1:0", [Add, Sum], {Add: add}, {"cluster.silense": 3})


@pytest.mark.parametrize("listener", ["aes-gmac", "hmac-sha256"])
@pytest.mark.parametrize("dialer", ["aes-gmac", "hmac-sha256"])
@pytest_twisted.ensureDeferred
async def test_each_frame_has_an_hmac_if_either_side_selects_it(serve, tmp_path, monkeypatch, listener, dialer):
    add_key(tmp_path / "keys", key(valid_from=time.time() - 100, valid_to=time.time() + 1000))
    settings = {"security.auth": "hmac", "security.key_file": tmp_path / "keys"}
    signed, send = [], SigningLayer.send
    monkeypatch.setattr(
        SigningLayer, "send", lambda layer, frames: (signed.extend(kind for kind, _ in frames), send(layer, frames))
    )
    port = await serve(add, **settings, **{"security.signature": listener})
    link = await connect(port.address, [Add, Sum], settings={**settings, "security.signature": dialer})
    assert await link.request(Add(1, 2)) == Sum(b"3")
    uses_hmac = "hmac-sha256" in (listener, dialer)
    assert ({Add.TYPE, Sum.TYPE} <= set(signed), link.sealer is None) == (uses_hmac, uses_hmac)
