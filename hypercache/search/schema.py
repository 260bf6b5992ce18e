"""Index definitions: the arguments of FT.CREATE, and their stored form."""

import math
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.json_documents.paths import Path, compile_path
from hypercache.search.arguments import Arguments, decode, parse_count, parse_number, quoted, unsupported
from hypercache.search.limits import DEFINITION_MAX_BYTES, DIMENSIONS_MAX_COUNT, FIELDS_MAX_COUNT, WEIGHT_MAX
from hypercache.search.ranking.stemming import parse_language
from hypercache.search.text import STOP_WORDS, fold_case

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

TAG: Final = "TAG"
TEXT: Final = "TEXT"
NUMERIC: Final = "NUMERIC"
GEO: Final = "GEO"
VECTOR: Final = "VECTOR"

ALL_KEYS: Final = (b"",)
"""The prefixes of an index without PREFIX."""

# A stored definition is this byte, then the arguments of FT.CREATE after the index name as a MessagePack array.
_FORMAT_VERSION: Final = b"\x01"

# The flags of each field type, in the order of FT.INFO.
_FLAGS: Final = {
    TAG: ("CASESENSITIVE", "SORTABLE", "UNF", "NOINDEX", "WITHSUFFIXTRIE", "INDEXEMPTY", "INDEXMISSING"),
    TEXT: ("SORTABLE", "UNF", "NOSTEM", "NOINDEX", "WITHSUFFIXTRIE", "INDEXEMPTY", "INDEXMISSING"),
    NUMERIC: ("SORTABLE", "UNF", "NOINDEX", "INDEXMISSING"),
    GEO: ("SORTABLE", "UNF", "NOINDEX", "INDEXMISSING"),
    VECTOR: ("INDEXMISSING",),
}
_FIELD_OPTIONS: Final = frozenset((*_FLAGS[TAG], *_FLAGS[TEXT], "SEPARATOR", "WEIGHT", "PHONETIC"))
_FIELD_STARTS: Final = frozenset((*_FLAGS, "GEOSHAPE", "AS"))
# These parameters tune speed and recall. An exact search satisfies any value.
_TUNING: Final = {
    "FLAT": ("INITIAL_CAP", "BLOCK_SIZE"),
    "HNSW": ("INITIAL_CAP", "BLOCK_SIZE", "M", "EF_CONSTRUCTION", "EF_RUNTIME", "EPSILON"),
}
_DATA_TYPES: Final = ("FLOAT32", "FLOAT64", "FLOAT16", "INT8", "UINT8")
_METRICS: Final = ("COSINE", "L2", "IP")


class VectorType(msgspec.Struct, frozen=True):
    """The parameters of a vector field. ``m`` and ``ef_construction`` are only reported."""

    algorithm: str
    data_type: str
    dimensions: int
    metric: str
    m: int
    ef_construction: int

    @property
    def size(self) -> int:
        """The bytes of one vector in the index, which holds the smaller types as FLOAT32."""
        return self.dimensions * (8 if self.data_type == "FLOAT64" else 4)


class Field(msgspec.Struct):
    """One field of a schema."""

    position: int
    identifier: bytes  # the hash field or JSON path
    name: bytes  # the name in queries
    type: str
    path: Path | None = None
    flags: tuple[str, ...] = ()
    separator: str = ""  # empty if a value is one tag
    weight: float = 1.0
    vector: VectorType | None = None

    def length_of(self, words: int) -> int:
        """Return what the field adds to the length of a document that has this many words in it."""
        return math.ceil(words * min(self.weight, WEIGHT_MAX))


