"""The share queries of the ``FT.*`` commands. Arguments and answers are MessagePack, to which later releases may add fields."""

from contextlib import closing
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.commands import OK, CommandError, bulk, check_reply_size, owned_slots, share_query
from hypercache.search.arguments import encode
from hypercache.search.catalog import Indexer, catalog_of, no_such_index
from hypercache.search.documents import Content, Document, Projection, read_content
from hypercache.search.execution import Matches, Search, first_keys, merge
from hypercache.search.limits import DELETE_TIMEOUT_SECONDS, INFO_WAIT_SECONDS, QUERY_TIMEOUT_SECONDS, STEP_READ_BYTES
from hypercache.search.matching import Matcher, batch_size, split_by_weight
from hypercache.search.query import EVERYTHING, Query
from hypercache.search.query_parser import parse_query
from hypercache.search.ranking.corpus import Corpus
from hypercache.search.replies import Statistics, encode_fields, encode_result, format_distance
from hypercache.search.request import Request
from hypercache.search.schema import decode_definition
from hypercache.search.vector_support import require_numpy

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from hypercache.commands import Session


# Returning a field costs about as much as reading this many bytes.
_FIELD_BYTES: Final = 16


class Answer(msgspec.Struct):
    """One primary's part of a search. The client's node checks the user's access to ``prefixes``, which only primaries know."""

    prefixes: tuple[bytes, ...]
    matches: Matches | None = None
    results: dict[bytes, bytes] | None = None  # by key, encoded for the client; a document that no longer matches is left out
    corpus: Corpus | None = None  # instead of the matches, if those depend on the counts of all primaries
    can_rank: bool = True  # release 0.7.0 refuses to rank without it


def decode_answers[T](replies: list[bytes], answer_type: type[T]) -> list[T]:
    """Decode the replies of a query of this module."""
    return [msgspec.msgpack.decode(memoryview(reply)[reply.index(b"\n") + 1 : -2], type=answer_type) for reply in replies]


def encode_answer(answer: Any) -> bytes:
    """Return the reply of a query."""
    return bulk(msgspec.msgpack.encode(answer))


def within[T](seconds: float, steps: Generator[None, None, T]) -> Generator[None, None, T]:
    """Run ``steps``, and raise CommandError after ``seconds``."""
    deadline = monotonic() + seconds
    with closing(steps):
        while True:
            try:
                next(steps)
            except StopIteration as end:
                result: T = end.value
                return result
            if monotonic() > deadline:
                raise CommandError(f"ERR Timeout limit was reached: the search took more than {seconds:g} s")
            yield


def permitted_indexer(session: Session, name: bytes, permitted: tuple[bytes, ...] | None) -> Indexer:
    """Look up an index. Raises CommandError unless its prefixes are those of `Request.permitted`."""
    catalog = catalog_of(session)
    if permitted not in (None, catalog.prefixes.get(name)):
        raise no_such_index(name)  # it was dropped after the check, and another index may have its name
    return catalog.indexer(name)


class _LocalSearch:
    """One request on this node's slots."""

    def __init__(self, session: Session, request: Request) -> None:
        self._session = session
        self._request = request
        self._owned = owned_slots(session)
        self.indexer = permitted_indexer(session, request.index, request.permitted)
        self._schema = self.indexer.index.schema
        self._query: Query = parse_query(self._schema, request)
        self._projection = Projection(self._schema, request.returned, sort_by=request.sort_by)
        self._reply_bytes = 0

    def find(self) -> Generator[None, None, Answer]:
        """Find the best matches. A node that answers for all slots also reads the page, which saves the second round."""
        request = self._request
        search = Search(self.indexer.index, request, self._query)
        answer = Answer(self._schema.prefixes)
        if self._owned is not None and search.needs_corpus:
            answer.corpus = yield from search.count(self._owned)
            return answer
        answer.matches = yield from search.run(self._owned)
        if self._owned is None and request.has_content:
            request.scores = answer.matches.scores
            answer.results = (yield from self.read(merge(request, [answer.matches])[1])).results
        return answer

    def read(self, keys: list[bytes]) -> Generator[None, None, Answer]:
        """Encode those of the documents that this node answers for, and that still match."""
        results: dict[bytes, bytes] = {}
        measuring = Query(EVERYTHING, None, self._query.distances)
        step, position, resp = batch_size(measuring), 0, self._request.resp
        while position < len(keys):
            if position:
                yield
            yield from self.indexer.subscription.catch_up(self._request.timeout)
            count, documents, contents = self._read_batch(keys[position : position + step])
            position += count
            with self.indexer.index.snapshot(self._owned) as snapshot:
                documents = yield from Matcher(self.indexer.index, snapshot).select(self._query.condition, documents)
            for number, matches in enumerate(split_by_weight(measuring, [documents])):
                if number:
                    yield
                for key, distances in (yield from self._distances(matches)).items():
                    fields = yield from self._projection.fields(contents[key], distances, self._check_size, key)
                    content = yield from encode_fields(resp, fields, self._check_size)
                    results[key] = encode_result(resp, key, content, self._request.scores.get(key))
                    self._check_size(len(results[key]))
                    self._reply_bytes += len(results[key])
        return Answer(self._schema.prefixes, results=results)

    def _check_size(self, added: int) -> None:
        check_reply_size(self._session, self._reply_bytes + added)

    def _read_batch(self, keys: list[bytes]) -> tuple[int, list[Document], dict[bytes, Content]]:
        """Read the first keys and their index entries at one moment. Returns how many keys that covers, and what exists."""
        documents: list[Document] = []
        contents: dict[bytes, Content] = {}
        count = size = 0
        while count < len(keys) and size <= STEP_READ_BYTES:
            document = self.indexer.index.documents.get(keys[count])
            count += 1
            if document is not None and (self._owned is None or self._owned[document.slot]):
                content = read_content(self.indexer.view, self._schema, document.key, self._projection.hash_fields)
                if content is not None:
                    documents.append(document)
                    contents[document.key] = content
                    size += _FIELD_BYTES * len(self._request.returned or ())
                    size += len(content) if isinstance(content, bytes) else _FIELD_BYTES * len(content)
                    if not isinstance(content, bytes) and size <= STEP_READ_BYTES:
                        size += sum(map(len, content.values()))
        return count, documents, contents

    def _distances(self, documents: list[Document]) -> Generator[None, None, dict[bytes, dict[bytes, bytes]]]:
        """Return the named distances of each document."""
        fields: dict[bytes, dict[bytes, bytes]] = {each.key: {} for each in documents}
        for name, distance in self._query.distances.items():
            for value, document in distance.measure(documents):
                fields[document.key][name] = format_distance(value)
            if len(documents) == 1 and documents[0].sources:
                yield
        return fields


