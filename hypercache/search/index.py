"""The data of one index on one node, and snapshots of it for searches that take several steps."""

import math
from collections import Counter
from contextlib import contextmanager
from itertools import compress, islice
from typing import TYPE_CHECKING, Any, Final

from pyroaring import BitMap
from sortedcontainers import SortedList

from hypercache.commands import key_slot
from hypercache.json_documents.paths import Meter
from hypercache.search._split_dict import SplitDict
from hypercache.search.documents import Content, Document, extract
from hypercache.search.large_documents import Extraction, distinct_terms
from hypercache.search.limits import SMALL_OPERATIONS_COUNT, STEP_COMPARISONS_COUNT, STEP_KEYS_COUNT, STEP_TERMS_COUNT
from hypercache.search.postings import TermIndex, clear_in_steps, pages, slices
from hypercache.search.ranking.stemming import DEFAULT_LANGUAGE, stemmer_of
from hypercache.search.schema import TEXT, Field, Schema
from hypercache.search.text import distinct_words

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator, Sequence

    from hypercache.search.vectors import VectorIndex

    Slots = Sequence[int] | None
    """For each slot, whether this node answers for it; None if it answers for all."""

# Approximate sizes: a `Document` with its key and its slots in the index, a field with a value, and one tag or number.
_DOCUMENT_BYTES: Final = 330
_FIELD_BYTES: Final = 48
_VALUE_BYTES: Final = 24
# Indexing costs about this many operations of a path for each unit of `Document.weight`.
_OPERATIONS_PER_WEIGHT: Final = 512
# How many of the latest failures FT.INFO examines to find one in a slot of this node.
_FAILURES_EXAMINED_COUNT: Final = 1000
# While slots move, searches of the former and of the current slots overlap. The shares that are being collected are kept too.
_SHARES_MAX_COUNT: Final = 2


class Share:
    """The documents in some slots: their numbers, and the sum of their lengths. It covers the numbers below ``end``."""

    def __init__(self, owned: Slots, end: float) -> None:
        self.owned = owned
        self.end = end
        self.numbers = BitMap()
        self.length = 0
        self.collectors = 0  # the searches that wait for it to cover all numbers

    def replace(self, number: int, old: Document | None, new: Document | None) -> None:
        """Follow a change of one key."""
        document = new or old
        if document is not None and number < self.end and (self.owned is None or self.owned[document.slot]):
            self.length += (new.length if new else 0) - (old.length if old else 0)
            (self.numbers.add if new else self.numbers.remove)(number)


