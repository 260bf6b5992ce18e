"""A large record as it was at one instant. It is encoded in steps, between which commands run and may change the key.

It protects its value as a snapshot does (`hypercache.values._versions`), until the encoding is complete or no longer referenced.

Senders that need the same version share one encoding, except for external replicas. While a value is frozen, Python runs the
writes to the large values of its store.
"""

from io import BytesIO
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import HyperCacheError
from hypercache.limits import MIB
from hypercache.values import measured
from hypercache.values._pieces import encoded_pieces
from hypercache.values._versions import PIECE_BYTES
from hypercache.values.registry import Opaque
from hypercache.values.tags import without_tags

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.store.replica import Record
    from hypercache.store.store import Store
    from hypercache.values._versions import LargeValue

FROZEN_MIN_BYTES: Final = MIB
"""A value that takes less memory is encoded within a few milliseconds."""


class EncodingError(HyperCacheError):
    """A frozen record has no encoding. Its sender must freeze the key again."""


class FrozenRecord:
    """Like `Record`, for a value that is not a plain string. Its ``len`` is that of `value`, and `size` until that is encoded."""

    def __init__(self, store: Store, record: Record) -> None:
        self.size: Final = record.size
        self.deadline: Final = record.deadline
        self.stamp: Final = record.stamp
        self._state: Final = _state_of(record)
        self._steps = _encoding(store.freeze_value(record.held), self.size)
        self._data: bytes | None = None
        self.has_failed = False  # whether a step has raised an exception, such as MemoryError

    def __len__(self) -> int:
        return self.size if self._data is None else len(self._data)

    def step(self) -> bool:
        """Encode about `PIECE_BYTES`. Return False if nothing is left to do. After an exception, raise EncodingError."""
        if self.has_failed:
            raise EncodingError("a large value could not be encoded")
        if self._data is None:
            self.has_failed = True
            self._data = next(self._steps)
            self.has_failed = False
            if self._data is not None:
                self._steps = iter(())
        return self._data is None

    @property
    def data(self) -> bytes:
        """The bytes of `value`. This does the remaining steps at once."""
        while self._data is None:
            self.step()
        return self._data

    @property
    def value(self) -> Any:
        """`Record.value` as a memoryview, because making an `Encoded` would copy it."""
        return memoryview(self.data)


def is_slow_to_encode(record: Record) -> bool:
    """Return whether a record should be encoded in steps. A plain string and a plug-in's object need no encoding."""
    return record.size >= FROZEN_MIN_BYTES and type(record.held) not in (bytes, Opaque)


def freeze_record(store: Store, key: bytes) -> FrozenRecord | None:
    """Return a key's record if it is slow to encode. All callers share the encoding of one version."""
    record = store.record(key)
    if record is None or not is_slow_to_encode(record):
        return None
    frozen = store._frozen_records.get(key)
    if frozen is None or frozen.has_failed or frozen._state != _state_of(record):
        frozen = store._frozen_records[key] = FrozenRecord(store, record)
    return frozen


def value_or_frozen(store: Store, key: bytes, record: Record) -> Any:
    """Return `Record.value` of a key's current record, or a `FrozenRecord` in its place if it is slow to encode."""
    return freeze_record(store, key) if is_slow_to_encode(record) else record.value


def frozen_among(values: Iterable[object]) -> list[FrozenRecord]:
    """Return the frozen records among some results of `value_or_frozen`."""
    return [each for each in values if type(each) is FrozenRecord]


def _encoding(large: LargeValue, size: int) -> Iterator[bytes | None]:
    """Yield None after each step, and at last the encoding."""
    # Growing would copy it. The encoding is rarely larger than this, and pages that are not written take no memory.
    data, end = BytesIO(bytes(size)), PIECE_BYTES
    for piece in encoded_pieces(large):
        data.write(piece)
        if data.tell() >= end or not piece:
            yield None
            end = data.tell() + PIECE_BYTES
    data.truncate()
    yield data.getvalue()


def _state_of(record: Record) -> tuple[int, ...]:
    """Return what changes with a record. The stamp alone does not, if a delta has failed after some of its commands."""
    value = without_tags(record.held)
    return record.stamp, record.deadline, id(value), measured(value)