class Schema(msgspec.Struct):
    """The definition of an index."""

    is_json: bool = False
    prefixes: tuple[bytes, ...] = ALL_KEYS
    score: float = 1.0
    declared_stop_words: frozenset[str] | None = None
    fields: dict[bytes, Field] = {}  # by name, in order of position
    language: str | None = None  # None if it is not declared
    options: tuple[str, ...] = ()  # NOHL and MAXTEXTFIELDS, which are only reported: they describe every index

    @property
    def stop_words(self) -> frozenset[str]:
        """The words that queries ignore."""
        return STOP_WORDS if self.declared_stop_words is None else self.declared_stop_words

    @property
    def text_weights(self) -> dict[int, float]:
        """The weight of each text field that can be searched, by position."""
        fields = [field for field in self.fields.values() if field.type == TEXT and "NOINDEX" not in field.flags]
        return {field.position: min(field.weight, WEIGHT_MAX) for field in fields}

    @property
    def has_vectors(self) -> bool:
        """Whether the index needs numpy."""
        return any(field.type == VECTOR for field in self.fields.values())


def compile_field_path(text: bytes) -> Path:
    """Parse the path of a field. Only time can limit a regular expression, so replicas could disagree about its result."""
    if text.startswith(b"$"):
        # Redis reads ``$t`` as ``$.t`` here, although its JSON commands take that for the member "$t".
        steps = text[1:].lstrip()
        text = b"$" + steps if steps[:1] in (b"", b".", b"[") else b"$." + steps
    path = compile_path(text)
    if path.has_regex:
        raise unsupported("a regular expression in the JSONPath of a field")
    return path


def encode_definition(arguments: Sequence[bytes]) -> bytes:
    """Return the metadata entry for the arguments of `parse_schema`. Raises CommandError if it would be too large."""
    if len(arguments) <= DEFINITION_MAX_BYTES and sum(map(len, arguments)) <= DEFINITION_MAX_BYTES:
        entry = _FORMAT_VERSION + msgspec.msgpack.encode(arguments)
        if len(entry) <= DEFINITION_MAX_BYTES:
            return entry
    raise CommandError(f"ERR the definition of an index can have at most {DEFINITION_MAX_BYTES} bytes")


def decode_definition(entry: bytes) -> Schema:
    """Parse a metadata entry. Raises CommandError if this release does not understand it."""
    return parse_schema(definition_arguments(entry))


def definition_arguments(entry: bytes) -> list[bytes]:
    """Return the arguments of FT.CREATE after the name. Raises CommandError like `decode_definition`."""
    if not entry.startswith(_FORMAT_VERSION):
        raise CommandError("ERR the index was created by a newer release")
    try:
        return msgspec.msgpack.decode(entry[1:], type=list[bytes])
    except msgspec.DecodeError:
        raise CommandError("ERR the definition of the index is damaged") from None


def parse_schema(args: Sequence[bytes], check_prefixes: Callable[[Sequence[bytes]], None] | None = None) -> Schema:
    """Parse the arguments of FT.CREATE that follow the index name. Raises CommandError.

    ``check_prefixes`` may refuse the prefixes before the fields are parsed.
    """
    arguments, schema = Arguments(args), Schema()
    while arguments and not arguments.accept("SCHEMA"):
        _parse_index_option(arguments, schema)
    if check_prefixes is not None:
        check_prefixes(schema.prefixes)
    if not arguments:
        raise CommandError("ERR FT.CREATE needs SCHEMA and at least one field")
    while arguments:
        if len(schema.fields) == FIELDS_MAX_COUNT:
            raise CommandError(f"ERR an index can have at most {FIELDS_MAX_COUNT} fields")
        field = _parse_field(arguments, schema)
        if schema.fields.setdefault(field.name, field) is not field:
            raise CommandError(f"ERR Duplicate field in schema: {quoted(field.name)}")
    return schema


