"""The arguments of FT.SEARCH. They can be parsed without the schema, which a proxy does not have."""

from typing import TYPE_CHECKING

import msgspec

from hypercache.errors import CommandError
from hypercache.search.arguments import Arguments, unsupported
from hypercache.search.limits import (
    FIELDS_MAX_COUNT,
    PAGED_MAX_COUNT,
    QUERY_MAX_BYTES,
    QUERY_TIMEOUT_SECONDS,
    RETURN_MAX_BYTES,
    SEARCH_ARGUMENTS_MAX_BYTES,
    SEARCH_ARGUMENTS_MAX_COUNT,
)
from hypercache.search.ranking.corpus import Corpus
from hypercache.search.ranking.scorers import DEFAULT_SCORER, parse_scorer
from hypercache.search.ranking.stemming import parse_language

if TYPE_CHECKING:
    from collections.abc import Sequence


class Request(msgspec.Struct):
    """One search."""

    index: bytes
    query: bytes
    resp: int  # the client's protocol version
    parameters: dict[bytes, bytes] = {}
    dialect: int = 1
    skips_stop_words: bool = True
    sort_by: bytes | None = None
    is_descending: bool = False
    offset: int = 0
    limit: int = 10
    has_content: bool = True
    returned: dict[bytes, bytes] | None = None  # the field or path for each name in the reply; None for whole documents
    timeout: float = QUERY_TIMEOUT_SECONDS
    # The prefixes that the user's permissions were checked for; None if it may read all keys. Empty asks only for the prefixes.
    permitted: tuple[bytes, ...] | None = None
    scorer: str = DEFAULT_SCORER
    is_ranked: bool = True  # release 0.7.0 neither ranks nor stems without it
    has_scores: bool = False
    is_verbatim: bool = False
    language: str | None = None  # None for that of the index
    corpus: Corpus | None = None  # the counts of all primaries, once they are known
    scores: dict[bytes, float] = {}  # those of the page, once they are known
    filters: tuple[tuple[bytes, ...], ...] = ()  # each FILTER or GEOFILTER, with its arguments
    in_fields: frozenset[bytes] = frozenset()  # the text fields to search; empty for all

    @property
    def end(self) -> int:
        """The number of best matches that contain the requested page."""
        return min(self.offset + self.limit, PAGED_MAX_COUNT) if self.limit else 0

    def check_page(self, matches: int) -> None:
        """Raise CommandError if the page would reach too far into this many matches."""
        if self.limit and min(self.offset + self.limit, matches) > PAGED_MAX_COUNT:
            raise CommandError(f"ERR LIMIT exceeds maximum of {PAGED_MAX_COUNT} results; use FT.AGGREGATE with WITHCURSOR for more")


def parse_request(args: Sequence[bytes], resp: int) -> Request:
    """Parse the arguments after the command name. Raises CommandError."""
    request, arguments = start_request("FT.SEARCH", args, resp), Arguments(args[2:])
    while arguments:
        _parse_option(arguments, request)
    if request.returned == {}:
        request.has_content = False
    elif request.returned and sum(map(len, {*request.returned, *request.returned.values()})) > RETURN_MAX_BYTES:
        raise CommandError(f"ERR RETURN can have at most {RETURN_MAX_BYTES} bytes")
    return request


def start_request(command: str, args: Sequence[bytes], resp: int) -> Request:
    """Check the size of the arguments after the command name, and return a request without options. Raises CommandError."""
    check_query_size(len(args[1]))
    if len(args) > SEARCH_ARGUMENTS_MAX_COUNT:
        raise CommandError(f"ERR {command} can have at most {SEARCH_ARGUMENTS_MAX_COUNT} arguments")
    if sum(map(len, args)) > SEARCH_ARGUMENTS_MAX_BYTES:
        raise CommandError(f"ERR the arguments of {command} can have at most {SEARCH_ARGUMENTS_MAX_BYTES} bytes")
    return Request(args[0], args[1], resp)


def check_query_size(size: int) -> None:
    """Raise CommandError if a query of ``size`` bytes is too large."""
    if size > QUERY_MAX_BYTES:
        raise CommandError(f"ERR a query can have at most {QUERY_MAX_BYTES} bytes, including the values of its parameters")


def _parse_option(arguments: Arguments, request: Request) -> None:
    match option := arguments.keyword():
        case "NOCONTENT":
            request.has_content = False
        case "WITHSCORES":
            request.has_scores = True
        case "FILTER" | "GEOFILTER":
            if len(request.filters) == FIELDS_MAX_COUNT:
                raise CommandError(f"ERR FT.SEARCH can have at most {FIELDS_MAX_COUNT} filters")
            request.filters += ((option.encode(), *[arguments.take(option) for _ in range(3 if option == "FILTER" else 5)]),)
        case "INFIELDS":
            request.in_fields = frozenset(arguments.counted(option))
        case "RETURN":
            request.returned = _parse_returned(Arguments(arguments.counted(option)), request.returned or {})
        case "SORTBY":
            request.sort_by = arguments.take(option).removeprefix(b"@")
            request.is_descending = not arguments.accept("ASC") and arguments.accept("DESC")
        case "LIMIT":
            request.offset, request.limit = arguments.count("the offset of LIMIT"), arguments.count("the count of LIMIT")
        case _:
            if not parse_query_option(option, arguments, request):
                raise unsupported(f"the FT.SEARCH option {option}")


def parse_query_option(option: str, arguments: Arguments, request: Request, timeout_max: float = QUERY_TIMEOUT_SECONDS) -> bool:
    """Parse the values of an option that FT.SEARCH and FT.AGGREGATE share. Returns False if it is none of those."""
    match option:
        case "NOSTOPWORDS":
            request.skips_stop_words = False
        case "VERBATIM":
            request.is_verbatim = True
        case "SCORER":
            request.scorer = parse_scorer(arguments.take(option))
        case "LANGUAGE":
            request.language = parse_language(arguments.take(option))
        case "WITHCOUNT" | "WITHOUTCOUNT":
            pass  # the count is always exact
        case "PARAMS":
            pairs = arguments.counted(option)
            if len(pairs) % 2:
                raise CommandError("ERR PARAMS needs pairs of a name and a value")
            if max(map(len, pairs), default=0) > QUERY_MAX_BYTES:
                raise CommandError(f"ERR a parameter can have at most {QUERY_MAX_BYTES} bytes")
            request.parameters.update(zip(pairs[::2], pairs[1::2], strict=True))
        case "DIALECT":
            request.dialect = arguments.count(option)
            if request.dialect not in (1, 2):
                raise unsupported(f"DIALECT {request.dialect}")
        case "TIMEOUT":
            request.timeout = min(arguments.count(option) / 1000, timeout_max) or timeout_max
        case _:
            return False
    return True


def _parse_returned(arguments: Arguments, returned: dict[bytes, bytes]) -> dict[bytes, bytes]:
    while arguments:
        source = arguments.take("RETURN")
        returned.setdefault(arguments.take("AS") if arguments.accept("AS") else source, source)
        if len(returned) > FIELDS_MAX_COUNT:
            raise CommandError(f"ERR RETURN can have at most {FIELDS_MAX_COUNT} fields")
    return returned
