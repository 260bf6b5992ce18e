"""Exact vector search. This is the only module that imports numpy; `hypercache.search.vector_support` loads it.

A search has two stages. One matrix product per block gives a lower bound for each distance, which allows for rounding errors. The
few vectors that may qualify then get their distance in double precision, independent of their position in a block. So every
replica computes the same distances, and ties are real ties.
"""

from bisect import bisect_right
from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from hypercache.search.limits import VECTOR_BLOCK_MAX_BYTES, VECTOR_BLOCK_MAX_COUNT
from hypercache.search.postings import slices

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from pyroaring import BitMap

    from hypercache.search.schema import VectorType

_DTYPES: Final = {"FLOAT32": "<f4", "FLOAT64": "<f8", "FLOAT16": "<f4", "INT8": "<f4", "UINT8": "<f4"}
# BLAS cannot multiply these types, and single precision holds their values exactly.
_SMALL_DTYPES: Final[dict[str, np.dtype[Any]]] = {"FLOAT16": np.dtype("<f2"), "INT8": np.dtype("i1"), "UINT8": np.dtype("u1")}
_FIRST_BLOCK_COUNT: Final = 16
# The candidates in one batch of `VectorIndex.keys_near`.
_BATCH_COUNT: Final = 16
# Copying a row and multiplying it costs about as much as multiplying this many rows in place.
_COPY_COST: Final = 4
# The size of one copy, small enough to stay in the CPU's cache.
_COPY_BYTES: Final = 256 * 1024
_UNMEASURED_ELEMENTS_COUNT: Final = 16_384
# The approximate size of a `Vector` and its array object.
_VECTOR_BYTES: Final = 230


class Vector(msgspec.Struct, eq=False, gc=False):
    """One vector of a document. While it is in a `VectorIndex`, ``elements`` is a view of its row."""

    elements: NDArray[Any]
    key: bytes = b""
    block: int = -1
    row: int = -1


def parse_vector(vector_type: VectorType, value: Any) -> Vector:
    """Convert little-endian bytes or a JSON array. Raises ValueError with the reason."""
    dtype, small = _DTYPES[vector_type.data_type], _SMALL_DTYPES.get(vector_type.data_type)
    if isinstance(value, bytes):
        size = vector_type.size if small is None else vector_type.dimensions * small.itemsize
        if len(value) != size:
            raise ValueError(f"the vector has {len(value)} bytes instead of {size}")
        elements = np.frombuffer(value, dtype) if small is None else np.frombuffer(value, small).astype(dtype)
        # The exponent of an infinity or a NaN fills the last byte, apart from the sign. This test is faster than numpy's.
        last_bytes = value[elements.itemsize - 1 :: elements.itemsize]
        if small is None and 0x7F not in last_bytes and 0xFF not in last_bytes:
            return Vector(elements)
    elif type(value) is not list:
        raise ValueError("the value is not an array")
    elif len(value) != vector_type.dimensions or not set(map(type, value)) <= {int, float}:
        raise ValueError(f"the value is not an array of {vector_type.dimensions} numbers")
    else:
        with np.errstate(all="ignore"):
            elements = np.array(value, dtype) if small is None else np.array(value, np.float64).astype(small).astype(dtype)
        if small is not None and small.kind != "f" and elements.tolist() != value:
            raise ValueError(f"the vector has an element that is not an integer in the range of {vector_type.data_type}")
    if not np.isfinite(elements).all():
        raise ValueError("the vector has an element that is infinite or not a number")
    return Vector(elements)