@share_query("ft.search-find")
def find_matches(session: Session, arguments: list[bytes]) -> Generator[None, None, bytes]:
    """Answer a `Request` with the count and the best matches, or only with the prefixes if it asks for those."""
    request = msgspec.msgpack.decode(arguments[0], type=Request)
    if request.permitted == () and (prefixes := catalog_of(session).prefixes.get(request.index)):
        return encode_answer(Answer(prefixes))
    search = _LocalSearch(session, request)
    yield from search.indexer.subscription.catch_up(request.timeout)
    return encode_answer((yield from within(request.timeout, search.find())))


@share_query("ft.search-read")
def read_page(session: Session, arguments: list[bytes]) -> Generator[None, None, bytes]:
    """Answer a `Request` and the keys of its page with the documents."""
    request = msgspec.msgpack.decode(arguments[0], type=Request)
    search = _LocalSearch(session, request)
    yield from search.indexer.subscription.catch_up(request.timeout)
    return encode_answer((yield from within(request.timeout, search.read(arguments[1:]))))


@share_query("ft.info-count")
def count_documents(session: Session, arguments: list[bytes]) -> Generator[None, None, bytes]:
    """Answer the name of an index with its `Statistics`. During a long scan, they are those of the keys scanned so far."""
    catalog, (name,) = catalog_of(session), arguments
    indexer = catalog.indexer(name)
    try:
        yield from indexer.subscription.catch_up(INFO_WAIT_SECONDS)
    except CommandError:
        if catalog.indexer(name).subscription.progress == 1:
            yield from catalog.indexer(name).subscription.catch_up(QUERY_TIMEOUT_SECONDS)
    indexer, owned = catalog.indexer(name), owned_slots(session)
    index, failure = indexer.index, indexer.index.last_failure(owned)
    documents, records = index.count_documents(owned), sum(each.estimate_range(None, None) for each in index.terms.values())
    return encode_answer(
        Statistics(
            definition=catalog.definitions[name],
            documents=documents,
            failures=index.count_failures(owned),
            last_failure=failure and (failure[0], encode(failure[1])),
            progress=indexer.subscription.progress,
            used_bytes=index.used_bytes,
            vector_bytes=sum(each.used_bytes for each in index.vectors.values()),
            terms=sum(index.terms[position].count_terms(None, None) for position in index.schema.text_weights),
            records=documents and records * documents // len(index.documents),
            posting_bytes=sum(each.used_bytes for each in index.terms.values()),
            cursors=indexer.workspace.count_cursors(),
            store_cursors=catalog.count_cursors(),
        )
    )


@share_query("ft.dropindex-keys", timeout=DELETE_TIMEOUT_SECONDS)
def list_keys(session: Session, arguments: list[bytes]) -> Generator[None, None, bytes]:
    """Answer ``index definition start count`` with the first keys from ``start`` on, if the index still has that definition."""
    catalog, (name, definition, start, count) = catalog_of(session), arguments
    if catalog.definitions.get(name) != definition:
        raise no_such_index(name)
    indexer = catalog.indexer(name)
    yield from indexer.subscription.catch_up(DELETE_TIMEOUT_SECONDS)
    return encode_answer((yield from first_keys(indexer.index, owned_slots(session), start, int(count))))


@share_query("ft.create-check")
def check_numpy(session: Session, arguments: list[bytes]) -> Generator[Callable[[], None], None, bytes]:
    """Fail unless this node can index vectors. The first import is slow, so it runs in a thread."""
    yield require_numpy
    return OK


@share_query("ft.create-parse")
def check_definition(session: Session, arguments: list[bytes]) -> Generator[Callable[[], None], None, bytes]:
    """Fail unless this node can build the index of a definition. Only release 0.7.0 sends this query."""
    if decode_definition(arguments[0]).has_vectors:
        yield require_numpy
    return OK
