"""The ``FT.*`` commands. They run on the client's node, and send the primaries the queries of `shard_queries`.

Each command first checks the user's key permissions. FT.SEARCH and FT.INFO also run on proxies (`access`). The other commands are
``cluster_wide``, which makes a proxy forward them to a node.
"""

from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.commands import (
    OK,
    CommandError,
    Shares,
    bulks,
    call,
    check_reply_size,
    command,
    decode_reply,
    gather_command,
    has_key_access,
    require_key_access,
)
from hypercache.search.access import permitted_answers, with_read_access
from hypercache.search.arguments import Arguments, unsupported
from hypercache.search.catalog import STORAGE_TIER_ERROR, catalog_of, no_such_index
from hypercache.search.execution import merge
from hypercache.search.limits import DELETE_BATCH_COUNT, DELETE_TIMEOUT_SECONDS, INDEXES_MAX_COUNT, NAME_MAX_BYTES
from hypercache.search.ranking.corpus import add_up
from hypercache.search.replies import Statistics, encode_result, info_reply, search_reply
from hypercache.search.request import Request, parse_request
from hypercache.search.schema import decode_definition, encode_definition, parse_schema
from hypercache.search.shard_queries import (
    Answer,
    check_numpy,
    count_documents,
    decode_answers,
    find_matches,
    list_keys,
    read_page,
)

if TYPE_CHECKING:
    from collections.abc import Generator

    from hypercache.commands import Session

# Without ERR, as in Redis: programs compare the whole text.
_ALREADY_EXISTS: Final = "Index already exists"
_UNKNOWN_INDEX: Final = "Unknown Index name"  # exactly as in Redis: clients compare the whole error of FT.DROPINDEX
# By the ACL categories that they have in Redis 8, besides @search and @slow.
_UNSUPPORTED_COMMANDS: Final = {
    "": (
        "aliasadd aliasdel aliaslist aliasupdate alter dictadd dictdel dictdump explain explaincli spellcheck synadd syndump "
        "synupdate"
    ),
    "read": "get hybrid mget profile sugget suglen",
    "write": "add del sugadd sugdel",
    "admin": "config",
    "read dangerous": "tagvals",
    "write dangerous": "drop",
}

_command = partial(gather_command, group="search", belongs="search")


@_command(
    "ft.create",
    -2,
    "write denyoom",
    "Creates an index of hashes or JSON documents.",
    syntax=(
        "index [ON:type=(HASH|JSON)] [prefixes={PREFIX:#count prefix...}] [stopwords={STOPWORDS:#count word...}] "
        "[LANGUAGE:language] [SCORE:%score] [MAXTEXTFIELDS] [NOHL] SCHEMA:field..."
    ),
    complexity="O(1), then O(N) in the background for N keys",
    cluster_wide=True,
)
def ft_create(session: Session, args: list[bytes]) -> Any:
    """Store the definition. Each node then builds its own index."""
    if len(args[1]) > NAME_MAX_BYTES:
        raise CommandError(f"ERR the name of an index can have at most {NAME_MAX_BYTES} bytes")
    catalog = catalog_of(session)
    require_key_access(session, catalog.prefixes.get(args[1], ()))
    definition = encode_definition(args[2:])
    schema = parse_schema(args[2:], partial(require_key_access, session))
    # Not in `parse_schema`, which also reads the definitions that release 0.4.0 has stored.
    if schema.is_json and not all(field.identifier for field in schema.fields.values()):
        raise CommandError("ERR invalid JSONPath: it is empty; the root is '$'")
    if catalog.view.has_storage_tier:
        raise CommandError(STORAGE_TIER_ERROR)

    def store_definition(_: object = None) -> Generator[Any, Any, bytes]:
        too_many = f"ERR a store can have at most {INDEXES_MAX_COUNT} indexes"
        if len(catalog.definitions) >= INDEXES_MAX_COUNT and args[1] not in catalog.definitions:
            raise CommandError(too_many)
        if not (yield catalog.view.metadata.compare_and_set(args[1], None, definition)):
            raise CommandError(_ALREADY_EXISTS)
        if len(catalog.definitions) > INDEXES_MAX_COUNT:
            # Other clients have passed the first check at the same time.
            yield catalog.view.metadata.compare_and_set(args[1], definition, None)
            raise CommandError(too_many)
        return OK

    return Shares(check_numpy, [], store_definition) if schema.has_vectors else store_definition()


@_command(
    "ft.dropindex",
    -2,
    "write",
    "Drops an index, and with DD deletes its documents.",
    syntax="index [DD]",
    complexity="O(1), or with DD O(N) for N documents",
    cluster_wide=True,
    timeout=DELETE_TIMEOUT_SECONDS,
    belongs="search dangerous",
)
def ft_dropindex(session: Session, args: list[bytes]) -> Any:
    """Delete the documents first, so that an interrupted command can be repeated."""
    name, options, catalog = args[1], Arguments(args[2:]), catalog_of(session)
    deletes_documents, prefixes = options.accept("DD"), catalog.prefixes.get(name, ())
    require_key_access(session, prefixes)
    if deletes_documents:
        require_key_access(session, prefixes, write=True)
    if options:
        raise CommandError("ERR syntax error: the only option of FT.DROPINDEX is DD")
    definition = catalog.definitions.get(name)
    if definition is None:
        raise CommandError(_UNKNOWN_INDEX)

    return _delete_documents(session, name, definition, b"") if deletes_documents else _drop_definition(session, name, definition)


