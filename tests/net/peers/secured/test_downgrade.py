"""Handshake tampering: altered, swapped, replayed or reflected messages never establish a link."""

import random
from typing import TYPE_CHECKING, Any

import msgspec
import pytest
from twisted.python.failure import Failure

from hypercache.limits import AUTH_TIMEOUT_SECONDS
from hypercache.net.peers.lifecycle import LinkState
from hypercache.wire import Capability, encode_extended
from hypercache.wire.extension import Extension
from hypercache.wire.messages import (
    PROOF_BYTES,
    AuthProof,
    AuthResult,
    GenericError,
    Goodbye,
    Heartbeat,
    Hello,
    HelloReply,
    KeepAlive,
    ReplicateData,
    StreamReset,
    WindowUpdate,
)
from tests.net.auth.handshakes import key
from tests.net.peers.secured.pair import BODY_AT, CAPABILITIES, Pair, Side, flipped, reframed

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.wire import Message

GREETINGS: dict[str, Any] = {"Hello": Hello, "HelloReply": HelloReply}
EVIL = ReplicateData(1, 0, "", b"forged", b"by nobody")


def changed(frame: bytes, **fields: Any) -> bytes:
    """Return a Hello or HelloReply frame with the given fields changed."""
    cls = Hello if frame[5] == Hello.TYPE else HelloReply
    return msgspec.structs.replace(cls.decode_payload(frame[BODY_AT:]), **fields).encode_frame()


def on(cls: type[Message], change: Callable[[bytes], list[bytes]]) -> Callable[[Side, bytes], list[bytes]]:
    """Return a filter that applies `change` to frames of one type and passes all others."""
    return lambda side, frame: change(frame) if frame[5] == cls.TYPE else [frame]


def refused(pair: Pair) -> bool:
    """Return whether the handshake fails on both sides and the dialer gets a failure."""
    pair.negotiate()
    return pair.is_over() and pair.is_refused and [type(each) for each in pair.outcome] == [Failure]


def test_untampered_handshake_succeeds() -> None:
    pair = Pair().negotiate()
    assert all(side.is_trusted for side in pair.sides)
    assert pair.outcome == [None]


CHANGES: dict[str, dict[str, Any]] = {
    **{f"without {each.name}": {"capabilities": CAPABILITIES & ~each} for each in Capability if CAPABILITIES & each},
    **{f"with {each.name}": {"capabilities": CAPABILITIES | each} for each in Capability if not CAPABILITIES & each},
    "without any capability": {"capabilities": 0},
    "only version 1": {"highest_version": 1},
    "a lowest version of 2": {"lowest_version": 2},
    "a highest version of 3": {"highest_version": 3},
    "smaller frames": {"max_frame": 1 << 16},
    "larger frames": {"max_frame": (1 << 32) - 1},
    "another node": {"node_id": 12},
    "no node": {"node_id": 0},
    "another boot": {"boot": 2},
    "another cluster": {"cluster_id": 8},
    "no cluster": {"cluster_id": 0},
    "another role": {"node_type": 2},
    "another clock": {"clock": 1 << 60},
    "another nonce": {"nonce": bytes(32)},
    "another schema": {"schema_hash": 5},
    "another key": {"key_id": "alien"},
    "no key": {"key_id": ""},
    "another name": {"name": "evil"},
    "another address for clients": {"client_address": "10.6.6.6:6379"},
    "another address": {"cluster_address": "10.6.6.6:7379"},
}


@pytest.mark.parametrize("greeting", GREETINGS)
@pytest.mark.parametrize("what", CHANGES)
def test_altered_hello_field_fails_the_handshake(what: str, greeting: str) -> None:
    cls = GREETINGS[greeting]
    assert refused(Pair(change=on(cls, lambda frame: [changed(frame, **CHANGES[what])]), credentials=[key(), key("alien", seed=2)]))


def test_altering_both_hellos_the_same_way_fails_the_handshake() -> None:
    for name, fields in CHANGES.items():

        def lie(side: Side, frame: bytes, fields: dict[str, Any] = fields) -> list[bytes]:
            return [changed(frame, **fields)] if frame[5] in (Hello.TYPE, HelloReply.TYPE) else [frame]

        assert refused(Pair(change=lie)), name


@pytest.mark.medium
@pytest.mark.parametrize("greeting", GREETINGS)
def test_any_altered_hello_byte_fails_the_handshake(greeting: str) -> None:
    cls = GREETINGS[greeting]
    rng = random.Random(3)
    size = len(Pair().dialler.terms.hello(cls, "main").encode_frame())
    for place in range(size):
        bit = 8 * place + rng.randrange(8)
        pair = Pair(change=on(cls, lambda frame, bit=bit: [flipped(frame, bit)])).negotiate()  # type: ignore[misc]
        assert pair.is_refused, place
        assert pair.is_over(80), place


