"""Extracts the indexed values of a document in steps, if `hypercache.search.documents.extract` finds it too large for one."""

from codecs import getincrementaldecoder
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.json_documents.paths import Meter, StepwiseReader
from hypercache.search.arguments import encode, quoted
from hypercache.search.documents import (
    INVALID_JSON,
    Content,
    Document,
    Source,
    boolean_sort_value,
    convert,
    has_several,
    sort_value_of,
    to_string,
    weight_of,
)
from hypercache.search.limits import (
    DOCUMENT_MAX_BYTES,
    DOCUMENT_TERMS_MAX_COUNT,
    PATH_OPERATIONS_MAX_COUNT,
    STEP_TERMS_COUNT,
    STEP_TEXT_BYTES,
    VECTOR_MIN_BYTES,
)
from hypercache.search.postings import clear_in_steps, slices
from hypercache.search.schema import NUMERIC, TAG, TEXT, Field, Schema
from hypercache.search.text import BOUNDARY, NEXT_VALUE, count_words, fold_case, list_words, split_words

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator, Sequence

_DIGEST_STEP_BYTES: Final = 1024 * 1024
_MISSING_DIGEST: Final = bytes(32)
_NUMBER_BYTES: Final = 8


def term_batches(value: Any) -> Iterator[Sequence[Any]]:
    """Yield the words, tags, numbers or points of one of `Document.values` in order, as many at a time as one step can process."""
    if not isinstance(value, str):
        yield from slices(value or (), STEP_TERMS_COUNT)
        return
    start = 0
    while start < len(value):
        end = value.find(BOUNDARY, start + STEP_TEXT_BYTES) + 1 or len(value)
        yield list_words(value[start:end])
        start = end


def distinct_terms(value: Any) -> Generator[None, None, dict[Any, None]]:
    """Return the terms of one of `Document.values`."""
    terms: dict[Any, None] = {}
    for batch in term_batches(value):
        terms |= dict.fromkeys(batch)
        yield
    return terms


def _digest(data: Any) -> Generator[None, None, bytes]:
    digest = sha256()
    for part in slices(memoryview(data), _DIGEST_STEP_BYTES):
        digest.update(part)
        yield
    return digest.digest()


def _pieces(value: str | bytes) -> Iterator[str]:
    """Yield a value as text in pieces, of which none but the last ends inside an escape."""
    decoder, rest = getincrementaldecoder("utf-8")("surrogateescape"), ""
    for start in range(0, len(value), STEP_TEXT_BYTES):
        part, is_last = value[start : start + STEP_TEXT_BYTES], start + STEP_TEXT_BYTES >= len(value)
        piece = rest + (part if isinstance(part, str) else decoder.decode(part, is_last))
        rest = "" if is_last else "\\" * ((len(piece) - len(piece.rstrip("\\"))) % 2)
        yield piece.removesuffix(rest)


def _split(field: Field, value: str | bytes) -> Iterator[list[str]]:
    """Yield the words or the unnormalized tags of a value, a list for each piece. Some may be empty."""
    unfinished: list[str] = []
    for piece in _pieces(value):
        if field.type == TAG:
            parts = piece.split(field.separator) if field.separator else [piece]
        else:
            # The letters show whether words touch the ends. The last piece may end with a backslash that escapes nothing.
            has_open_escape = (len(piece) - len(piece.rstrip("\\"))) % 2
            parts = split_words(f"x{piece}{BOUNDARY * has_open_escape}x")
            parts[0] = parts[0][1:]
            parts[-1] = parts[-1][:-1]
        unfinished.append(parts[0])
        if len(parts) > 1:
            parts[0], unfinished = "".join(unfinished), [parts[-1]]
        yield parts[:-1]
    yield ["".join(unfinished)]