def _parse_index_option(arguments: Arguments, schema: Schema) -> None:
    match option := arguments.keyword():
        case "ON":
            key_type = arguments.keyword(option)
            if key_type not in ("HASH", "JSON"):
                raise CommandError(f"ERR ON must be followed by HASH or JSON, not {key_type}")
            schema.is_json = key_type == "JSON"
        case "PREFIX":
            schema.prefixes = tuple(arguments.counted(option)) or ALL_KEYS
        case "SCORE":
            schema.score = parse_number(arguments.take(option), option)
            if schema.score > 1:
                raise CommandError("ERR SCORE must be between 0 and 1")
        case "LANGUAGE":
            schema.language = parse_language(arguments.take(option))
        case "NOHL" | "MAXTEXTFIELDS":
            schema.options = tuple(sorted({*schema.options, option}))
        case "STOPWORDS":
            schema.declared_stop_words = frozenset(fold_case(decode(word)) for word in arguments.counted(option))
        case _:
            raise unsupported(f"the FT.CREATE option {option}")


def _parse_field(arguments: Arguments, schema: Schema) -> Field:
    identifier = arguments.take("SCHEMA")
    name = arguments.take("AS") if arguments.accept("AS") else identifier
    if not arguments:
        raise CommandError(f"ERR field {quoted(name)} has no type")
    field = Field(len(schema.fields), identifier, name, arguments.keyword())
    if field.type not in _FLAGS:
        raise unsupported(f"the type {field.type} of field {quoted(name)}")
    if schema.is_json:
        field.path = compile_field_path(identifier)
    elif field.type == TAG:
        field.separator = ","
    if field.type == VECTOR:
        field.vector = _parse_vector_type(arguments)
    _parse_field_options(arguments, field)
    return field


def _parse_field_options(arguments: Arguments, field: Field) -> None:
    flags = set()
    while (option := arguments.peek()) in _FIELD_OPTIONS:
        if option not in _FLAGS[field.type] and arguments.peek(1) in _FIELD_STARTS:
            break  # the next field has the name of an option, such as "weight"
        arguments.keyword()
        if option in _FLAGS[field.type]:
            flags.add(option)
        elif (field.type, option) == (TEXT, "WEIGHT"):
            field.weight = parse_number(arguments.take(option), option)
        elif (field.type, option) == (TAG, "SEPARATOR"):
            field.separator = decode(arguments.take(option))
            if len(field.separator) > 1:
                raise CommandError("ERR SEPARATOR must be a single character")
        else:
            raise unsupported(f"the option {option} of {field.type} fields")
    if field.path is not None and "SORTABLE" in flags:
        flags.add("UNF")  # Redis never normalizes the values of JSON documents
    field.flags = tuple(flag for flag in _FLAGS[field.type] if flag in flags)


def _parse_vector_type(arguments: Arguments) -> VectorType:
    algorithm = arguments.keyword(VECTOR)
    if algorithm not in _TUNING:
        raise unsupported(f"the vector algorithm {algorithm}")
    parameters = Arguments(arguments.counted(algorithm))
    names: dict[str, str] = {}
    numbers = {"M": 16, "EF_CONSTRUCTION": 200}
    while parameters:
        name = parameters.keyword()
        if name in ("TYPE", "DISTANCE_METRIC"):
            names[name] = parameters.keyword(name)
        elif name != "DIM" and name not in _TUNING[algorithm]:
            raise unsupported(f"the {algorithm} parameter {name}")
        elif name == "EPSILON":
            parse_number(parameters.take(name), name)
        else:
            numbers[name] = parse_count(parameters.take(name), name)
    for name in ("TYPE", "DIM", "DISTANCE_METRIC"):
        if name not in names and name not in numbers:
            raise CommandError(f"ERR a vector field needs the parameter {name}")
    if names["TYPE"] not in _DATA_TYPES:
        raise unsupported(f"the vector type {names['TYPE']}")
    if names["DISTANCE_METRIC"] not in _METRICS:
        raise unsupported(f"the distance metric {names['DISTANCE_METRIC']}")
    if not 1 <= numbers["DIM"] <= DIMENSIONS_MAX_COUNT:
        raise CommandError(f"ERR DIM must be between 1 and {DIMENSIONS_MAX_COUNT}")
    return VectorType(algorithm, names["TYPE"], numbers["DIM"], names["DISTANCE_METRIC"], numbers["M"], numbers["EF_CONSTRUCTION"])
