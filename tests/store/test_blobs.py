"""Blobs behave like a bytearray, and their patches reproduce every change."""

import random
import struct

import pytest

from hypercache.errors import MalformedMessageError
from hypercache.resp.murmur import murmur64
from hypercache.values import Encoded, decoded, encoded
from hypercache.values.blobs import Blob, patched

SPLICE = b"\xff" * 4


@pytest.mark.parametrize("seed", range(5))
def test_patches_reproduce_random_changes_and_copies_stay_unchanged(seed: int) -> None:
    rng, blob, model, replica = random.Random(seed), Blob("test"), bytearray(), None
    for _ in range(300):
        snapshot, before = blob.copy(), bytes(model)
        for _ in range(rng.randrange(4)):
            if not model or rng.random() < 0.3:
                size = rng.choice((1, 4095, 4096, 4097, 8192, rng.randrange(1, 20_000)))
                blob.resize(size)
                model[:] = model[:size].ljust(size, b"\0")
            offset = rng.randrange(len(model))
            if rng.random() < 0.5:
                offset = rng.choice((offset, offset, offset & ~4095, len(model)))
                length, data = min(rng.choice((0, 3, 5000, 10**6)), len(model) - offset), rng.randbytes(rng.choice((0, 3, 4097)))
                blob.splice(offset, length, data)
                model[offset : offset + length] = data
                continue
            data = rng.randbytes(min(rng.choice((1, 8, 9000)), len(model) - offset))
            blob.write(offset, data)
            model[offset : offset + len(data)] = data
            assert (blob.read(offset, len(data)), blob[offset]) == (data, data[0])
        if blob.skip_complete_patch():
            replica = blob.copy()
        replica = patched(replica, "test", blob.take_patch())
        assert replica.read(0, len(replica)) == blob.read(0, len(blob)) == model
        assert snapshot.read(0, len(snapshot)) == before
        if model and rng.random() < 0.2:
            blob = decoded(encoded(blob))


def test_access_outside_of_the_blob_raises() -> None:
    blob = Blob("test", 10)
    for access in (
        lambda: blob[10],
        lambda: blob[-1],
        lambda: blob.read(5, 6),
        lambda: blob.write(9, b"xx"),
        lambda: blob.splice(9, 2, b""),
    ):
        with pytest.raises(IndexError):
            access()


@pytest.mark.parametrize(
    ("name", "patch"),
    [
        ("test", b"x"),
        ("test", struct.pack(">4sIIIII", SPLICE, 9, 2, 0, 8, 8)),
        ("test", struct.pack(">4sIIIII", SPLICE, 0, 2, 0, 9, 9)),
        ("test", struct.pack(">4sIIIII", SPLICE, 0, 2, 99, 8, 8)),
        ("test", struct.pack(">II", 11, 11)),
        ("other", struct.pack(">II", 10, 10)),
        ("test", struct.pack(">IIIIcIIc", 10, 10, 0, 1, b"x", 10, 1, b"x")),
        ("test", struct.pack(">IIIIc", 10, 10, 0, 2, b"x")),
    ],
)
def test_patch_that_does_not_fit_changes_nothing(name: str, patch: bytes) -> None:
    blob = Blob("test", 10)
    with pytest.raises(MalformedMessageError):
        patched(blob, name, patch)
    assert blob.read(0, len(blob)) == bytes(10)


@pytest.mark.parametrize("data", [b"", b"\x04test", b"\x00x", b"\x02\r\nx", b"\x09test"])
def test_blob_without_content_or_valid_name_is_rejected(data: bytes) -> None:
    with pytest.raises(MalformedMessageError):
        decoded(Encoded(b"\x08" + data))


def test_murmur64_passes_the_verification_of_smhasher() -> None:
    hashes = b"".join([murmur64(bytes(range(length)), 256 - length).to_bytes(8, "little") for length in range(256)])
    assert murmur64(hashes, 0) & 0xFFFFFFFF == 0x1F0D3804
