"""Encoding 4 of Redis' JSON module. No build of that module is available, so the payloads follow its source and RFC 8949."""

import random
import struct
from compression import zstd

import msgspec
import pytest

from hypercache.json_documents import binary
from hypercache.plugins.bundled_json import converter

FLOAT16, FLOAT32, BFLOAT16 = b"\xd8\x54", b"\xd8\x55", b"\xda\0\1\0\0"
DOCUMENT = bytes.fromhex("a3 617a 83 f6 f5 f4 6161 a1 62c3a9 63 220a00 6170 d840 42 01ff")


def text(data):
    return bytes(converter.from_rdb(4, [data]))


def packed(tag, code, *numbers):
    data = struct.pack(f"<{len(numbers)}{code}", *numbers)
    return tag + b"\x5a" + len(data).to_bytes(4, "big") + data


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (DOCUMENT, '{"z":[null,true,false],"a":{"é":"\\"\\n\\u0000"},"p":[1,255]}'),
        (zstd.compress(b"\x82\x80\xa0"), "[[],{}]"),
        (b"\xf6", "null"),
        (b"\x28", "-9"),
        (b"\x1b" + b"\xff" * 8, "18446744073709551615"),
        (b"\x3b\x7f" + b"\xff" * 7, "-9223372036854775808"),
        # A lone number is a double, which CBOR stores in the narrowest exact form.
        (bytes.fromhex("84 f93c00 f93555 fa3dcccccd fb3fb999999999999a"), "[1.0,0.333251953125,0.10000000149011612,0.1]"),
        (packed(b"\xd8\x40", "B"), "[]"),
        (packed(b"\xd8\x45", "H", 1, 65535), "[1,65535]"),
        (packed(b"\xd8\x46", "I", 1, 2**32 - 1), "[1,4294967295]"),
        (packed(b"\xd8\x47", "Q", 1, 2**64 - 1), "[1,18446744073709551615]"),
        (packed(b"\xd8\x48", "b", 1, -128), "[1,-128]"),
        (packed(b"\xd8\x4d", "h", 1, -32768), "[1,-32768]"),
        (packed(b"\xd8\x4e", "i", 1, -(2**31)), "[1,-2147483648]"),
        (packed(b"\xd8\x4f", "q", 1, -(2**63)), "[1,-9223372036854775808]"),
        (packed(b"\xd8\x56", "d", 0.1, -2), "[0.1,-2.0]"),
        (packed(FLOAT32, "f", 0.1, 1 / 3, -0.0, 1e-45, 3.4028234e38), "[0.1,0.33333334,-0.0,1e-45,3.4028235e38]"),
        (packed(FLOAT16, "e", 0.3, -3.14159, 65504, 256.25), "[0.3,-3.14,65504.0,256.3]"),
        (packed(BFLOAT16, "H", 0x3E9A, 0xC049, 0x447A), "[0.3,-3.14,1000.0]"),
    ],
)
def test_document_becomes_the_text_that_redis_shows(data, expected):
    assert text(data).decode() == expected


def test_digits_of_32_bit_floats_are_the_shortest_that_identify_them():
    import numpy as np

    numbers = np.frombuffer(random.Random(0).randbytes(8000), "<f4")
    numbers = numbers[np.isfinite(numbers)]
    assert msgspec.json.decode(text(packed(FLOAT32, "f", *numbers))) == [float(str(each)) for each in numbers]


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "invalid CBOR"),
        (b"\1\1", "data follows"),
        (b"\x9b" + b"\xff" * 8, "premature end"),
        (b"\x62\xff\xff", "invalid CBOR: 'utf-8'"),
        (b"\xa1\1\1", "map key"),
        (b"\xa1\x41k\1", "JSON lacks"),
        (b"\x41x", "JSON lacks"),
        (b"\xf7", "JSON lacks"),
        (b"\xf0", "JSON lacks"),
        (packed(FLOAT32, "f", float("nan"), float("inf")), "JSON lacks"),
        (packed(FLOAT16, "e", float("inf")), "JSON lacks"),
        (b"\x82\xd8\x1c\x80\xd8\x1d\0", "unknown tag 28"),
        (FLOAT32 + b"\x43abc", "packed array is damaged"),
        (FLOAT32 + b"\x80", "packed array is damaged"),
        (b"\x28\xb5\x2f\xfd" + b"\xff" * 20, "Zstandard"),
    ],
)
def test_damaged_document_is_refused_with_the_reason(data, reason):
    with pytest.raises(ValueError, match=reason):
        text(data)


def test_any_changed_byte_gives_a_document_or_a_reason():
    reasons = set()
    for at in range(len(DOCUMENT)):
        for byte in range(256):
            try:
                msgspec.json.decode(text(DOCUMENT[:at] + bytes((byte,)) + DOCUMENT[at + 1 :]))
            except ValueError as error:
                reasons.add(type(error))
    assert reasons == {ValueError}


@pytest.mark.parametrize("innermost", [b"\x81\0", b"\x80", packed(b"\xd8\x40", "B", 1)])
def test_document_may_have_128_levels(innermost):
    assert text(b"\x81" * 127 + innermost).count(b"[") == 128
    for above in (128, 100_000):
        with pytest.raises(ValueError, match="may have 128 levels"):
            text(b"\x81" * above + innermost)


@pytest.mark.parametrize("encode", [bytes, zstd.compress])
def test_size_is_limited_after_decompression(encode, monkeypatch):
    monkeypatch.setattr(binary, "CBOR_MAX_BYTES", 1003)
    assert len(text(encode(b"\x79\x03\xe8" + b"a" * 1000))) == 1002
    with pytest.raises(ValueError, match="may have 1003 bytes"):
        text(encode(b"\x79\x03\xe9" + b"a" * 1001))


def test_packed_arrays_and_32_bit_floats_are_limited_per_document(monkeypatch):
    monkeypatch.setattr(binary, "PACKED_MAX_COUNT", 6)
    assert text(b"\x82" + packed(FLOAT32, "f", 1, 2) * 2) == b"[[1.0,2.0],[1.0,2.0]]"
    with pytest.raises(ValueError, match="may have 6 arrays of numbers and FP32"):
        text(b"\x83" + packed(FLOAT32, "f", 1, 2) * 2 + packed(FLOAT16, "e"))