class Target:
    """The vector of a query. Raises ValueError if ``blob`` does not fit the field."""

    def __init__(self, vector_type: VectorType, blob: bytes) -> None:
        self._metric = vector_type.metric
        self._elements = parse_vector(vector_type, blob).elements
        self._doubles = self._elements.astype(np.float64)
        precision = np.finfo(self._elements.dtype)
        # The error of a dot product: relative to the product of the lengths, and absolute from underflow.
        self._relative_error = (vector_type.dimensions + 8) * float(precision.eps)
        self._absolute_error = 2 * vector_type.dimensions * float(precision.tiny)
        with np.errstate(all="ignore"):
            self._square = np.square(self._doubles).sum()

    def distances(self, documents: Sequence[Sequence[Vector]]) -> list[float]:
        """Return the distance to the nearest vector of each document. Each must have a vector."""
        if not documents:
            return []
        rows = np.array([vector.elements for vectors in documents for vector in vectors], np.float64)
        with np.errstate(all="ignore"):
            if self._metric == "L2":
                distances = np.square(rows - self._doubles).sum(axis=1)
            elif self._metric == "IP":
                distances = 1 - (rows * self._doubles).sum(axis=1)
            else:
                lengths = np.sqrt(np.square(rows).sum(axis=1) * self._square)
                distances = 1 - np.where(lengths > 0, (rows * self._doubles).sum(axis=1) / lengths, 0).clip(-1, 1)
        distances[np.isnan(distances)] = np.inf
        if len(rows) > len(documents):
            distances = np.minimum.reduceat(distances, np.cumsum([0, *map(len, documents[:-1])]))
        result: list[float] = distances.tolist()
        return result

    def products(self, rows: NDArray[Any]) -> NDArray[Any]:
        """Return the dot product with each row, in the field's precision."""
        with np.errstate(all="ignore"):
            result: NDArray[Any] = rows @ self._elements
        return result

    def lower_bounds(self, products: NDArray[Any], lengths: NDArray[Any]) -> NDArray[Any]:
        """Return a number for each of the `products` that is at most the distance."""
        with np.errstate(all="ignore"):
            length = np.sqrt(self._square)
            products = products.astype(np.float64) + self._absolute_error
            if self._metric == "L2":
                bounds = (np.square(lengths) + self._square) * (1 - 2 * self._relative_error) - 2 * products
            elif self._metric == "IP":
                bounds = (1 - self._relative_error) - products - lengths * (length * self._relative_error)
            else:
                bounds = (1 - self._relative_error) - products / (lengths * length)
        result: NDArray[Any] = np.where(np.isfinite(bounds), bounds, -np.inf)
        return result


class _Block:
    """A matrix whose first rows hold ``vectors``."""

    def __init__(self, vector_type: VectorType, capacity: int) -> None:
        self.rows = np.empty((capacity, vector_type.dimensions), _DTYPES[vector_type.data_type])
        self.lengths = np.empty(capacity, np.float64)
        self.measured = 0  # the rows that have their entry in ``lengths``
        self.numbers = np.empty(capacity, np.uint32)  # of the documents
        self.vectors: list[Vector] = []
        self.is_shared = False  # whether a `_Scan` may still read that list

    def measure(self) -> None:
        """Compute the missing lengths. That is much faster for many rows than for each."""
        if self.measured < (count := len(self.vectors)):
            with np.errstate(all="ignore"):
                self.lengths[self.measured : count] = np.linalg.norm(self.rows[self.measured : count].astype(np.float64), axis=1)
        self.measured = count

    def own_vectors(self) -> list[Vector]:
        """Return ``vectors`` for a change."""
        if self.is_shared:
            self.vectors, self.is_shared = self.vectors.copy(), False
        return self.vectors


