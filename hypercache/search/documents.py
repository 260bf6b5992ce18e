"""Reads hashes and JSON documents: the values that an index holds, and the fields that a search returns."""

import re
from contextlib import suppress
from functools import cache, lru_cache
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.json_documents.paths import (
    TYPE_NAME,
    Meter,
    Path,
    StepwiseReader,
    TooManyOperationsError,
    decode_document,
    encode_value,
)
from hypercache.search.arguments import decode, encode, quoted, to_number
from hypercache.search.limits import (
    COMPARISON_BYTES,
    PATH_OPERATIONS_MAX_COUNT,
    SMALL_DOCUMENT_BYTES,
    SMALL_JSON_BYTES,
    SMALL_OPERATIONS_COUNT,
    SORT_VALUE_MAX_LENGTH,
    STEP_READ_BYTES,
    STEP_TERMS_COUNT,
    VECTOR_MIN_BYTES,
)
from hypercache.search.schema import GEO, NUMERIC, TAG, Field, Schema, VectorType, compile_field_path
from hypercache.search.text import count_words, fold_case, join_words, list_words

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Mapping

    from hypercache.stores import StoreView

WHOLE_DOCUMENT: Final = b"$"
KEY_FIELD: Final = b"__key"
INVALID_JSON: Final = "the document is not valid JSON"

# These sort as the tags do. The last byte, which no JSON string has, distinguishes them from strings.
_BOOLEAN_SORT_VALUES: Final = (b"false\xff", b"true\xff")
BOOLEAN_NUMBERS: Final[dict[object, float]] = dict(zip(_BOOLEAN_SORT_VALUES, (0.0, 1.0), strict=True))
"""The values that an aggregation has for the results of `boolean_sort_value`."""

# Testing one value of a field costs about as much as searching this much text.
_TERM_BYTES: Final = 32
_SHARED_TAGS_COUNT: Final = 4096
_SHARED_TAGS_MAX_LENGTH: Final = 64
# The limits of GEOADD.
_LONGITUDE_MAX: Final = 180
_LATITUDE_MAX: Final = 85.05112878
_POINT: Final = re.compile(rb"\s*+([^\s,]++)(?:\s*+,\s*+|\s++)([^\s,]++)\s*+")

Content = dict[bytes, bytes] | bytes
"""The fields of a hash, or the text of a JSON document."""
SortValue = float | bytes | None


class Source(msgspec.Struct, frozen=True, gc=False):
    """One field of a large document: its values, how to recognize that they are unchanged, and its share of the limits."""

    value: Any
    sort_value: SortValue
    digest: bytes  # of the hash field, or of the JSON text below the path's leading names
    strings_digest: bytes  # of the matches of the path if they are strings, or empty
    size: int
    terms: int
    operations: int
    words: int = 0  # of a text field, without stop words


class Document(msgspec.Struct, frozen=True, eq=False, gc=False):
    """The indexed values of one key. A write replaces the object.

    Attributes:
        key: the key.
        slot: its hash slot.
        values: by field position, None if the field is missing. Otherwise a tuple of tags, numbers, points or
            `hypercache.search.vectors.Vector` objects, or for text the result of `hypercache.search.text.join_words`.
        sort_values: by field position, what SORTBY compares.
        weight: the further comparisons that testing a field may cost; 0 for most documents.
        sources: by field position, if the document was extracted in steps.
        number: what stands for the key in bitmaps. Another key gets it after this one has left the index.
        length: its words for ranking; see `Field.length_of`.
    """

    key: bytes
    slot: int
    values: tuple[Any, ...]
    sort_values: tuple[SortValue, ...]
    weight: int = 0
    sources: tuple[Source, ...] = ()
    number: int = 0
    length: int = 0


def read_content(view: StoreView, schema: Schema, key: bytes, fields: Iterable[bytes] | None) -> Content | None:
    """Return a key's value, or None if it is missing or not of the index's type. Of a hash, only ``fields`` are read."""
    return view.read_blob(key, TYPE_NAME) if schema.is_json else view.read_hash(key, fields)


def weight_of(size: int, terms: int) -> int:
    """Return `Document.weight` for the bytes and the number of a document's values."""
    return (size + terms * _TERM_BYTES) // COMPARISON_BYTES


def extract(schema: Schema, key: bytes, slot: int, content: Content, meter: Meter, number: int = 0) -> Document | None:
    """Return the indexed values of a key, or None if that is too much for one step. ``meter`` gets the cost.

    Raises ValueError with the reason if the values do not fit the schema.
    """
    root: Any = content
    if isinstance(content, bytes):
        if len(content) > SMALL_JSON_BYTES:
            return None
        try:
            root = decode_document(content)
        except CommandError:
            raise ValueError(INVALID_JSON) from None
    values, sort_values, size, terms, length = [], [], 0, 0, 0
    for field in schema.fields.values():
        try:
            if field.path is not None:
                found = _find(field, field.path.find(root, meter), meter)
            else:
                found = [root[field.identifier]] if field.identifier in root else None
            value = sort_value = None
            if found is not None:
                if field.vector is not None:
                    size += len(found) * (VECTOR_MIN_BYTES + field.vector.dimensions)
                else:
                    for each in found:
                        size += len(each) + 1 if type(each) is bytes or type(each) is str else 4
                if size > SMALL_DOCUMENT_BYTES:
                    return None
                value, sort_value = convert(field, found)
                if type(value) is tuple:
                    terms += len(value)
                else:
                    length += field.length_of(count_words(list_words(value), schema.stop_words))
        except TooManyOperationsError:
            return None
        except (CommandError, ValueError, OverflowError) as error:
            meter.used += size
            raise ValueError(f"field {quoted(field.name)}: {error}") from None
        values.append(value)
        sort_values.append(sort_value)
    return Document(key, slot, tuple(values), tuple(sort_values), weight_of(size, terms), (), number, length)


