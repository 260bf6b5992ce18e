"""Reads hashes and JSON documents: the values that an index holds, and the fields that a search returns."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.json_documents.paths import TYPE_NAME, Path, compile_path, decode_document, encode_value
from hypercache.search.arguments import decode, encode, quoted, to_number
from hypercache.search.schema import NUMERIC, TAG, Field, Schema, VectorType
from hypercache.search.text import fold_case, join_words

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from hypercache.store_plugins import StoreView

WHOLE_DOCUMENT: Final = b"$"

Content = dict[bytes, bytes] | bytes
"""The fields of a hash, or the text of a JSON document."""
SortValue = float | bytes | None


class Document(msgspec.Struct, frozen=True, eq=False, gc=False):
    """The indexed values of one key. A write replaces the object.

    Attributes:
        key: the key.
        slot: its hash slot.
        values: by field position, None if the field is missing. Otherwise a tuple of tags, numbers or
            `hypercache.search.vectors.Vector` objects, or for text the result of `hypercache.search.text.join_words`.
        sort_values: by field position, what SORTBY compares.
    """

    key: bytes
    slot: int
    values: tuple[Any, ...]
    sort_values: tuple[SortValue, ...]


def read_content(view: StoreView, schema: Schema, key: bytes, fields: Iterable[bytes] | None) -> Content | None:
    """Return a key's value, or None if it is missing or not of the index's type. Of a hash, only ``fields`` are read."""
    return view.read_blob(key, TYPE_NAME) if schema.is_json else view.read_hash(key, fields)


def extract(schema: Schema, key: bytes, slot: int, content: Content) -> Document:
    """Return the indexed values of a key. Raises ValueError with the reason if they do not fit the schema."""
    try:
        root = decode_document(content) if isinstance(content, bytes) else content
    except CommandError:
        raise ValueError("the document is not valid JSON") from None
    converted = []
    for field in schema.fields.values():
        try:
            found = _find(field, root)
            converted.append((None, None) if found is None else _convert(field, found))
        except (CommandError, ValueError, OverflowError) as error:
            raise ValueError(f"field {quoted(field.name)}: {error}") from None
    return Document(key, slot, *zip(*converted, strict=True))


def _find(field: Field, root: Any) -> list[Any] | None:
    """Return a field's values with arrays flattened and without nulls, or None if the field is missing."""
    if field.path is None:
        return [root[field.identifier]] if field.identifier in root else None
    matches = [match for match in field.path.find(root) if match is not None]
    if not matches:
        return None
    values = []
    for match in matches:
        is_several = isinstance(match, list) and (field.vector is None or not match or isinstance(match[0], list))
        values += [each for each in match if each is not None] if is_several else [match]
    return values


def _convert(field: Field, found: list[Any]) -> tuple[Any, SortValue]:
    if field.vector is not None:
        return _vectors(field.vector, found), None
    if field.type == NUMERIC:
        numbers = tuple(map(_number, found))
        return numbers, numbers[0] if numbers else None
    strings = [_string(field, value) for value in found]
    keeps_case = "SORTABLE" not in field.flags or "UNF" in field.flags or "CASESENSITIVE" in field.flags
    sort_value = encode(strings[0] if keeps_case else fold_case(strings[0])) if strings else None
    if "NOINDEX" in field.flags:
        return (), sort_value
    return _tags(field, strings) if field.type == TAG else join_words(strings), sort_value


def _vectors(vector_type: VectorType, found: list[Any]) -> tuple[Any, ...]:
    from hypercache.search.vectors import parse_vector

    if not all(isinstance(value, bytes | list) for value in found):
        raise ValueError("the value is not an array")
    return tuple(parse_vector(vector_type, value) for value in found)


def _number(value: Any) -> float:
    number = to_number(value) if isinstance(value, bytes) else float(value) if type(value) in (int, float) else None
    if number is None:
        raise ValueError("the value is not a number")
    return number


def _string(field: Field, value: Any) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, bytes):
        return decode(value)
    if isinstance(value, bool) and field.type == TAG:
        return "true" if value else "false"
    raise ValueError("the value is not a string")


def _tags(field: Field, strings: list[str]) -> tuple[str, ...]:
    if field.separator:
        strings = [part for string in strings for part in string.split(field.separator)]
    tags = {normalize_tag(field, string) for string in strings}
    return tuple(tags if "INDEXEMPTY" in field.flags else tags - {""})


def normalize_tag(field: Field, tag: str) -> str:
    """Return a tag as the index holds it."""
    return tag.strip() if "CASESENSITIVE" in field.flags else fold_case(tag.strip())


class Projection:
    """Selects the fields that a search returns.

    Args:
        schema: the index's definition.
        returned: the field or path for each name in the reply, from RETURN. None returns the whole document.
    """

    def __init__(self, schema: Schema, returned: Mapping[bytes, bytes] | None) -> None:
        self._returned = returned
        self._identifiers = {
            source: schema.fields[source].identifier if source in schema.fields else source for source in (returned or {}).values()
        }
        self._paths: dict[bytes, Path] = {
            source: compile_path(identifier)
            for source, identifier in self._identifiers.items()
            if schema.is_json and identifier != WHOLE_DOCUMENT and (source in schema.fields or source.startswith(b"$"))
        }

    @property
    def hash_fields(self) -> Iterable[bytes] | None:
        """The fields of a hash that `fields` needs; None for all."""
        return None if self._returned is None else self._identifiers.values()

    def fields(self, content: Content, distances: Mapping[bytes, bytes]) -> Sequence[tuple[bytes, bytes]]:
        """Return the names and values for one document. Missing fields are left out."""
        stored = {WHOLE_DOCUMENT: content} if isinstance(content, bytes) else content
        if self._returned is None:
            return [*distances.items(), *(pair for pair in stored.items() if pair[0] not in distances)]
        root = decode_document(content) if self._paths and isinstance(content, bytes) else None
        values: dict[bytes, bytes | None] = {}
        for source, identifier in self._identifiers.items():
            if source in distances:
                values[source] = distances[source]
            else:
                values[source] = _first_match(self._paths[source], root) if source in self._paths else stored.get(identifier)
        return [(name, value) for name, source in self._returned.items() if (value := values[source]) is not None]


def _first_match(path: Path, root: Any) -> bytes | None:
    value = next(iter(path.find(root)), None)
    return None if value is None else encode(value) if isinstance(value, str) else encode_value(value)