class Extraction:
    """Reads one version of one key. The methods raise ValueError with the reason if it cannot be indexed.

    A field whose source is unchanged keeps its values. It counts towards the limits as before, so the result does not depend on
    which versions a node has seen.
    """

    def __init__(self, schema: Schema, content: Content) -> None:
        self._fields = list(schema.fields.values())
        self._stop_words = schema.stop_words
        self._hash = {} if isinstance(content, bytes) else content
        paths = [field.path for field in self._fields if field.path is not None]
        self._reader = StepwiseReader(content if isinstance(content, bytes) else b"", paths)
        self._digests: list[bytes] = []  # by field position
        self._meter = Meter(PATH_OPERATIONS_MAX_COUNT)
        self._size = self._terms = 0
        self._step_bytes = 0

    def fingerprint(self) -> Generator[None, None, bytes]:
        """Return a digest of all that the fields depend on. Call this first."""
        if sum(len(self._hash.get(field.identifier, b"")) for field in self._fields) > DOCUMENT_MAX_BYTES:
            self._count(DOCUMENT_MAX_BYTES + 1, 0)
        known: dict[object, bytes] = {}
        for field in self._fields:
            name = field.identifier if field.path is None else field.path.leading_names
            if name not in known:
                try:
                    data = self._hash.get(field.identifier) if field.path is None else (yield from self._reader.source(field.path))
                except CommandError:
                    raise ValueError(INVALID_JSON) from None
                known[name] = _MISSING_DIGEST if data is None else (yield from _digest(data))
            self._digests.append(known[name])
        return sha256(b"".join(self._digests)).digest()

    def document(self, key: bytes, slot: int, old: Document | None, number: int = 0) -> Generator[None, None, Document]:
        """Return the indexed values."""
        sources: list[Source] = []
        for field in self._fields:
            try:
                sources.append((yield from self._source(field, old.sources[field.position] if old and old.sources else None)))
            except (CommandError, ValueError, OverflowError) as error:
                raise ValueError(f"field {quoted(field.name)}: {error}") from None
            yield
        values, sort_values = tuple(each.value for each in sources), tuple(each.sort_value for each in sources)
        length = sum(field.length_of(source.words) for field, source in zip(self._fields, sources, strict=True))
        return Document(key, slot, values, sort_values, weight_of(self._size, self._terms), tuple(sources), number, length)

    def release(self) -> Generator[None]:
        """Free the decoded JSON."""
        return self._reader.release()

    def _count(self, size: int, terms: int) -> None:
        self._size += size
        self._terms += terms
        if self._size > DOCUMENT_MAX_BYTES:
            raise ValueError(f"the indexed values of the document exceed the limit of {DOCUMENT_MAX_BYTES} bytes")
        if self._terms > DOCUMENT_TERMS_MAX_COUNT:
            raise ValueError(f"the document exceeds the limit of {DOCUMENT_TERMS_MAX_COUNT} values and distinct words")

    def _is_step_over(self, size: int) -> bool:
        """Count the work for one value, and return whether to yield."""
        self._step_bytes += size + STEP_TEXT_BYTES // STEP_TERMS_COUNT
        if self._step_bytes < STEP_TEXT_BYTES:
            return False
        self._step_bytes = 0
        return True

    def _source(self, field: Field, old: Source | None) -> Generator[None, None, Source]:
        digest, size, terms, operations = self._digests[field.position], self._size, self._terms, self._meter.used
        if old is not None and old.digest == digest:
            self._meter.spend(old.operations)
            self._count(old.size, old.terms)
            return old
        found, strings_digest = yield from self._find(field)
        words = 0
        if found is None:
            value = sort_value = None
        elif old is not None and strings_digest and old.strings_digest == strings_digest:
            value, sort_value, words = old.value, old.sort_value, old.words
            self._count(0, old.terms - (self._terms - terms))
        else:
            value, sort_value = yield from self._convert(field, found)
            for batch in term_batches(value) if field.type == TEXT else ():
                words += count_words(batch, self._stop_words)
                if self._is_step_over(len(batch) * _NUMBER_BYTES):
                    yield
        costs = self._size - size, self._terms - terms, self._meter.used - operations
        return Source(value, sort_value, digest, strings_digest, *costs, words)

    def _find(self, field: Field) -> Generator[None, None, tuple[list[Any] | None, bytes]]:
        """Return a field's values, or None if it is missing; and their digest if they are JSON strings."""
        if field.path is None:
            value = self._hash.get(field.identifier)
            self._count(len(value or b""), value is not None)
            return None if value is None else [value], b""
        found: list[Any] = []
        digest, is_missing, has_only_strings = sha256(), True, True
        for match in (yield from self._reader.find(field.path, self._meter)):
            is_missing &= match is None
            is_several = has_several(field, match)
            self._meter.spend(len(match) if is_several else 0)
            for value in (match or [None]) if is_several else [match]:
                size = 0
                if type(value) is str:
                    data = encode(value)
                    size = len(data)
                    digest.update(b"%d:%b" % (size, data))
                elif value is not None:
                    size = _NUMBER_BYTES if field.vector is None else max(field.vector.size, VECTOR_MIN_BYTES)
                    has_only_strings = False
                if value is not None:
                    self._count(size, 1)
                    found.append(value)
                if self._is_step_over(size):
                    yield
        return (None, b"") if is_missing else (found, digest.digest() if has_only_strings else b"")

    def _convert(self, field: Field, found: list[Any]) -> Generator[None, None, tuple[Any, Any]]:
        if field.type not in (TAG, TEXT):
            values: list[Any] = []
            for part in slices(found, STEP_TERMS_COUNT if field.vector is None else _vectors_per_step(field.vector.size)):
                values += convert(field, part)[0]
                yield
            return tuple(values), values[0] if values and field.type == NUMERIC else None
        first = found[0] if found else None
        for number, value in enumerate(found):
            if not isinstance(value, bytes | str):
                found[number] = to_string(field, value)
            if self._is_step_over(0):
                yield
        sort_value = boolean_sort_value(field, first) if type(first) is bool else sort_value_of(field, found[0]) if found else None
        if "NOINDEX" in field.flags:
            return (), sort_value
        return (yield from self._tags(field, found) if field.type == TAG else self._words(field, found)), sort_value

    def _tags(self, field: Field, found: list[Any]) -> Generator[None, None, tuple[str, ...]]:
        tags: dict[str, None] = {}
        fold = str if "CASESENSITIVE" in field.flags else fold_case
        for value in found:
            self._terms -= 1  # its tags count instead
            is_one = type(value) is str and not field.separator
            for parts in ([value],) if is_one else _split(field, value):
                self._count(0, len(parts))
                for part in parts:
                    tag = part.strip()
                    if len(tag) > STEP_TEXT_BYTES:
                        folded = []
                        for piece in slices(tag, STEP_TEXT_BYTES):
                            folded.append(fold(piece))
                            yield
                        tags["".join(folded)] = None
                    else:
                        tags[fold(tag)] = None
                if self._is_step_over(min(len(value), STEP_TEXT_BYTES)):
                    yield
        if "INDEXEMPTY" not in field.flags:
            tags.pop("", None)
        return tuple(tags)

    def _words(self, field: Field, found: list[Any]) -> Generator[None, None, str]:
        """Return the same as `hypercache.search.text.join_words`."""
        joined: list[str] = []
        recent: list[str] = []
        distinct: dict[str, None] = {}
        for number, value in enumerate(found):
            recent.append(NEXT_VALUE * bool(number) + BOUNDARY * (1 if value else 2))
            for parts in _split(field, value):
                if words := list(filter(None, parts)):
                    recent += BOUNDARY.join(words), BOUNDARY
                    known = len(distinct)
                    distinct |= dict.fromkeys(words)
                    self._count(0, len(distinct) - known)
                if self._is_step_over(min(len(value), STEP_TEXT_BYTES)):
                    joined.append("".join(recent))
                    recent.clear()
                    yield
        yield from clear_in_steps(distinct)
        return "".join(joined + recent)


def _vectors_per_step(size: int) -> int:
    return max(1, 4 * STEP_TEXT_BYTES // max(size, VECTOR_MIN_BYTES))
