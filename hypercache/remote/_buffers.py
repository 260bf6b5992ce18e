"""Encodes a message as MessagePack without copying its large values, which would hold the event loop."""

from bisect import bisect_left, bisect_right
from itertools import accumulate, chain
from typing import TYPE_CHECKING, Any

import msgspec

if TYPE_CHECKING:
    from collections.abc import Iterator


class Buffers:
    """The encoding of a message. Each `memoryview` in it is referred to, and must not change. It supports ``len`` and slices."""

    def __init__(self, message: object) -> None:
        self._buffers = list(_buffers(msgspec.to_builtins(message, builtin_types=(bytes, memoryview))))
        self._offsets = [0, *accumulate(map(len, self._buffers))]

    def __len__(self) -> int:
        return self._offsets[-1]

    def __getitem__(self, span: slice) -> bytes:
        start, end, _ = span.indices(len(self))
        numbers = range(bisect_right(self._offsets, start) - 1, bisect_left(self._offsets, end))
        return b"".join([self._buffers[i][max(0, start - self._offsets[i]) : end - self._offsets[i]] for i in numbers])


def _buffers(item: Any) -> Iterator[bytes | memoryview]:
    if isinstance(item, memoryview):
        yield b"\xc6" + len(item).to_bytes(4)
        yield item
    elif isinstance(item, dict):
        yield b"\xdf" + len(item).to_bytes(4)
        yield from chain.from_iterable(map(_buffers, chain.from_iterable(item.items())))
    elif isinstance(item, list | tuple):
        yield b"\xdd" + len(item).to_bytes(4)
        yield from chain.from_iterable(map(_buffers, item))
    else:
        yield msgspec.msgpack.encode(item)
