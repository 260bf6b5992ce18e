"""The data of one index on one node, and snapshots of it for searches that take several steps."""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager
from itertools import compress, islice
from typing import TYPE_CHECKING, Any, Final

from sortedcontainers import SortedList

from hypercache.resp.shares import key_slot
from hypercache.search.documents import Content, Document, extract
from hypercache.search.limits import STEP_KEYS_COUNT
from hypercache.search.postings import Postings, clear_in_steps, pages
from hypercache.search.schema import TEXT, Field, Schema
from hypercache.search.text import distinct_words

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hypercache.search.vectors import VectorIndex

    Slots = Sequence[int] | None
    """For each slot, whether this node answers for it; None if it answers for all."""

# Approximate sizes: a `Document` with its key and its slots in the index, a field with a value, and one tag or number.
_DOCUMENT_BYTES: Final = 250
_FIELD_BYTES: Final = 64
_VALUE_BYTES: Final = 40
# How many of the latest failures FT.INFO examines to find one in a slot of this node.
_FAILURES_EXAMINED_COUNT: Final = 1000


class Index:
    """The documents of all slots that this node holds, as a primary or as a replica.

    A key whose values do not fit the schema is a *failure*. No query finds it.
    """

    def __init__(self, schema: Schema) -> None:
        self.schema = schema
        self.documents: dict[bytes, Document] = {}
        self.postings: dict[int, Postings] = {}  # by field position
        self.vectors: dict[int, VectorIndex] = {}  # by field position
        self._keys: SortedList[bytes] = SortedList()
        self._failures: dict[bytes, str] = {}  # the reason for each key, oldest first
        self._documents_by_slot: Counter[int] = Counter()
        self._failures_by_slot: Counter[int] = Counter()
        self._snapshots: list[Snapshot] = []
        self._own_bytes = 0
        for field in schema.fields.values():
            if field.vector is not None:
                from hypercache.search.vectors import VectorIndex

                self.vectors[field.position] = VectorIndex(field.vector)
            elif "NOINDEX" not in field.flags:
                self.postings[field.position] = Postings()

    @property
    def used_bytes(self) -> int:
        """The approximate size."""
        return self._own_bytes + sum(part.used_bytes for parts in (self.postings, self.vectors) for part in parts.values())

    def update(self, key: bytes, content: Content | None) -> None:
        """Index the current value of a key, or remove the key if ``content`` is None."""
        old, new = self.documents.get(key), None
        if old is not None:
            key = old.key  # all postings share one bytes object
        if self._failures.pop(key, None) is not None:
            self._count_failure(key, -1)
        if content is not None:
            try:
                new = extract(self.schema, key, key_slot(key), content)
            except ValueError as error:
                self._failures[key] = str(error)
                self._count_failure(key, 1)
        if old is not None or new is not None:
            self._replace(key, old, new)

    def key_pages(self, start: bytes | None = None) -> Iterator[list[bytes]]:
        """Yield the keys in order, in pages. The index may change in between."""
        return pages(self._keys, start)

    def count_documents(self, owned: Slots) -> int:
        """Return the number of documents in the given slots."""
        return len(self.documents) if owned is None else _total(self._documents_by_slot, owned)

    def count_failures(self, owned: Slots) -> int:
        """Return the number of failures in the given slots."""
        return len(self._failures) if owned is None else _total(self._failures_by_slot, owned)

    def last_failure(self, owned: Slots) -> tuple[bytes, str] | None:
        """Return the key and reason of a recent failure in the given slots."""
        recent = islice(reversed(self._failures.items()), _FAILURES_EXAMINED_COUNT)
        return next((each for each in recent if owned is None or owned[key_slot(each[0])]), None)

    @contextmanager
    def snapshot(self, owned: Slots) -> Iterator[Snapshot]:
        """Preserve the current documents of the given slots until the block ends."""
        snapshot = Snapshot(self, owned)
        self._snapshots.append(snapshot)
        try:
            yield snapshot
        finally:
            self._snapshots.remove(snapshot)

    def dispose(self) -> Iterator[None]:
        """Free the memory in steps, after the running searches. Freeing a large index at once would block the node."""
        while self._snapshots:
            yield
        for postings in self.postings.values():
            yield from postings.dispose()
        for vectors in self.vectors.values():
            yield from vectors.dispose()
        while self._keys:
            del self._keys[-STEP_KEYS_COUNT:]
            yield
        yield from clear_in_steps(self.documents)
        yield from clear_in_steps(self._failures)

    def _replace(self, key: bytes, old: Document | None, new: Document | None) -> None:
        for snapshot in self._snapshots:
            snapshot.replaced.setdefault(key, old)
        for field in self.schema.fields.values():
            position = field.position
            self._replace_value(field, key, old and old.values[position], new and new.values[position])
        if old is not None:
            self._count_document(old, -1)
        else:
            self._keys.add(key)
        if new is not None:
            self._count_document(new, 1)
            self.documents[key] = new
        else:
            self._keys.remove(key)
            del self.documents[key]

    def _replace_value(self, field: Field, key: bytes, old: Any, new: Any) -> None:
        if field.position in self.vectors:
            self.vectors[field.position].remove(old or ())
            self.vectors[field.position].add(key, new or ())
        elif field.position in self.postings and old != new:
            postings, terms_of = self.postings[field.position], distinct_words if field.type == TEXT else set
            added: set[Any] = terms_of(new or "")
            if old:
                old_terms = terms_of(old)
                postings.remove(key, old_terms - added)
                added -= old_terms
            postings.add(key, added)

    def _count_document(self, document: Document, sign: int) -> None:
        size = _DOCUMENT_BYTES + len(document.key)
        for value, sort_value in zip(document.values, document.sort_values, strict=True):
            if value is not None:
                size += _FIELD_BYTES + len(value) * (1 if isinstance(value, str) else _VALUE_BYTES)
            if isinstance(sort_value, bytes):
                size += _VALUE_BYTES + len(sort_value)
        self._own_bytes += sign * size
        self._documents_by_slot[document.slot] += sign

    def _count_failure(self, key: bytes, sign: int) -> None:
        self._own_bytes += sign * (_DOCUMENT_BYTES + len(key))
        self._failures_by_slot[key_slot(key)] += sign


