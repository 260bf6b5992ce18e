"""Messages arrive unchanged and in order, or are refused: for generated declarations, values and sizes, on real links."""

import random
import time
from functools import partial

import msgspec
import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred, DeferredQueue, gatherResults
from twisted.internet.task import deferLater

from hypercache.errors import MessageTooLargeError
from hypercache.limits import KIB, MIB
from hypercache.net.auth.keyfile import add_key
from hypercache.net.streams.stream import FINISHED
from hypercache.wire import kinds
from tests.certificates import TestAuthority
from tests.framework.custom_links import declared
from tests.net.auth.handshakes import CLUSTER, key

FRAME = 8 * KIB
MESSAGE = 1 * MIB


def random_type(rng, depth=0):
    """Return an annotation, and a function that returns a value for it."""
    scalars = [
        (int, lambda: rng.choice((0, -1, 1 << 63, -(1 << 63), rng.getrandbits(40)))),
        (float, lambda: rng.choice((0.1, -1e300, float("inf")))),
        (str, lambda: "é\0😀"[: rng.randrange(4)]),
        (bytes, lambda: rng.randbytes(rng.randrange(4))),
        (bool, lambda: rng.random() < 0.5),
    ]
    if depth == 2 or rng.random() < 0.5:
        return rng.choice(scalars)
    kind, value = random_type(rng, depth + 1)
    nested = msgspec.defstruct("Nested", [("inner", kind)])
    return rng.choice(
        [
            (list[kind], lambda: [value() for _ in range(rng.randrange(3))]),
            (dict[int, kind], lambda: {rng.randrange(9): value() for _ in range(rng.randrange(3))}),
            (kind | None, lambda: rng.choice((None, value()))),
            (nested, lambda: nested(value())),
        ]
    )


def random_declaration(rng):
    """Return parts, named fields, and a function for the value of each field. The field ``data`` makes a message large."""
    parts, named, values = [], {}, {}
    style = rng.choice(("parts", "named", "both"))
    if style != "named":
        for index in range(rng.randrange(3)):
            size = rng.choice((1, 2, 4, 8))
            parts.append(kinds.Number(name=f"number{index}", size=size))
            values[f"number{index}"] = partial(rng.getrandbits, 8 * size)
        parts += [kinds.length("data", 4), kinds.short_text("words"), kinds.blob("data")]
        values["words"] = lambda: "é" * rng.randrange(100)
        if rng.random() < 0.5:
            parts.append(kinds.trailing_flag("is_last"))
            values["is_last"] = lambda: rng.random() < 0.5
    else:
        named["data"] = bytes
    for index in range(0 if style == "parts" else rng.randrange(1, 4)):
        kind, values[f"field{index}"] = random_type(rng)
        named[f"field{index}"] = (kind, None)
    return parts, named, values


def random_size(rng):
    return rng.choice((0, rng.randrange(100), FRAME + rng.randrange(-200, 20), rng.randrange(MESSAGE // 2), MESSAGE + 1))


def random_settings(rng, directory):
    settings = {"cluster.max_frame": MESSAGE, "compression.codec": rng.choice(("off", "zstd", "lz4"))}
    if rng.random() < 0.5:
        add_key(directory / "keys", key(valid_from=time.time() - 100, valid_to=time.time() + 1000))
        signature = rng.choice(("aes-gmac", "hmac-sha256"))
        settings |= {"security.auth": "hmac", "security.key_file": directory / "keys", "security.signature": signature}
    if rng.random() < 0.5:
        files = TestAuthority(directory).node(1)
        settings |= {"node.id": 1, "cluster.id": CLUSTER, "cluster_tls.ca": files.ca}
        settings |= {"cluster_tls.certificate": files.certificate, "cluster_tls.key": files.key}
    if rng.random() < 0.5:
        settings |= {"rate.per_second": 20_000, "rate.burst": 30}
    return settings


async def until_there_is_room(stream):
    while stream.full:
        await deferLater(reactor, 0)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(16))
@pytest_twisted.ensureDeferred
async def test_what_is_sent_arrives_in_order_or_is_refused(links, tmp_path, monkeypatch, seed):
    monkeypatch.setattr("hypercache.net.peers.protocol.TRANSFER_MIN_BYTES", FRAME)
    rng = random.Random(seed)
    parts, named, values = random_declaration(rng)
    note, request, response = (
        declared(name, 0x90 + index, *parts, answer=0x92 if name == "Request" else -1, **named)
        for index, name in enumerate(("Note", "Request", "Response"))
    )
    arrived = {0: []}

    def take(context, message):
        stream = context.stream
        arrived.setdefault(stream.stream_id if stream else 0, []).append(message)
        if stream is not None:
            stream.on_end = lambda code: (arrived[stream.stream_id].append(code), stream.finish())
        result = response(*msgspec.structs.astuple(message)) if type(message) is request else None
        return rng.choice((result, deferLater(reactor, 0, lambda: result)))

    handlers, settings = {note: take, request: take}, random_settings(rng, tmp_path)
    link, _ = await links.open([note, request, response], handlers, settings=settings, as_members=seed % 2 == 0)
    streams = [link.open_stream() for _ in range(2)]
    sent, outcomes = {0: []}, []
    for _ in range(40):
        way, size = rng.choice((note, request, *streams)), random_size(rng)
        data = rng.choice((bytes(size), rng.randbytes(size)))
        message = (request if way is request else note)(data=data, **{name: value() for name, value in values.items()})
        try:
            if way is note:
                link.send(message)
            elif way is request:
                outcome = link.request(message)
                if outcome.called:
                    await outcome
                outcomes.append((outcome, response(*msgspec.structs.astuple(message))))
            else:
                await until_there_is_room(way)
                link.send_on(way, message)
        except MessageTooLargeError:
            assert size > MESSAGE
        else:
            sent.setdefault(way.stream_id if way in streams else 0, []).append(message)
        if rng.random() < 0.2:
            await deferLater(reactor, 0)
    ends = [Deferred() for _ in streams]
    for stream, end in zip(streams, ends, strict=True):
        stream.on_end = end.callback
        stream.finish()
        if stream.stream_id in sent:
            sent[stream.stream_id].append(FINISHED)
    assert await gatherResults(ends).addTimeout(20, reactor) == [FINISHED] * len(streams)
    for outcome, expected in outcomes:
        assert await outcome == expected
    link.retire("done")
    await link.when_lost()
    assert arrived == sent


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_stream_waits_while_its_large_message_is_not_handled(links):
    item, ping, pong = declared("Item", 0x90, data=bytes), declared("Ping", 0xA0, answer=0xA1), declared("Pong", 0xA1)
    handling = DeferredQueue()

    def take(context, message):
        handling.put([handled := Deferred()])
        return handled

    link, _ = await links.open([item, ping, pong], {item: take, ping: lambda *_: pong()})
    stream = link.open_stream()
    for _ in range(2):
        await until_there_is_room(stream)
        link.send_on(stream, item(bytes(17 * MIB)))
    [first] = await handling.get()
    while stream.can_send:
        await link.request(ping())
    for _ in range(3):
        await link.request(ping())
    assert (stream.can_send, stream.full, handling.pending) == (False, True, [])
    first.callback(None)
    [second] = await handling.get().addTimeout(20, reactor)
    second.callback(None)
