"""CRC-32 (IEEE), using isal for large inputs.

For 64 KiB, isal takes 1 µs and zlib 18 µs. For small inputs they are equally fast, but isal leaves the upper halves of the vector
registers dirty. That slows later code until they are cleared: an HMAC of 100 bytes goes from 0.9 to 1.3 µs, and a message on a
plaintext link takes 5% longer. A SHA-512 call clears them in 0.4 µs.
"""

from hashlib import sha512
from typing import TYPE_CHECKING, Final
from zlib import crc32 as crc32_of_short

from isal.isal_zlib import crc32 as crc32_of_long

if TYPE_CHECKING:
    from collections.abc import Iterable

_LONG_BYTES: Final = 4096
"""From this size on isal is faster, including the cost of clearing the registers."""

_clear_vector_registers: Final = sha512().digest


def crc32(data: bytes) -> int:
    """Return the checksum of data."""
    if len(data) < _LONG_BYTES:
        return crc32_of_short(data)
    checksum: int = crc32_of_long(data)
    _clear_vector_registers()
    return checksum


def crc32_of_all(pieces: Iterable[bytes]) -> int:
    """Return the checksum of the concatenation of some buffers."""
    checksum = 0
    for piece in pieces:
        if len(piece) < _LONG_BYTES:
            checksum = crc32_of_short(piece, checksum)
        else:
            checksum = crc32_of_long(piece, checksum)
            _clear_vector_registers()
    return checksum
