"""Sealed links, on which one Seal signs a whole write: no altered, replayed or forged frame is handled."""

import hmac
import random
from typing import TYPE_CHECKING, Any

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import GCM

from hypercache.net.layers.compression import CompressionFactory
from hypercache.net.peers import protocol
from hypercache.wire import Capability
from hypercache.wire.compression import Codec
from hypercache.wire.header import EXTENDED_VERSION, frame
from hypercache.wire.messages import ReplicateData, Seal
from hypercache.wire.seals import SEAL_BYTES, Sealer, Unsealer
from tests.net.peers.secured.pair import CAPABILITIES, DONE, Pair, flipped, frames_of, messages_of
from tests.net.peers.secured.test_tampering import FORGED, FRAMES_LATE_COUNT, write

if TYPE_CHECKING:
    from collections.abc import Callable

SEALED = CAPABILITIES | Capability.SEALS
KEY = bytes(range(32))
NONCES = bytes(range(64))


def writes_of(pair: Pair, count: int) -> list[bytes]:
    """Return `count` writes from the dialer, with two requests each."""
    found = []
    for number in range(count):
        pair.dialler.ask(write(2 * number))
        pair.dialler.ask(write(2 * number + 1))
        found.append(b"".join(pair.dialler.written()))
    return found


def sealed_pair(**options: Any) -> Pair:
    return Pair(capabilities=SEALED, **options).negotiate()


def test_write_has_one_seal_and_unchanged_frames() -> None:
    pair = sealed_pair()
    (written,) = writes_of(pair, 1)
    seal, *asked = messages_of(frames_of(written))
    assert (type(seal), seal.covered, asked) == (Seal, len(written) - SEAL_BYTES, [write(0), write(1)])
    pair.listener.feed_input(written)
    pair.run()
    assert (pair.listener.handled, pair.dialler.answers) == (asked, [DONE, DONE])


def test_seal_matches_the_specification() -> None:
    frames = frame(EXTENDED_VERSION, 0, b"\0")
    sealer = Sealer(KEY, NONCES, 1000)
    cipher = AES(hmac.digest(KEY, b"hypercache v2 seal" + NONCES, "sha256"))
    for sequence in range(3):
        gmac = Cipher(cipher, GCM(sequence.to_bytes(12))).encryptor()
        gmac.authenticate_additional_data(frames)
        gmac.finalize()
        assert sealer.seal(frames) == frame(EXTENDED_VERSION, 0x0A, b"\0" + len(frames).to_bytes(4) + gmac.tag) + frames


def test_links_with_the_same_session_keys_derive_different_seal_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(protocol, "Sealer", lambda key, nonces, most: Sealer(KEY, nonces, most))
    monkeypatch.setattr(protocol, "Unsealer", lambda key, nonces, most: Unsealer(KEY, nonces, most))
    sealers = [side.link.sealer for seed in (1, 2) for side in sealed_pair(seed=seed).sides]
    assert len({sealer.sign(bytes(12), b"", b"the same") for sealer in sealers}) == 4


@pytest.mark.parametrize("seed", range(20))
def test_sealed_data_round_trips_for_any_length_and_chunking(seed: int) -> None:
    rng = random.Random(seed)
    sealer, unsealer = Sealer(KEY, NONCES, 100), Unsealer(KEY, NONCES, 100)
    writes = [b"".join(frame(2, 0x80, rng.randbytes(rng.choice([1, 30, 100]))) for _ in range(rng.randint(1, 6))) for _ in range(9)]
    stream = b"".join(map(sealer.seal, writes))
    cuts = sorted(rng.sample(range(len(stream)), rng.choice([0, 5, len(stream)])))
    opened = [unsealer.open(stream[begin:end]) for begin, end in zip([0, *cuts], [*cuts, None], strict=True)]
    assert b"".join(opened) == b"".join(writes)
    assert (unsealer.error, unsealer.held) == (None, b"")