class Index:
    """The documents of all slots that this node holds, as a primary or as a replica.

    A key whose values do not fit the schema is a *failure*. No query finds it.
    """

    def __init__(self, schema: Schema) -> None:
        self.schema = schema
        self.documents: SplitDict[bytes, Document] = SplitDict()
        self.numbered: list[Document | None] = []  # by `Document.number`
        self.terms: dict[int, TermIndex] = {}  # by field position
        self.vectors: dict[int, VectorIndex] = {}  # by field position
        self._keys: SortedList[bytes] = SortedList()
        self._free_numbers = BitMap()  # where `numbered` has None
        self._whole = Share(None, math.inf)
        self._shares: dict[bytes, Share] = {}  # for the slots of the latest searches
        self._unsettled = BitMap()  # the document whose postings are being changed in steps
        self._failures: dict[bytes, str] = {}  # the reason for each key, oldest first
        self._documents_by_slot: Counter[int] = Counter()
        self._failures_by_slot: Counter[int] = Counter()
        self._snapshots: list[Snapshot] = []
        self._own_bytes = 0
        self._fingerprints: dict[bytes, bytes] = {}  # of the large documents and failures; see `Extraction.fingerprint`
        self._meter = Meter(SMALL_OPERATIONS_COUNT)
        self._step_operations = 0  # the cost of the small documents since the last yield
        self.weight = 0  # the sum for all documents
        for field in schema.fields.values():
            if field.vector is not None:
                from hypercache.search.vectors import VectorIndex

                self.vectors[field.position] = VectorIndex(field.vector)
            elif "NOINDEX" not in field.flags:
                is_stemmed = field.type == TEXT and "NOSTEM" not in field.flags
                stemmer = stemmer_of(schema.language or DEFAULT_LANGUAGE) if is_stemmed else None
                self.terms[field.position] = TermIndex(stemmer.document_stem if stemmer else None)

    @property
    def used_bytes(self) -> int:
        """The approximate size."""
        return self._own_bytes + sum(part.used_bytes for parts in (self.terms, self.vectors) for part in parts.values())

    def update(self, key: bytes, content: Content | None) -> Iterator[None]:
        """Index the current value of a key, or remove the key if ``content`` is None. Updates must not overlap.

        It yields between the steps of a large document, and after many small ones. If it is closed early, only `dispose` works.
        """
        old, new, reason, fingerprint, meter = self.documents.get(key), None, None, None, self._meter
        if old is not None:
            key, number = old.key, old.number  # the index keeps one bytes object
        else:
            number = self._free_numbers.min() if self._free_numbers else len(self.numbered)
        meter.used = 0
        if content is not None:
            extraction = None
            try:
                new = extract(self.schema, key, key_slot(key), content, meter, number)
                if new is None:
                    extraction = Extraction(self.schema, content)
                    fingerprint = yield from extraction.fingerprint()
                    if fingerprint == self._fingerprints.get(key):
                        return
                    new = yield from extraction.document(key, key_slot(key), old, number)
            except ValueError as error:
                reason = str(error)
            if extraction is not None:
                yield from extraction.release()
        if fingerprint is not None:
            self._fingerprints[key] = fingerprint
        elif self._fingerprints:
            self._fingerprints.pop(key, None)
        if self._failures.pop(key, None) is not None:
            self._count_failure(key, -1)
        if reason is not None:
            self._failures[key] = reason
            self._count_failure(key, 1)
        if (old is not None and old.sources) or (new is not None and new.sources):
            yield from self._replace_in_steps(key, number, old, new)
        elif old is not None or new is not None:
            for field in self.schema.fields.values():
                self._replace_value(field, key, number, old and old.values[field.position], new and new.values[field.position])
            self._replace_document(key, number, old, new)
        weight = (old.weight if old else 0) + (new.weight if new else 0)
        self._step_operations += meter.used + 4 * len(self.schema.fields) + weight * _OPERATIONS_PER_WEIGHT
        if self._step_operations > SMALL_OPERATIONS_COUNT:
            self._step_operations = 0
            yield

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

    def share(self, owned: Slots) -> Generator[None, None, Share]:
        """Return the documents of the given slots. After a change of the slots, collecting them takes steps."""
        if owned is None:
            return self._whole
        slots = bytes(owned)
        share = self._shares.get(slots)
        if share is None:
            idle = [each for each, other in self._shares.items() if not other.collectors]
            for each in idle[: max(len(self._shares) + 1 - _SHARES_MAX_COUNT, 0)]:
                del self._shares[each]
            share = self._shares[slots] = Share(slots, 0)
        share.collectors += 1
        try:
            while share.end < len(self.numbered):
                start, share.end = int(share.end), share.end + STEP_COMPARISONS_COUNT
                documents = [each for each in self.numbered[start : int(share.end)] if each is not None and slots[each.slot]]
                share.numbers.update([each.number for each in documents])
                share.length += sum(each.length for each in documents)
                if share.end < len(self.numbered):
                    yield
        finally:
            share.collectors -= 1
        share.end = math.inf
        return share

    @contextmanager
    def snapshot(self, owned: Slots) -> Iterator[Snapshot]:
        """Preserve the current documents of the given slots until the block ends."""
        snapshot = Snapshot(self, owned)
        snapshot.changed |= self._unsettled
        self._snapshots.append(snapshot)
        try:
            yield snapshot
        finally:
            self._snapshots.remove(snapshot)

    def dispose(self) -> Iterator[None]:
        """Free the memory in steps, after the running searches. Freeing a large index at once would block the node."""
        while self._snapshots or any(share.collectors for share in self._shares.values()):
            yield
        for terms in self.terms.values():
            yield from terms.dispose()
        for vectors in self.vectors.values():
            yield from vectors.dispose()
        while self._keys:
            del self._keys[-STEP_KEYS_COUNT:]
            yield
        while self.numbered:
            weight = 0
            while self.numbered and weight < STEP_COMPARISONS_COUNT:
                weight += STEP_COMPARISONS_COUNT // STEP_KEYS_COUNT
                if (document := self.numbered.pop()) is not None:
                    weight += document.weight
                    del self.documents[document.key]
            yield
        yield from clear_in_steps(self._fingerprints)
        yield from clear_in_steps(self._failures)

    def _replace_in_steps(self, key: bytes, number: int, old: Document | None, new: Document | None) -> Iterator[None]:
        """Add the new terms and vectors, replace the document, then remove the old ones. Searches test it by its values."""
        self._unsettled.add(number)
        for snapshot in self._snapshots:
            snapshot.changed.add(number)
        obsolete: dict[int, dict[Any, None]] = {}
        old_vectors = []
        for position in (*self.terms, *self.vectors):
            before, after = (old and old.values[position]) or (), (new and new.values[position]) or ()
            if before is after:
                continue
            if position in self.vectors:
                old_vectors.append((self.vectors[position], before))
                for part in slices(after, STEP_KEYS_COUNT):
                    self.vectors[position].add(key, part, number)
                    yield
            else:
                obsolete[position] = yield from _add_terms(self.terms[position], number, before, after)
        self._replace_document(key, number, old, new)
        for position, terms in obsolete.items():
            while terms:
                self.terms[position].remove(number, _pop_terms(terms))
                yield
        for vectors, before in old_vectors:
            for part in slices(before, STEP_KEYS_COUNT):
                vectors.remove(part)
                yield
        self._unsettled.clear()

    def _replace_document(self, key: bytes, number: int, old: Document | None, new: Document | None) -> None:
        for snapshot in self._snapshots:
            snapshot.preserve(key, number, old)
        self._whole.replace(number, old, new)
        for share in self._shares.values():
            share.replace(number, old, new)
        if number == len(self.numbered):
            self.numbered.append(new)
        else:
            self.numbered[number] = new
            (self._free_numbers.discard if new else self._free_numbers.add)(number)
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

    def _replace_value(self, field: Field, key: bytes, number: int, old: Any, new: Any) -> None:
        if field.position in self.vectors:
            if old:
                self.vectors[field.position].remove(old)
            self.vectors[field.position].add(key, new or (), number)
        elif field.position in self.terms and old != new:
            index, terms_of = self.terms[field.position], distinct_words if field.type == TEXT else set
            added: set[Any] = terms_of(new or "")
            if old:
                old_terms = terms_of(old)
                index.remove(number, old_terms - added)
                added -= old_terms
            index.add(number, added)

    def _count_document(self, document: Document, sign: int) -> None:
        size = _DOCUMENT_BYTES + len(document.key)
        for value in document.values:
            if value is not None:
                size += value.__sizeof__() if type(value) is str else _FIELD_BYTES + len(value) * _VALUE_BYTES
        for sort_value in document.sort_values:
            if type(sort_value) is bytes:
                size += _VALUE_BYTES + len(sort_value)
        self._own_bytes += sign * size
        self.weight += sign * document.weight
        self._documents_by_slot[document.slot] += sign

    def _count_failure(self, key: bytes, sign: int) -> None:
        self._own_bytes += sign * (_DOCUMENT_BYTES + len(key))
        self._failures_by_slot[key_slot(key)] += sign


