"""Makes rows of documents. A value comes from the index if that has it, and otherwise from the key."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.search.aggregation.plan import SCORE, Sort
from hypercache.search.aggregation.values import VALUE_BYTES, Properties, Row, size_of
from hypercache.search.arguments import decode, encode, quoted
from hypercache.search.documents import (
    BOOLEAN_NUMBERS,
    KEY_FIELD,
    WHOLE_DOCUMENT,
    Content,
    Document,
    Projection,
    encode_match,
    keeps_case,
    read_content,
)
from hypercache.search.limits import SORT_VALUE_MAX_LENGTH, STEP_READ_BYTES
from hypercache.search.matching import select_in_steps
from hypercache.search.schema import NUMERIC, TAG, TEXT, Field, Schema
from hypercache.search.text import fold_case

if TYPE_CHECKING:
    from collections.abc import Collection, Generator, Iterator, Mapping

    from hypercache.search.aggregation.plan import Aggregation
    from hypercache.search.aggregation.workspace import Budget
    from hypercache.search.catalog import Indexer
    from hypercache.search.query import Query

# Reading a key costs about this many comparisons, and so does each JSON path.
_READ_COST: Final = 4
_EXACT_INTEGER_MAX: Final = 2**53


def _json_value(match: Any) -> float | bytes | None:
    """An integer that a float cannot hold stays an integer."""
    if not isinstance(match, int | float):
        return encode_match(match)
    return match if abs(match) > _EXACT_INTEGER_MAX else float(match)


def _is_in_index(schema: Schema, field: Field, *, is_loaded: bool) -> bool:
    """As in Redis, a SORTABLE string of a hash is in lower case unless LOAD names it. Of a JSON array, the index has one value."""
    if is_loaded and schema.is_json:
        return False
    return field.type == NUMERIC or (field.type in (TAG, TEXT) and (keeps_case(field) or not is_loaded))


class Loader:
    """Reads the properties that an aggregation starts with. Raises CommandError if a step needs an unknown one.

    Args:
        only: if not None, other properties are left out.
    """

    def __init__(
        self, indexer: Indexer, query: Query, plan: Aggregation, budget: Budget, only: Collection[bytes] | None = None
    ) -> None:
        self._indexer = indexer
        self._schema = schema = indexer.index.schema
        self._query = query
        self._budget = budget
        self._timeout = plan.request.timeout
        self._loads_all = plan.loads_all and only is None
        computed = [*query.distances, *([SCORE] if plan.request.has_scores else [])]
        sources = {name: name for name in computed} | plan.loaded
        for name in plan.inputs:
            if name not in sources and name not in schema.fields and name != KEY_FIELD and not plan.loads_all:
                raise CommandError(f"ERR Property {quoted(name)} not loaded nor in schema")
            sources.setdefault(name, name)
        self._sources = {name: source for name, source in sources.items() if only is None or name in only}
        self._indexed: dict[bytes, int] = {}  # the position of the field
        self._stored: dict[bytes, bytes] = {}
        for name, source in self._sources.items():
            field = schema.fields.get(source)
            if field is not None and _is_in_index(
                schema, field, is_loaded=name in plan.loaded or (plan.loads_all and not schema.is_json)
            ):
                self._indexed[name] = field.position
            elif source != KEY_FIELD and source not in computed:
                self._stored[name] = source
        self._identifiers = {
            name: schema.fields[each].identifier if each in schema.fields else each for name, each in self._stored.items()
        }
        self._projection = Projection(schema, self._stored, _json_value)
        self._sorted = {name for step in plan.steps if isinstance(step, Sort) for name, _ in step.keys}
        self.needs_scores = plan.request.has_scores and SCORE in self._sources.values()

    @property
    def stored_count(self) -> int:
        """How many fields or paths it reads from each key. A whole key counts as one."""
        return len(self._stored) + self._loads_all

    @property
    def cost(self) -> int:
        """The comparisons for each document, without reading its key."""
        distances = self._query.distances
        return 2 + sum(distances[source].cost() if source in distances else 1 for source in self._sources.values())

    def rows(self, documents: list[Document], scores: Mapping[int, float]) -> Iterator[list[Row] | None]:
        """Yield the rows for a batch of `Matcher.batches`, and None between steps. ``scores`` are by `Document.number`."""
        if not self.stored_count and not any(map(self._truncated, [each for each in documents if each.weight])):
            yield self._from_index(documents, scores, [{}] * len(documents))
            return
        remaining = documents[::-1]
        while remaining:
            yield from self._indexer.subscription.catch_up(self._timeout)
            current, stored = [], []
            for old, document, content in self._read(remaining):
                # The key may have changed since the snapshot. Its row must not contradict the query.
                if document is old or (document.number == old.number and (yield from select_in_steps(self._query, [document]))):
                    current.append(document)
                    is_plain = isinstance(content, dict) and not document.weight
                    values = self._from_hash(content) if is_plain else (yield from self._project(document, content))
                    stored.append(self._with_whole(values, content) if self._loads_all else values)
            yield self._from_index(current, scores, stored)
            if self._budget.spend(_READ_COST * len(current)):
                yield None

    def _truncated(self, document: Document) -> dict[bytes, bytes]:
        """Return the sources of the strings of which the index may have only the start."""
        values = ((name, document.sort_values[position]) for name, position in self._indexed.items())
        return {name: self._sources[name] for name, value in values if type(value) is bytes and len(value) >= SORT_VALUE_MAX_LENGTH}

    def _read(self, remaining: list[Document]) -> list[tuple[Document, Document, Content]]:
        """Remove some documents from the end. Return each that still exists with its current version and its content."""
        found, size, view, lookup = [], 0, self._indexer.view, self._indexer.index.documents.get
        usual = None if self._loads_all else tuple(self._identifiers.values())
        while remaining and size <= STEP_READ_BYTES:
            old = remaining.pop()
            if (document := lookup(old.key)) is None:
                continue
            fields = self._projection_of(document).hash_fields if document.weight and not self._loads_all else usual
            if (content := read_content(view, self._schema, old.key, fields)) is not None:
                found.append((old, document, content))
                size += len(content) if isinstance(content, bytes) else VALUE_BYTES * len(content) + sum(map(len, content.values()))
        self._budget.hold(size)
        return found

    def _projection_of(self, document: Document) -> Projection:
        truncated = document.weight and self._truncated(document)
        return Projection(self._schema, self._stored | truncated, _json_value) if truncated else self._projection

    def _from_hash(self, content: Any) -> Properties:
        """Do what `_project` does for a small hash, without its overhead."""
        return {name: content[field] for name, field in self._identifiers.items() if field in content}

    def _project(self, document: Document, content: Content) -> Generator[None, None, Properties]:
        budget = self._budget
        values: Properties = dict((yield from self._projection_of(document).fields(content, {}, budget.check_room)))
        for name, value in values.items():
            if type(value) is int:
                # A string keeps all digits of an id, but would not sort as a number.
                values[name] = float(value) if name in self._sorted else b"%d" % value
        for name in self._truncated(document) if document.weight else ():
            if isinstance(text := values.get(name), bytes) and not keeps_case(self._schema.fields[self._sources[name]]):
                values[name] = encode(fold_case(decode(text)))
        budget.hold(sum(map(size_of, values.values())))
        if budget.spend(_READ_COST * len(values)):
            yield
        return values

    def _with_whole(self, values: Properties, content: Content) -> Properties:
        whole = {WHOLE_DOCUMENT: content} if isinstance(content, bytes) else content
        return values | ({name: value for name, value in whole.items() if name not in self._sources} if self._sources else whole)

    def _from_index(self, documents: list[Document], scores: Mapping[int, float], stored: list[Properties]) -> list[Row]:
        """Return the rows, with their properties in the order of the sources. ``stored`` has the values from each key."""
        rows = [Row(each.key, {}, each.number) for each in documents]
        for name, source in self._sources.items():
            column: list[Any]
            if name in self._stored:
                column = [each.get(name) for each in stored]
            elif (position := self._indexed.get(name)) is not None:
                column = [each.sort_values[position] for each in documents]
                if self._schema.is_json:
                    column = list(map(BOOLEAN_NUMBERS.get, column, column, strict=False))
            elif source in self._query.distances:
                distances = {each.number: value for value, each in self._query.distances[source].measure(documents)}
                column = [distances.get(each.number) for each in documents]
            else:
                column = [each.key if source == KEY_FIELD else scores[each.number] for each in documents]
            for row, value in zip(rows, column, strict=True):
                if value is not None:
                    row.properties[name] = value
        if any(stored):
            for row, values in zip(rows, stored, strict=True):
                row.properties |= values
        return rows
