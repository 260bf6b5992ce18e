"""Custom value type for tests: a counter with a maximum."""

import msgspec

from hypercache.values import ValueType, register


class Counter(msgspec.Struct):
    """Counts from 0 to ``most``."""

    most: int
    count: int = 0

    def __len__(self) -> int:
        return self.count

    def step(self) -> None:
        """Increment the counter unless it is at its maximum."""
        self.count = min(self.most, self.count + 1)


COUNTERS = register(
    ValueType(
        name="counter",
        code=255,
        values=Counter,
        encode=msgspec.msgpack.encode,
        decode=msgspec.msgpack.Decoder(Counter).decode,
        copy=lambda counter: Counter(counter.most, counter.count),
        measure=lambda counter: 100,
        encoding=lambda counter, packing: "bounded",
    )
)