def _total(counts: Counter[int], owned: Sequence[int]) -> int:
    return sum(compress(counts.values(), map(owned.__getitem__, counts)))


class Snapshot:
    """The documents of an index at one moment. The index saves each document that it replaces."""

    def __init__(self, index: Index, owned: Slots) -> None:
        self._index = index
        self._owned = owned
        self.replaced: dict[bytes, Document | None] = {}  # None if the key was added later

    def read(self, candidates: Iterable[list[bytes]], batch_size: int) -> Iterator[list[Document]]:
        """Yield the documents of ``candidates`` in batches, each document once. The index may change between batches.

        ``candidates`` come from the current index, and can miss a key that has changed. So all replaced documents follow them.
        """
        seen: set[bytes] = set()
        for keys in candidates:
            yield from self._read(keys, seen, batch_size)
        if self.replaced:
            yield from self._read(list(self.replaced), seen, batch_size)

    def read_all(self, batch_size: int) -> Iterator[list[Document]]:
        """Yield all documents in batches. Per document, this is several times faster than `read`. Call it before any change."""
        assert not self.replaced
        remaining, owned = list(self._index.documents.values()), self._owned
        while remaining:
            documents = remaining[-batch_size:]
            del remaining[-batch_size:]
            yield documents if owned is None else [each for each in documents if owned[each.slot]]

    def _read(self, keys: list[bytes], seen: set[bytes], batch_size: int) -> Iterator[list[Document]]:
        current, replaced, owned = self._index.documents, self.replaced, self._owned
        for start in range(0, len(keys) or 1, batch_size):
            unseen = set(keys[start : start + batch_size]) - seen
            seen |= unseen
            documents = [replaced[key] if key in replaced else current[key] for key in unseen]
            yield [each for each in documents if each is not None and (owned is None or owned[each.slot])]