@pytest.mark.parametrize("lacking", ["dialler", "listener"])
@pytest.mark.parametrize("others", [0, 1 << 12], ids=["none", "by HMAC"])
def test_frames_are_signed_individually_if_the_peer_lacks_seals(lacking: str, others: int) -> None:
    pair = sealed_pair(**{lacking: {"capabilities": CAPABILITIES | others}})
    pair.dialler.ask(write(1))
    pair.run()
    assert pair.dialler.answers == [DONE]
    assert not any(each[5] == Seal.TYPE for sent in pair.sent.values() for each in sent)


def test_other_layers_work_within_seals() -> None:
    pair = Pair(capabilities=SEALED | Capability.COMPRESSION, layers=[CompressionFactory(Codec.ZSTD)]).negotiate()
    long = ReplicateData(1, 0, "", b"k", bytes(range(256)) * 100)
    pair.dialler.ask(long)
    written = b"".join(pair.dialler.written())
    pair.listener.feed_input(written)
    assert pair.listener.handled == [long]
    assert len(written) < 1000


@pytest.mark.parametrize("forged", [b"", FORGED["an unsigned frame"] * 2])
def test_data_in_the_same_read_as_the_handshake_end_is_verified(forged: bytes) -> None:
    pair = Pair(capabilities=SEALED)
    pair.dialler.link.negotiate()
    for source, target in (pair.sides, pair.sides[::-1], pair.sides):
        target.feed_input(b"".join(source.written()))
    pair.listener.ask(write(1))
    pair.dialler.feed_input(b"".join(pair.listener.written()) + forged)
    assert pair.dialler.handled == [write(1)]
    assert pair.dialler.is_over == bool(forged)


@pytest.mark.medium
def test_bit_flips_in_a_sealed_write_are_detected() -> None:
    size = len(writes_of(sealed_pair(), 2)[1])
    for bit in range(0, 8 * size, 3):
        pair = sealed_pair()
        first, second, *others = writes_of(pair, 4)
        changed = bytearray(second)
        changed[bit // 8] ^= 1 << bit % 8
        pair.listener.feed_input(b"".join((first, changed, *others)))
        assert pair.listener.handled == [write(0), write(1)]
        # An increased length makes the receiver wait for more data until the frame timeout.
        assert pair.listener.is_over or pair.is_over(5 * FRAMES_LATE_COUNT), bit


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda second, third, _: [third], id="dropped"),
        pytest.param(lambda second, third, _: [third, second], id="swapped"),
        pytest.param(lambda second, third, first: [first, second], id="doubled"),
        pytest.param(lambda second, third, _: [second[SEAL_BYTES:], third], id="without its seal"),
        pytest.param(lambda second, third, _: [second[:SEAL_BYTES], third], id="without its frames"),
        pytest.param(
            lambda second, third, _: [*frames_of(second)[:2], flipped(frames_of(second)[2], 200)], id="with a new checksum"
        ),
        pytest.param(lambda second, third, _: writes_of(sealed_pair(seed=2), 2)[1:], id="of another link"),
        *(pytest.param(lambda second, third, _, it=it: [it, second], id=name) for name, it in FORGED.items()),
    ],
)
def test_nothing_is_handled_from_the_first_out_of_sequence_write(change: Callable[..., list[bytes]]) -> None:
    pair = sealed_pair()
    first, second, third = writes_of(pair, 3)
    pair.listener.feed_input(b"".join((first, *change(second, third, first))))
    assert pair.listener.handled == [write(0), write(1)]
    assert pair.listener.is_over
    assert pair.listener.factory.metrics.links_broken == 1


def test_reflected_write_is_refused() -> None:
    pair = sealed_pair()
    pair.dialler.feed_input(writes_of(pair, 1)[0])
    assert (pair.dialler.handled, pair.dialler.is_over) == ([], True)


def test_incomplete_write_counts_against_the_receive_budget() -> None:
    pair = sealed_pair()
    (written,) = writes_of(pair, 1)
    pair.listener.feed_input(written[:-1])
    assert (pair.listener.handled, pair.listener.factory.budget.held) == ([], len(written) - 1)
    pair.listener.feed_input(written[-1:])
    assert (len(pair.listener.handled), pair.listener.factory.budget.held) == (2, 0)
