"""A mapping for millions of entries. A dict copies all its entries when it grows, which takes 35 ms at 700,000."""

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any, Final, TypeVar

Key = TypeVar("Key")
Value = TypeVar("Value")

PARTS_COUNT: Final = 61
"""A prime, so that the keys of one part differ in the low bits of their hashes, which its dict uses."""


class SplitDict(Mapping[Key, Value]):
    """Spreads its entries over several dicts, which grow at different times.

    Attributes:
        parts: the dicts. A key is in ``parts[hash(key) % PARTS_COUNT]``, which a loop over many keys can use to save a call.
    """

    __slots__ = ("parts",)

    def __init__(self) -> None:
        self.parts: list[dict[Key, Value]] = [{} for _ in range(PARTS_COUNT)]

    def get(self, key: Key, default: Any = None) -> Any:
        """Return the value of a key, or ``default``."""
        return self.parts[hash(key) % PARTS_COUNT].get(key, default)

    def __getitem__(self, key: Key) -> Value:
        return self.parts[hash(key) % PARTS_COUNT][key]

    def __setitem__(self, key: Key, value: Value) -> None:
        self.parts[hash(key) % PARTS_COUNT][key] = value

    def __delitem__(self, key: Key) -> None:
        del self.parts[hash(key) % PARTS_COUNT][key]

    def __iter__(self) -> Iterator[Key]:
        return chain.from_iterable(self.parts)

    def __len__(self) -> int:
        return sum(map(len, self.parts))