def has_several(field: Field, match: Any) -> bool:
    """Return whether a match of a field's path is an array of values."""
    return type(match) is list and (field.vector is None or not match or type(match[0]) is list)


def _find(field: Field, matches: list[Any], meter: Meter) -> list[Any] | None:
    """Return a field's values with arrays flattened and without nulls, or None if the field is missing."""
    values: list[Any] = []
    is_missing = True
    for match in matches:
        if match is not None:
            is_missing = False
            if type(match) is list and has_several(field, match):
                meter.spend(len(match))
                values += [each for each in match if each is not None]
            else:
                values.append(match)
    return None if is_missing else values


def convert(field: Field, found: list[Any]) -> tuple[Any, SortValue]:
    """Return a field's entries of `Document.values` and `Document.sort_values`."""
    if field.vector is not None:
        return _vectors(field.vector, found), None
    if field.type == NUMERIC:
        numbers = tuple(map(_number, found))
        return numbers, numbers[0] if numbers else None
    if field.type == GEO:
        return tuple(map(parse_point, found)), None
    strings = [to_string(field, found[0])] if len(found) == 1 else [to_string(field, value) for value in found]
    if field.type == TAG and len(strings) == 1 and len(strings[0]) <= _SHARED_TAGS_MAX_LENGTH:
        converted = _shared_tags(field.separator, field.flags, strings[0])
    else:
        converted = _convert_strings(field, strings)
    return (converted[0], boolean_sort_value(field, found[0])) if found and type(found[0]) is bool else converted


def _convert_strings(field: Field, strings: list[str]) -> tuple[Any, SortValue]:
    sort_value = sort_value_of(field, strings[0]) if strings else None
    if "NOINDEX" in field.flags:
        return (), sort_value
    return _tags(field, strings) if field.type == TAG else join_words(strings), sort_value


@lru_cache(_SHARED_TAGS_COUNT)
def _shared_tags(separator: str, flags: tuple[str, ...], value: str) -> tuple[Any, SortValue]:
    """Most tag fields have few distinct values. Their documents share one copy of each."""
    return _convert_strings(Field(0, b"", b"", TAG, flags=flags, separator=separator), [value])


def sort_value_of(field: Field, value: str | bytes) -> bytes:
    """Return what SORTBY compares of a string."""
    # A character has at most 4 bytes.
    start = (value if isinstance(value, str) else decode(value[: 4 * SORT_VALUE_MAX_LENGTH]))[:SORT_VALUE_MAX_LENGTH]
    return encode(start if keeps_case(field) else fold_case(start))


def boolean_sort_value(field: Field, value: bool) -> bytes:
    """Return what SORTBY compares of a JSON Boolean. As in Redis, it is a string in a SORTABLE field, and a number in others."""
    return encode(to_string(field, value)) if "SORTABLE" in field.flags else _BOOLEAN_SORT_VALUES[value]


def keeps_case(field: Field) -> bool:
    """Return whether the sort value of a string has its case."""
    return "SORTABLE" not in field.flags or "UNF" in field.flags or "CASESENSITIVE" in field.flags


def _vectors(vector_type: VectorType, found: list[Any]) -> tuple[Any, ...]:
    parse_vector = _vector_parser()
    return tuple([parse_vector(vector_type, value) for value in found])


@cache
def _vector_parser() -> Callable[[VectorType, Any], Any]:
    """Import numpy only for an index with vectors."""
    from hypercache.search.vectors import parse_vector

    return parse_vector


def _number(value: Any) -> float:
    number = to_number(value) if isinstance(value, bytes) else float(value) if type(value) in (int, float) else None
    if number is None:
        raise ValueError("the value is not a number")
    return number


def parse_point(value: Any) -> tuple[float, float]:
    """Return the latitude and the longitude of ``longitude,latitude``. Raises ValueError."""
    text = encode(value) if isinstance(value, str) else value
    found = _POINT.fullmatch(text) if isinstance(text, bytes) else None
    longitude, latitude = map(to_number, found.groups()) if found else (None, None)
    if longitude is None or latitude is None:
        raise ValueError("the value is not a string of the form longitude,latitude")
    return to_point(longitude, latitude)


def to_point(longitude: float, latitude: float) -> tuple[float, float]:
    """Return a point as the index holds it. Raises ValueError if it is out of range."""
    if abs(longitude) > _LONGITUDE_MAX or abs(latitude) > _LATITUDE_MAX:
        raise ValueError(f"the longitude must be within ±{_LONGITUDE_MAX}, and the latitude within ±{_LATITUDE_MAX}")
    return latitude, longitude