def _pop_terms(terms: dict[Any, None]) -> list[Any]:
    return [terms.popitem()[0] for _ in range(min(len(terms), STEP_TERMS_COUNT))]


def _add_terms(index: TermIndex, number: int, before: Any, after: Any) -> Generator[None, None, dict[Any, None]]:
    """Add the terms that only the value ``after`` has, and return those that only ``before`` has."""
    old_terms = yield from distinct_terms(before)
    new_terms = yield from distinct_terms(after)
    while new_terms:
        index.add(number, [term for term in _pop_terms(new_terms) if old_terms.pop(term, True)])
        yield
    return old_terms


def _total(counts: Counter[int], owned: Sequence[int]) -> int:
    return sum(compress(counts.values(), map(owned.__getitem__, counts)))


class Snapshot:
    """The documents of an index at one moment. The index saves each document that it replaces."""

    def __init__(self, index: Index, owned: Slots) -> None:
        self._index = index
        self._owned = owned
        self.has_weight = index.weight > 0  # whether any document has
        self.replaced: dict[bytes, Document | None] = {}  # None if the key was added later
        self.changed = BitMap()  # the numbers whose postings may differ from the snapshot
        self._originals: dict[int, Any] = {}  # `replaced` by number

    def preserve(self, key: bytes, number: int, old: Document | None) -> None:
        """Keep a document that the index is about to replace."""
        self.replaced.setdefault(key, old)
        self._originals.setdefault(number, old)
        self.changed.add(number)

    def documents(self, numbers: Iterable[int]) -> list[Document]:
        """Return the documents that had these numbers."""
        current: list[Any] = self._index.numbered
        if originals := self._originals:
            return [originals.get(number) or current[number] for number in numbers]
        return [current[number] for number in numbers]

    def read(self, candidates: Iterable[list[bytes]], batch_size: int) -> Iterator[list[Document]]:
        """Yield the documents of ``candidates`` in batches, each document once. The index may change between batches.

        ``candidates`` come from the current index, and can miss a key that has changed. So all replaced documents follow them.
        """
        seen: set[bytes] = set()
        for keys in candidates:
            yield from self._read(keys, seen, batch_size)
        if self.replaced:
            yield from self._read(list(self.replaced), seen, batch_size)

    def numbers_of(self, keys: list[bytes]) -> BitMap:
        """Return the numbers that these keys had."""
        return BitMap([each.number for each in next(self._read(keys, set(), len(keys) or 1))])

    def _read(self, keys: list[bytes], seen: set[bytes], batch_size: int) -> Iterator[list[Document]]:
        current, replaced, owned = self._index.documents.get, self.replaced, self._owned
        for start in range(0, len(keys) or 1, batch_size):
            unseen = set(keys[start : start + batch_size]) - seen
            seen |= unseen
            documents = [replaced[key] if key in replaced else current(key) for key in unseen]
            yield [each for each in documents if each is not None and (owned is None or owned[each.slot])]
