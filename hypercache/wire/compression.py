"""Compression of frame bodies as one zstd or LZ4 frame (wire-protocol.md, section 3)."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

import lz4.frame
import zstandard

from hypercache.errors import MalformedMessageError
from hypercache.wire._limits import COMPRESSION_WINDOW_MAX_BYTES

_ZSTD_LEVEL: Final = 1
"""Compresses 64 KiB of JSON to 14% in 85 µs. Level 3 is no smaller and takes 100 µs; level -5 gives 25% in 65 µs."""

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
        self._zstd = zstandard.ZstdCompressor(level=_ZSTD_LEVEL) if codec is Codec.ZSTD else None

    def deflate(self, body: bytes | memoryview) -> bytes:
        """Return the body compressed."""
        if self._zstd is not None:
            return self._zstd.compress(body)
        compressed: bytes = lz4.frame.compress(body, compression_level=_LZ4_LEVEL)
        return compressed


class Inflater:
    """Decompresses bodies of either codec, limited to their announced size. Not thread-safe."""

    __slots__ = ("_lz4", "_zstd")

    def __init__(self) -> None:
        self._zstd = zstandard.ZstdDecompressor(max_window_size=COMPRESSION_WINDOW_MAX_BYTES)
        self._lz4 = lz4.frame.LZ4FrameDecompressor()

    def inflate(self, codec: Codec, data: bytes | memoryview, raw_length: int) -> bytes:
        """Return the decompressed body. At most one byte more than ``raw_length`` is ever produced.

        Raises MalformedMessageError if the data is corrupt, is not exactly one frame, or does not give ``raw_length`` bytes.
        """
        if not raw_length:
            # An empty body is never compressed, and zstandard ignores everything after the header of an empty frame.
            raise MalformedMessageError("a compressed body of no bytes")
        try:
            body = self._inflate_zstd(data, raw_length) if codec is Codec.ZSTD else self._inflate_lz4(data, raw_length)
        except (zstandard.ZstdError, RuntimeError, EOFError) as error:
            raise MalformedMessageError(f"a compressed body is damaged: {error}") from None
        if body is None or len(body) != raw_length:
            raise MalformedMessageError(f"a compressed body is not exactly one frame of {raw_length} bytes")
        return body

    def _inflate_zstd(self, data: bytes | memoryview, raw_length: int) -> bytes | None:
        # If the frame declares its size, zstandard allocates that much regardless of the limit, so check it first.
        if zstandard.frame_content_size(data) not in (-1, raw_length):
            return None
        return self._zstd.decompress(data, max_output_size=raw_length, allow_extra_data=False)

    def _inflate_lz4(self, data: bytes | memoryview, raw_length: int) -> bytes | None:
        inflater = self._lz4
        inflater.reset()
        body: bytes = inflater.decompress(data, max_length=raw_length + 1)
        return body if inflater.eof and not inflater.unused_data else None


def compress(codec: Codec, body: bytes) -> bytes:
    """Return one body compressed."""
    return Deflater(codec).deflate(body)


def decompress(codec: Codec, data: bytes, raw_length: int) -> bytes:
    """Return one body decompressed; see `Inflater.inflate`."""
    return Inflater().inflate(codec, data, raw_length)