def _drop_definition(session: Session, name: bytes, definition: bytes) -> Generator[Any, Any, bytes]:
    if not (yield catalog_of(session).view.metadata.compare_and_set(name, definition, None)):
        raise CommandError(_UNKNOWN_INDEX)
    return OK


def _delete_documents(session: Session, name: bytes, definition: bytes, start: bytes) -> Shares:
    """Delete an index's documents in batches, from the key ``start`` on, and then its definition."""

    def delete_batch(replies: list[bytes]) -> Generator[Any, Any, bytes | Shares]:
        answers = decode_answers(replies, list[bytes])
        # A primary with a full answer may have more keys after its last one.
        end = min((answer[-1] for answer in answers if len(answer) >= DELETE_BATCH_COUNT), default=None)
        keys = sorted(key for answer in answers for key in answer if end is None or key <= end)
        if not keys:
            return (yield from _drop_definition(session, name, definition))
        decode_reply((yield call(session, b"DEL", *keys)))
        return _delete_documents(session, name, definition, keys[-1] + b"\0")

    return Shares(list_keys, [name, definition, start, b"%d" % DELETE_BATCH_COUNT], delete_batch)


@_command(
    "ft.search",
    -3,
    "readonly",
    "Searches an index.",
    syntax=(
        "index query [NOCONTENT] [VERBATIM] [NOSTOPWORDS] [WITHSCORES] [filter={FILTER:field min max}...] "
        "[geofilter={GEOFILTER:field %longitude %latitude %radius unit=(M|KM|MI|FT)}...] [infields={INFIELDS:#count field...}] "
        "[return={RETURN:#count field...}] "
        "[sortby={SORTBY:field [order=(ASC|DESC)]}] [LIMIT:limit={#offset #count}] [params={PARAMS:#count argument...}] "
        "[LANGUAGE:language] [SCORER:scorer] [TIMEOUT:#milliseconds] [DIALECT:#dialect]"
    ),
    complexity="O(N) for the N documents that match the most selective condition",
)
def ft_search(session: Session, args: list[bytes]) -> Shares:
    """Merge the best matches of each primary, then read the documents of the page."""
    return with_read_access(session, args[1], partial(_search, session, args))


def _search(session: Session, args: list[bytes], permitted: tuple[bytes, ...] | None) -> Shares:
    request = parse_request(args[1:], session.resp)
    request.permitted = permitted
    return _find(session, request)


def _find(session: Session, request: Request) -> Shares:
    def choose_page(replies: list[bytes]) -> bytes | Shares:
        answers = permitted_answers(session, replies)
        if counts := [each.corpus for each in answers if each.corpus is not None]:
            request.corpus = add_up(counts)
            return _find(session, request)
        matches = [each.matches for each in answers if each.matches is not None]
        total, keys = merge(request, matches)
        if request.has_scores:
            scores = {key: score for each in matches for key, score in each.scores.items()}
            request.scores = {key: scores[key] for key in keys}
        if keys and request.has_content and answers[0].results is None:
            arguments = [msgspec.msgpack.encode(request), *keys]
            return Shares(read_page, arguments, lambda more: _page(session, request, total, keys, permitted_answers(session, more)))
        return _page(session, request, total, keys, answers)

    return Shares(find_matches, [msgspec.msgpack.encode(request)], choose_page)


def _page(session: Session, request: Request, total: int, keys: list[bytes], answers: list[Answer]) -> bytes:
    if request.has_content:
        found = {key: result for each in answers for key, result in (each.results or {}).items()}
        results = [found[key] for key in keys if key in found]
    else:
        results = [encode_result(request.resp, key, b"", request.scores.get(key)) for key in keys]
    check_reply_size(session, sum(map(len, results)))
    total -= len(keys) - len(results)
    return search_reply(request.resp, total, results, has_content=request.has_content, has_scores=request.has_scores)


@_command("ft.info", 2, "readonly", "Returns the definition and the size of an index.", syntax="index", complexity="O(1)")
def ft_info(session: Session, args: list[bytes]) -> Shares:
    """Add up the counts of the primaries."""

    def join(replies: list[bytes]) -> bytes:
        nodes = decode_answers(replies, Statistics)
        if any(each.definition != nodes[0].definition for each in nodes):
            raise no_such_index(args[1])  # it was replaced during the command
        schema = decode_definition(nodes[0].definition)
        require_key_access(session, schema.prefixes)
        return info_reply(session.resp, args[1], schema, nodes)

    return with_read_access(session, args[1], lambda _: Shares(count_documents, args[1:], join))


@_command(
    "ft._list",
    1,
    "readonly",
    "Returns the names of the indexes.",
    complexity="O(N) for N indexes",
    cluster_wide=True,
    belongs="search admin",
)
def ft_list(session: Session, args: list[bytes]) -> bytes:
    """List the indexes of the selected store whose keys the user may read."""
    return bulks(sorted(name for name, prefixes in catalog_of(session).prefixes.items() if has_key_access(session, prefixes)))


def _refuse(session: Session, args: list[bytes]) -> bytes:
    raise unsupported(args[0].decode().upper())


REFUSED_COMMANDS: Final = {
    f"ft_{name}": command(f"ft.{name}", -1, "", "Not supported.", group="search", belongs=f"search {categories}")(_refuse)
    for categories, names in _UNSUPPORTED_COMMANDS.items()
    for name in names.split()
}
"""The other ``FT.*`` commands of Redis. "Unknown command" would make clients report that the whole module is missing."""
