"""Converts encoding 4 of Redis' JSON module to JSON text.

A document is one CBOR item (RFC 8949), which may be in a zstd frame. An array of numbers of one type is *packed*: a tag of
RFC 8746, or a private one for bfloat16, and the little-endian numbers in a byte string.
"""

import io
import json
import math
import struct
from compression import zstd
from decimal import ROUND_HALF_UP, Context, Decimal
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.json_documents.text import DEPTH_MAX, TOO_DEEP

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

CBOR_MAX_BYTES: Final = 16 << 20
"""The limit for a document after decompression. It is the default of json.document_max."""

PACKED_MAX_COUNT: Final = 1_000_000
"""The limit for a document's packed arrays plus their 32-bit floats. Each takes about 4 µs, 10 times as long as other values."""

_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
_ZSTD_LIMITS: Final[dict[int, int]] = {zstd.DecompressionParameter.window_log_max: 25}  # 32 MiB
_FLOAT16, _FLOAT32, _BFLOAT16 = 84, 85, 1 << 16
_FORMATS: Final = {64: "B", 69: "H", 70: "I", 71: "Q", 72: "b", 77: "h", 78: "i", 79: "q", 86: "d"}
_FORMATS.update({_FLOAT16: "H", _FLOAT32: "f", _BFLOAT16: "H"})
_FLOAT32_MAX: Final = 3.4028235e38
_FLOAT32_NORMAL_MIN: Final = 2.0**-126

# Unlike msgspec, this encoder refuses byte strings.
_encode: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False, check_circular=False, separators=(",", ":")).encode


def text_of(data: bytes) -> bytes:
    """Return the JSON text of an encoded document. Raises ValueError with the reason."""
    # Most nodes never read this encoding.
    import cbor2

    data = _decompressed(data) if data.startswith(_ZSTD_MAGIC) else data
    if len(data) > CBOR_MAX_BYTES:
        raise ValueError(f"a document in encoding 4 may have {CBOR_MAX_BYTES} bytes")
    file = io.BytesIO(data)
    decoder = cbor2.CBORDecoder(file, semantic_decoders=_Tags(), max_depth=DEPTH_MAX, strict_hashable_types=True)
    try:
        value = decoder.decode()
    except cbor2.CBORDecodeError as error:
        is_too_deep = "nesting depth" in str(error)
        raise ValueError(TOO_DEEP.removeprefix("ERR ") if is_too_deep else f"invalid CBOR: {error.__cause__ or error}") from None
    if file.tell() != len(data):
        raise ValueError("invalid CBOR: data follows the document")
    try:
        return _encode(value).encode()
    except TypeError, ValueError:
        raise ValueError("it has a value that JSON lacks, such as a byte string or NaN") from None


def _decompressed(data: bytes) -> bytes:
    """Return the content of a zstd frame, up to 1 byte past the limit."""
    try:
        return zstd.ZstdDecompressor(options=_ZSTD_LIMITS).decompress(data, CBOR_MAX_BYTES + 1)
    except zstd.ZstdError as error:
        raise ValueError(str(error)) from None


class _Tags(dict[int, Any]):
    """The decoders of one document's tags. It answers for every tag, because those of cbor2 can repeat a value without limit."""

    def __init__(self) -> None:
        super().__init__()
        self._packed_count = 0

    def __missing__(self, tag: int) -> Callable[[object, bool], Sequence[float]]:
        if tag not in _FORMATS:
            raise ValueError(f"unknown tag {tag}")
        return partial(self._unpack, tag)

    def _unpack(self, tag: int, data: object, _is_key: bool) -> Sequence[float]:
        width = struct.calcsize(_FORMATS[tag])
        if not isinstance(data, bytes) or len(data) % width:
            raise ValueError("a packed array is damaged")
        count = len(data) // width
        self._packed_count += 1 + (count if tag == _FLOAT32 else 0)
        if self._packed_count > PACKED_MAX_COUNT:
            raise ValueError(f"a document may have {PACKED_MAX_COUNT} arrays of numbers and FP32 numbers in total")
        numbers = struct.unpack(f"<{count}{_FORMATS[tag]}", data)
        if tag in (_FLOAT16, _BFLOAT16):
            return list(map(partial(_short_half, tag), numbers))
        return list(map(_short_float32, numbers)) if tag == _FLOAT32 else numbers


# Redis shows a narrow float with the fewest digits that identify it, so 0.1 does not become 0.10000000149011612.

_float32: Final = struct.Struct("<f")


def _short_float32(number: float) -> float:
    exact = _float32.pack(number)
    # Rounding to 6 digits also finds any shorter form, except for subnormal numbers.
    for digits in range(6 if abs(number) >= _FLOAT32_NORMAL_MIN else 1, 10):
        short = float(f"{number:.{digits}g}")
        if abs(short) <= _FLOAT32_MAX and _float32.pack(short) == exact:
            return short
    return number


@cache
def _short_half(tag: int, bits: int) -> float:
    """Return a 16-bit float. Redis keeps all digits of a whole number, and rounds halves away from 0."""
    encoded = bits.to_bytes(2, "little")
    number: float = (struct.unpack("<e", encoded) if tag == _FLOAT16 else _float32.unpack(b"\0\0" + encoded))[0]
    if not math.isfinite(number) or number.is_integer():
        return number
    for digits in range(1, 6):
        short = float(Context(digits, ROUND_HALF_UP).plus(Decimal(number)))
        if (struct.pack("<e", short) if tag == _FLOAT16 else _bfloat16(short)) == encoded:
            return short
    return number


def _bfloat16(number: float) -> bytes:
    """Round a number to the upper half of a 32-bit float. Ties go to the even neighbor."""
    bits = int.from_bytes(_float32.pack(number), "little")
    return ((bits + 0x7FFF + (bits >> 16 & 1)) >> 16).to_bytes(2, "little")