def to_string(field: Field, value: Any) -> str:
    """Return a value of a tag or text field as text."""
    if isinstance(value, str):
        return value
    if isinstance(value, bytes):
        return decode(value)
    if isinstance(value, bool) and field.type == TAG:
        return "true" if value else "false"
    raise ValueError("the value is not a string")


def _tags(field: Field, strings: list[str]) -> tuple[str, ...]:
    if field.separator:
        strings = field.separator.join(strings).split(field.separator) if strings else []
    stripped = map(str.strip, strings)
    tags = set(stripped if "CASESENSITIVE" in field.flags else map(fold_case, stripped))
    if "INDEXEMPTY" not in field.flags:
        tags.discard("")
    return tuple(tags)


def normalize_tag(field: Field, tag: str) -> str:
    """Return a tag as the index holds it."""
    return tag.strip() if "CASESENSITIVE" in field.flags else fold_case(tag.strip())


def encode_match(value: Any) -> bytes | None:
    """Return a JSON value as a field of a reply, or None for null. As in Redis, a Boolean is 1 or 0."""
    if type(value) is bool:
        return b"%d" % value
    return None if value is None else encode(value) if isinstance(value, str) else encode_value(value)


class Projection:
    """Selects the fields that a search returns.

    Args:
        schema: the index's definition.
        returned: the field or path for each name in the reply, from RETURN. None returns the whole document.
        convert: makes the value of a field from the first match of its JSON path.
        sort_by: the name in SORTBY. As in Redis, this field precedes a whole document that does not have it under that name.
    """

    def __init__(
        self,
        schema: Schema,
        returned: Mapping[bytes, bytes] | None,
        convert: Callable[[Any], Any] = encode_match,
        sort_by: bytes | None = None,
    ) -> None:
        self._convert = convert
        self._is_whole = returned is None
        self._returned = returned or ({sort_by: sort_by} if self._is_whole and sort_by and sort_by in schema.fields else {})
        self._identifiers = {
            source: schema.fields[source].identifier if source in schema.fields else source for source in self._returned.values()
        }
        self._paths: dict[bytes, Path] = {
            source: compile_field_path(identifier)
            for source, identifier in self._identifiers.items()
            if schema.is_json and identifier != WHOLE_DOCUMENT and (source in schema.fields or source.startswith(b"$"))
        }
        fields = (schema.fields[source] for source in self._paths if source in schema.fields)
        self._sortable = {field.name: field for field in fields if "SORTABLE" in field.flags}

    @property
    def hash_fields(self) -> Iterable[bytes] | None:
        """The fields of a hash that `fields` needs; None for all."""
        return None if self._is_whole else self._identifiers.values()

    def fields(
        self, content: Content, distances: Mapping[bytes, bytes], check_size: Callable[[int], None], key: bytes | None = None
    ) -> Generator[None, None, Iterable[tuple[bytes, bytes]]]:
        """Return the names and values for one document. Missing fields are left out. ``check_size`` may refuse a size."""
        stored = {WHOLE_DOCUMENT: content} if isinstance(content, bytes) else content
        values = (yield from self._first_matches(content, check_size)) if self._paths and isinstance(content, bytes) else {}
        for source, identifier in self._identifiers.items():
            if source in distances:
                values[source] = distances[source]
            elif source not in self._paths:
                values[source] = stored.get(identifier, key if source == KEY_FIELD else None)
        selected = [(name, value) for name, source in self._returned.items() if (value := values[source]) is not None]
        if not self._is_whole:
            return selected
        selected = [pair for pair in selected if pair[0] not in stored]
        return chain(distances.items(), selected, (pair for pair in stored.items() if pair[0] not in distances))

    def _first_matches(self, text: bytes, check_size: Callable[[int], None]) -> Generator[None, None, dict[bytes, bytes | None]]:
        values: dict[bytes, bytes | None]
        if len(text) <= SMALL_JSON_BYTES and len(text) * len(self._paths) <= 16 * STEP_READ_BYTES:
            root, meter = decode_document(text), Meter(SMALL_OPERATIONS_COUNT)
            with suppress(TooManyOperationsError):
                values = {source: self._first(source, path.find(root, meter)) for source, path in self._paths.items()}
                if meter.used > STEP_TERMS_COUNT // 8:
                    yield
                return values
        reader, meter, values, size = StepwiseReader(text, self._paths.values()), Meter(PATH_OPERATIONS_MAX_COUNT), {}, 0
        for source, path in self._paths.items():
            values[source] = self._first(source, (yield from reader.find(path, meter, only_first=True)))
            size += len(value) if isinstance(value := values[source], bytes) else 0
            check_size(size)
            yield
        yield from reader.release()
        return values

    def _first(self, source: bytes, matches: list[Any]) -> Any:
        if matches and type(matches[0]) is bool and source in self._sortable:
            return boolean_sort_value(self._sortable[source], matches[0])
        return self._convert(matches[0]) if matches else None