def test_trailing_hello_bytes_are_authenticated() -> None:
    for cls in (Hello, HelloReply):
        assert refused(Pair(change=on(cls, lambda frame: [reframed(frame, frame[BODY_AT:] + b"\0")])))


def test_any_altered_proof_byte_fails_the_handshake() -> None:
    for place in range(PROOF_BYTES):
        pair = Pair(change=on(AuthProof, lambda frame, bit=8 * (BODY_AT + place) + place % 8: [flipped(frame, bit)]))  # type: ignore[misc]
        assert refused(pair), place
        # The listener's proof follows the status and error code.
        start = BODY_AT + 2
        pair = Pair(change=on(AuthResult, lambda frame, bit=8 * (start + place) + place % 8: [flipped(frame, bit)]))  # type: ignore[misc]
        pair.negotiate()
        assert not pair.dialler.is_trusted
        assert not pair.listener.handled
        assert pair.dialler.is_over


def test_a_refusal_cannot_be_made_a_success() -> None:
    def bless(side: Side, frame: bytes) -> list[bytes]:
        return [AuthResult(0, 0, frame[BODY_AT + 2 :]).encode_frame()] if frame[5] == AuthResult.TYPE else [frame]

    assert refused(Pair(change=bless, listener={"credentials": [key(seed=2)]}))


def test_hellos_of_two_connections_cannot_be_swapped() -> None:
    for cls in (Hello, HelloReply):
        one, other = Pair(seed=1), Pair(seed=2)
        for pair in (one, other):
            pair.dialler.link.negotiate().addErrback(lambda failure: None)
        kept = [pair.dialler.written() for pair in (one, other)]
        for pair, hello in zip((one, other), reversed(kept) if cls is Hello else kept, strict=True):
            pair.listener.feed_input(hello[0])
        replies = [pair.listener.written() for pair in (one, other)]
        for pair, reply in zip((one, other), reversed(replies) if cls is HelloReply else replies, strict=True):
            pair.dialler.feed_input(reply[0])
            pair.run()
        for pair in (one, other):
            assert pair.is_over()
            assert pair.is_refused


def test_listener_refuses_a_replayed_handshake() -> None:
    recorded = Pair(seed=1).negotiate()
    hello, proof = recorded.sent[5]
    recorded.dialler.ask(EVIL)
    (request,) = recorded.dialler.written()
    for data in ([hello, proof, request], [hello + proof + request]):
        fresh = Pair(seed=2)
        for each in data:
            fresh.listener.feed_input(each)
        assert fresh.is_refused
        fresh.clock.pump([0.5] * 4)
        assert fresh.listener.is_gone
        assert fresh.is_refused


def test_dialer_refuses_a_replayed_handshake() -> None:
    reply, result = Pair(seed=1).negotiate().sent[9]
    fresh = Pair(seed=2)
    fresh.dialler.link.negotiate().addBoth(fresh.outcome.append)
    assert fresh.dialler.written()
    fresh.dialler.feed_input(reply + result)
    assert fresh.dialler.is_over
    assert fresh.is_refused


def test_hello_reply_before_hello_closes_the_link() -> None:
    reply, _ = Pair(seed=1).negotiate().sent[9]
    fresh = Pair(seed=2)
    fresh.dialler.feed_input(reply)
    assert fresh.dialler.is_gone


def test_dialer_refuses_its_own_reflected_messages() -> None:
    """Reflect its Hello (unchanged or as a HelloReply), and its proof as the listener's."""

    def reflect(side: Side, frame: bytes) -> list[bytes]:
        if frame[5] == AuthProof.TYPE:
            return [AuthResult(0, 0, frame[BODY_AT:]).encode_frame()]
        return [reframed(frame, message_type=HelloReply.TYPE)]

    for change in (reflect, lambda side, frame: [frame]):
        pair = Pair()
        pair.dialler.link.negotiate().addBoth(pair.outcome.append)
        for _ in range(3):
            for frame in pair.dialler.written():
                for each in change(pair.dialler, frame):
                    pair.dialler.feed_input(each)
        assert pair.dialler.is_over
        assert pair.is_refused