class _Scan:
    """The dot products of some blocks. Choosing among several blocks at once leaves fewer candidates."""

    def __init__(self, target: Target) -> None:
        self.count = 0
        self._target = target
        # For each block: the position of its first row in the scan, and its data when it was added.
        self._starts: list[int] = []
        self._vectors: list[list[Vector]] = []
        self._rows: list[Any] = []  # those that were multiplied
        self._products: list[NDArray[Any]] = []
        self._lengths: list[NDArray[Any]] = []

    def add(self, block: _Block, is_wanted: NDArray[Any] | None) -> int:
        """Multiply a block, or the rows of the wanted documents. Returns the bytes that this has read."""
        block.measure()
        count, block.is_shared = len(block.vectors), True
        rows = block.rows[:count]
        chosen = None if is_wanted is None else np.flatnonzero(is_wanted.take(block.numbers[:count], mode="clip"))
        if chosen is not None and len(chosen) * _COPY_COST < count:
            parts = slices(chosen, max(1, _COPY_BYTES // rows[0].nbytes)) if len(chosen) else (chosen,)
            products = np.concatenate([self._target.products(rows.take(part, axis=0)) for part in parts])
        else:
            chosen, products = None, self._target.products(rows)
        self._starts.append(self.count)
        self._vectors.append(block.vectors)
        self._rows.append(range(count) if chosen is None else chosen)
        self._products.append(products)
        self._lengths.append(block.lengths[:count].copy() if chosen is None else block.lengths[chosen])
        self.count += len(products)
        return int(rows.nbytes if chosen is None else len(chosen) * rows[0].nbytes * _COPY_COST + count * _COPY_COST)

    def keys_near(self, limit: Callable[[], float]) -> Iterator[list[bytes]]:
        """See `VectorIndex.keys_near`. The nearest come first, and usually lower the limit so that few others remain."""
        if not self.count:
            return
        bounds = self._target.lower_bounds(np.concatenate(self._products), np.concatenate(self._lengths))
        order = np.argpartition(bounds, min(_BATCH_COUNT, self.count - 1))
        first, others = order[:_BATCH_COUNT], order[_BATCH_COUNT:]
        yield self._keys(first[bounds[first] <= limit()])
        others = others[bounds[others] <= limit()]
        others = others[np.argsort(bounds[others])]
        for start in range(0, len(others), _BATCH_COUNT):
            if bounds[others[start]] > limit():
                break
            yield self._keys(others[start : start + _BATCH_COUNT])

    def _keys(self, positions: NDArray[Any]) -> list[bytes]:
        blocks = [(bisect_right(self._starts, each) - 1, each) for each in positions.tolist()]
        return [self._vectors[block][self._rows[block][position - self._starts[block]]].key for block, position in blocks]


class VectorIndex:
    """The vectors of one field, in blocks without gaps. Each block is 4 times as large as the one before, up to a limit."""

    def __init__(self, vector_type: VectorType) -> None:
        self._type = vector_type
        self._blocks: list[_Block] = []
        self._count = 0

    def __len__(self) -> int:
        return self._count

    @property
    def used_bytes(self) -> int:
        """The size of the vectors. Unused rows do not count, so that each eviction frees its share."""
        return self._count * (self._type.size + _VECTOR_BYTES)

    def add(self, key: bytes, vectors: Sequence[Vector], number: int = 0) -> None:
        """Append the vectors of a key, whose document has this number."""
        for vector in vectors:
            if not self._blocks or len(self._blocks[-1].vectors) == len(self._blocks[-1].rows):
                capacity = 4 * len(self._blocks[-1].rows) if self._blocks else _FIRST_BLOCK_COUNT
                capacity = min(capacity, VECTOR_BLOCK_MAX_COUNT, VECTOR_BLOCK_MAX_BYTES // self._type.size)
                self._blocks.append(_Block(self._type, capacity))
            vector.key = key
            block = self._blocks[-1]
            row = len(block.vectors)
            block.own_vectors().append(vector)
            self._place(vector, len(self._blocks) - 1, row, number)
            if (row - block.measured) * len(vector.elements) >= _UNMEASURED_ELEMENTS_COUNT:
                block.measure()
            self._count += 1

    def remove(self, vectors: Sequence[Vector]) -> None:
        """Remove vectors, and fill each gap with the last vector. They keep their elements, for searches that are under way."""
        for vector in vectors:
            vector.elements = vector.elements.copy()
            source, target = self._blocks[-1], self._blocks[vector.block]
            source.measure()
            last = source.own_vectors().pop()
            source.measured -= 1
            if last is not vector:
                target.lengths[vector.row] = source.lengths[last.row]
                self._place(last, vector.block, vector.row, int(source.numbers[last.row]))
            if not self._blocks[-1].vectors:
                self._blocks.pop()
            self._count -= 1

    def keys_near(self, target: Target, limit: Callable[[], float], among: BitMap | None = None) -> Iterator[list[bytes]]:
        """Yield batches with at least the keys whose distance is at most ``limit()``, which may fall between batches.

        The index may change between batches too. Vectors only move towards the first block, so the search starts at the last.
        With ``among``, the keys of other documents may be left out.
        """
        is_wanted = None
        if among is not None:
            is_wanted = np.zeros(among.max() + 2 if among else 1, bool)  # the last stands for all higher numbers
            is_wanted[np.asarray(among.to_array())] = True
        number, step_bytes, scan = len(self._blocks), 0, _Scan(target)
        while (number := min(number, len(self._blocks)) - 1) >= 0:
            if step_bytes + self._blocks[number].rows.nbytes > VECTOR_BLOCK_MAX_BYTES and step_bytes:
                number, step_bytes = number + 1, 0
                yield []
                continue
            step_bytes += scan.add(self._blocks[number], is_wanted)
            if scan.count >= VECTOR_BLOCK_MAX_COUNT:
                yield from scan.keys_near(limit)
                scan = _Scan(target)
        yield from scan.keys_near(limit)

    def dispose(self) -> Iterator[None]:
        """Release the blocks in steps."""
        while self._blocks:
            self._blocks.pop()
            yield

    def _place(self, vector: Vector, block_number: int, row: int, number: int) -> None:
        block = self._blocks[block_number]
        elements = block.rows[row]
        elements[:] = vector.elements
        block.numbers[row] = number
        block.own_vectors()[row] = vector
        vector.elements, vector.block, vector.row = elements, block_number, row
