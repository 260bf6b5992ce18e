"""Compression of frame bodies as one zstd or LZ4 frame (wire-protocol.md, section 3)."""

from compression import zstd
from enum import IntEnum
from typing import Any, Final

import lz4.frame

from hypercache.errors import MalformedMessageError
from hypercache.wire._limits import COMPRESSION_WINDOW_MAX_BYTES

_ZSTD_LEVEL: Final = 1
"""Compresses 64 KiB of JSON to 14% in 85 µs. Level 3 is no smaller and takes 100 µs; level -5 gives 25% in 65 µs."""

_ZSTD_LIMITS: Final[dict[int, int]] = {zstd.DecompressionParameter.window_log_max: COMPRESSION_WINDOW_MAX_BYTES.bit_length() - 1}

_LZ4_LEVEL: Final = 0
"""Gives 25% in 47 µs. Levels from 3 up give 20% in 430 µs."""


class Codec(IntEnum):
    """The codecs by their number on the wire."""

    ZSTD = 1
    LZ4 = 2


class Deflater:
    """Compresses bodies. Reuses the zstd context, which saves 20 µs per body. Not thread-safe."""

    __slots__ = ("_zstd", "codec")

    def __init__(self, codec: Codec) -> None:
        self.codec = codec
        self._zstd = zstd.ZstdCompressor(level=_ZSTD_LEVEL) if codec is Codec.ZSTD else None

    def deflate(self, body: bytes | memoryview) -> bytes:
        """Return the body compressed."""
        if self._zstd is not None:
            return self._zstd.compress(body, zstd.ZstdCompressor.FLUSH_FRAME)
        compressed: bytes = lz4.frame.compress(body, compression_level=_LZ4_LEVEL)
        return compressed


class Inflater:
    """Decompresses bodies of either codec, limited to their announced size. Not thread-safe."""

    __slots__ = ("_lz4",)

    def __init__(self) -> None:
        self._lz4 = lz4.frame.LZ4FrameDecompressor()

    def inflate(self, codec: Codec, data: bytes | memoryview, raw_length: int) -> bytes:
        """Return the decompressed body. At most one byte more than ``raw_length`` is ever produced.

        Raises MalformedMessageError if the data is corrupt, is not exactly one frame, or does not give ``raw_length`` bytes.
        """
        if not raw_length:
            # An empty body is never compressed.
            raise MalformedMessageError("a compressed body of no bytes")
        inflater = self._decompressor(codec)
        try:
            body: bytes = inflater.decompress(data, max_length=raw_length + 1)
        except (zstd.ZstdError, RuntimeError, EOFError) as error:
            raise MalformedMessageError(f"a compressed body is damaged: {error}") from None
        if len(body) != raw_length or not inflater.eof or inflater.unused_data:
            raise MalformedMessageError(f"a compressed body is not exactly one frame of {raw_length} bytes")
        return body

    def _decompressor(self, codec: Codec) -> Any:
        if codec is Codec.ZSTD:
            # It cannot be reset, so each frame needs a new one.
            return zstd.ZstdDecompressor(options=_ZSTD_LIMITS)
        self._lz4.reset()
        return self._lz4


def compress(codec: Codec, body: bytes) -> bytes:
    """Return one body compressed."""
    return Deflater(codec).deflate(body)


def decompress(codec: Codec, data: bytes, raw_length: int) -> bytes:
    """Return one body decompressed; see `Inflater.inflate`."""
    return Inflater().inflate(codec, data, raw_length)