def test_listener_refuses_its_own_reflected_proof() -> None:
    """The listener sends its proof only after the dialer's, and that proof is not valid on another connection."""
    victim = Pair(seed=1).negotiate()
    _, result = victim.sent[9]
    fresh = Pair(seed=1)
    fresh.listener.feed_input(victim.sent[5][0])
    assert fresh.listener.written() == [victim.sent[9][0]], "the same nonces, so that the role alone makes the difference"
    fresh.listener.feed_input(AuthProof(result[BODY_AT + 2 :]).encode_frame())
    assert fresh.is_refused
    fresh.clock.pump([0.5] * 4)
    assert fresh.listener.is_over


INJECTED: dict[str, bytes] = {
    "a write": EVIL.encode_frame(),
    "a heartbeat": Heartbeat(5, 1, 1).encode_frame(),
    "an extended write": encode_extended(EVIL, Extension(1)),
    "an extended answer": encode_extended(Heartbeat(5, 1, 1), Extension(1, reply=True)),
    "an extended keep-alive": encode_extended(KeepAlive()),
    "an extended goodbye": encode_extended(Goodbye(0, "")),
    "an extended credit": encode_extended(WindowUpdate(1, 1, 1)),
    "an extended reset": encode_extended(StreamReset(1, 1, "")),
    "an extended write on a stream": encode_extended(EVIL, Extension(1, stream=2)),
    "a goodbye": Goodbye(0, "").encode_frame(),
    "a credit": WindowUpdate(1, 1, 1).encode_frame(),
    "an error": GenericError(7, 0, "").encode_frame(),
    "garbage": b"no frame",
    "another Hello": Hello(1, 2, 0, 6, 1, 7, 1, 0, bytes(32), 1 << 20, 0, "main", "", "", "").encode_frame(),
    "another HelloReply": HelloReply(1, 2, 0, 6, 1, 7, 1, 0, bytes(32), 1 << 20, 0, "main", "", "", "").encode_frame(),
    "a proof": AuthProof(bytes(32)).encode_frame(),
    "a success": AuthResult(0, 0, bytes(32)).encode_frame(),
    "an unknown type": reframed(EVIL.encode_frame(), message_type=0xEE),
    "an unknown version": reframed(EVIL.encode_frame(), version=9),
}
HANDSHAKE: dict[str, Any] = {"Hello": Hello, "HelloReply": HelloReply, "AuthProof": AuthProof, "AuthResult": AuthResult}


@pytest.mark.parametrize("what", INJECTED)
@pytest.mark.parametrize("before", HANDSHAKE)
def test_frames_injected_during_the_handshake_are_not_handled(before: str, what: str) -> None:
    """Inject before each handshake message, in the same read or in a separate one."""
    for together in (False, True):

        def put_in(side: Side, frame: bytes, together: bool = together) -> list[bytes]:
            if frame[5] != HANDSHAKE[before].TYPE:
                return [frame]
            return [INJECTED[what] + frame] if together else [INJECTED[what], frame]

        pair = Pair(change=put_in)
        pair.negotiate()
        assert not pair.listener.handled
        assert not pair.dialler.handled
        for side in pair.sides:
            if side.is_trusted:
                # The injection had no effect on this side, but the peer may have closed. A request must fail or get the correct
                # response.
                side.ask(Heartbeat(side.node_id, 7, 1))
        pair.run()
        assert pair.is_over() or all(side.is_trusted for side in pair.sides)
        for side in pair.sides:
            assert side.handled in ([], [Heartbeat(5, 7, 1)], [Heartbeat(9, 7, 1)])


def test_unfinished_handshake_times_out() -> None:
    for last, stays in ((Hello, LinkState.HANDSHAKING), (HelloReply, LinkState.HANDSHAKING), (AuthProof, LinkState.AUTHENTICATING)):
        pair = Pair(change=on(last, lambda frame: [])).negotiate()
        assert pair.dialler.link.state is stays
        assert pair.is_over(AUTH_TIMEOUT_SECONDS + 4)
        assert pair.is_refused


def test_urgent_frame_does_not_overtake_the_handshake() -> None:
    """A heartbeat sent as soon as the link is trusted follows the AuthResult."""

    pair = Pair()
    changed_to = pair.listener.factory.changed

    def beat_at_once(link: Any) -> None:
        changed_to(link)
        if link.state is LinkState.CONNECTED and not link.dialled:
            pair.listener.ask(Heartbeat(9, 1, 1))

    pair.listener.factory.changed = beat_at_once  # type: ignore[method-assign]
    pair.negotiate()
    assert all(side.is_trusted for side in pair.sides)
    assert pair.dialler.handled == [Heartbeat(9, 1, 1)]
