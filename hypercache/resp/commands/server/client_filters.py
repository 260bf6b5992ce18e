"""The filters of CLIENT LIST and CLIENT KILL, as in Valkey 9."""

from itertools import takewhile
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, is_integer, parse_int

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from hypercache.resp.acl.account import Account
    from hypercache.resp.contracts import Client
    from hypercache.resp.session import Session

    Predicate = Callable[[Client], bool]

_NEGATABLE: Final = (
    "[ID:#client-id...] [TYPE:client-type=(NORMAL|MASTER|REPLICA|PUBSUB)] [USER:username] [ADDR:addr] [LADDR:laddr] [IP:ip] "
    "[NAME:name] [LIB-NAME:lib-name] [LIB-VER:lib-ver] [DB:#db] [FLAGS:flags] [CAPA:capa]"
)
FILTER_SYNTAX: Final = f"{_NEGATABLE} [MAXAGE:#maxage] [IDLE:#idle] [SKIPME:skipme=(YES|NO)] {_NEGATABLE.replace('[', '[NOT-')}"

_ID_FILTERS: Final = ("ID", "NOT-ID")
_TYPES: Final = frozenset((b"NORMAL", b"MASTER", b"PRIMARY", b"REPLICA", b"SLAVE", b"PUBSUB"))
_FLAG_LETTERS: Final = frozenset("OSMPxbtRBdcuAUreTIiEN")
_CAPABILITY_LETTERS: Final = frozenset("r")
_TEXT_FIELDS: Final[Mapping[str, Callable[[Client], str | int]]] = {
    "ADDR": lambda client: client.describe()["addr"],
    "LADDR": lambda client: client.describe()["laddr"],
    "IP": lambda client: str(client.describe()["addr"]).rpartition(":")[0].strip("[]"),
    # An empty value matches no client.
    "NAME": lambda client: client.session.name.decode() or 0,
    "LIB-NAME": lambda client: client.session.library_name.decode() or 0,
    "LIB-VER": lambda client: client.session.library_version.decode() or 0,
}


def flags_of(session: Session) -> str:
    """Return the flag letters for CLIENT LIST."""
    tracking = session.tracking
    return (
        "O" * (session in session.server.monitor.monitors)
        + "S" * session.is_replica
        + "P" * bool(session.channels)
        + "x" * (session.transaction is not None)
        + "b" * (session.blocked is not None and session.blocked.is_counted)
        + "r" * session.readonly
        + ("" if tracking is None else "t" + "R" * tracking.broken + "B" * (tracking.mode == "bcast"))
        + "e" * session.no_evict
        + "T" * session.no_touch
        + "I" * session.import_source
    ) or "N"


def matching_clients(session: Session, args: list[bytes], *, kills: bool) -> list[Client]:
    """Return the clients that match all filters. Raises CommandError for an invalid one.

    A repeated filter replaces the earlier one, except that ID and NOT-ID add to it. CLIENT KILL (``kills``) skips the caller
    by default.
    """
    predicates: dict[str, Predicate] = {}
    ids: dict[str, set[int]] = {}
    skip_me = kills
    for option, value, numbers in _filters(args):
        if value is None:
            raise CommandError(SYNTAX_ERROR)
        if option in _ID_FILTERS:
            if not numbers and not kills:
                raise CommandError("ERR Invalid client ID")
            if min(numbers, default=0) < 1:
                raise CommandError("ERR client-id should be greater than 0")
            ids.setdefault(option, set()).update(numbers)
        elif option == "SKIPME" and value.lower() in (b"yes", b"no"):
            skip_me = value.lower() == b"yes"
        elif option in ("MAXAGE", "IDLE"):
            predicates[option] = _older_than(option.lower(), value)
        else:
            predicates[option] = _predicate(session, option, value)
    clients = session.server.clients
    candidates: Iterable[Client | None] = map(clients.get, sorted(ids["ID"])) if "ID" in ids else clients
    excluded = ids.get("NOT-ID", ())
    return [
        client
        for client in candidates
        if client is not None
        and client.session.client_id not in excluded
        and not (skip_me and client.session is session)
        and all(matches(client) != option.startswith("NOT-") for option, matches in predicates.items())
    ]


def whole_user(session: Session, args: list[bytes]) -> Account | None:
    """Return the user whose normal clients valid filters select without exception, if there is one."""
    filters = {option: value or b"" for option, value, _ in _filters(args) if option != "SKIPME"}
    if filters.pop("TYPE", b"normal").lower() != b"normal" or filters.keys() != {"USER"}:
        return None
    return session.server.users.get(filters["USER"])


def filtered_ids(args: list[bytes]) -> list[int]:
    """Return the ids to which the filters are limited; none without an ID filter."""
    return sorted({each for option, _, numbers in _filters(args) if option == "ID" for each in numbers})


def _filters(args: list[bytes]) -> Iterator[tuple[str, bytes | None, list[int]]]:
    """Yield each filter's name in upper case, its value or None if that is missing, and its ids if it takes any."""
    i = 0
    while i < len(args):
        option, numbers = args[i].upper().decode(errors="replace"), []
        if option in _ID_FILTERS:
            numbers = [int(each) for each in takewhile(is_integer, map(args.__getitem__, range(i + 1, len(args))))]
        yield option, args[i + 1] if i + 1 < len(args) else None, numbers
        i += 1 + max(1, len(numbers))


def _older_than(name: str, value: bytes) -> Predicate:
    seconds = parse_int(value, f"{name} is not an integer or out of range")
    if seconds < 1:
        raise CommandError(f"ERR {name} should be greater than 0")

    def matches(client: Client) -> bool:
        session = client.session
        return session.keyspace.now_ms - (session.last_ms if name == "idle" else session.connected_ms) >= seconds * 1000

    return matches


def _types_of(session: Session) -> tuple[bytes, ...]:
    return (b"REPLICA", b"SLAVE") if session.is_replica else (b"PUBSUB",) if session.channels else (b"NORMAL",)


def _predicate(session: Session, option: str, value: bytes) -> Predicate:
    """Return the predicate of a filter, ignoring its NOT- prefix."""
    name, text = option.removeprefix("NOT-"), value.decode(errors="replace")
    if name in _TEXT_FIELDS:
        return lambda client: _TEXT_FIELDS[name](client) == text
    if name == "TYPE":
        if value.upper() not in _TYPES:
            raise CommandError(f"ERR Unknown client type '{text}'")
        return lambda client: value.upper() in _types_of(client.session)
    if name == "USER":
        account = session.server.users.get(value)
        if account is None:
            raise CommandError(f"ERR No such user '{text}'")
        return lambda client: client.session.account is account
    if name == "DB":
        keyspace, number = session.keyspace, parse_int(value, f"{option} is not an integer or out of range")
        if not 0 <= number < keyspace.databases:
            raise CommandError(f"ERR {option} number should be between 0 and {keyspace.databases - 1}")
        return lambda client: number in keyspace.numbers_of(client.session.store.name)
    if name not in ("FLAGS", "CAPA"):
        raise CommandError(SYNTAX_ERROR)
    letters = set(text)
    if not letters <= (_FLAG_LETTERS if name == "FLAGS" else _CAPABILITY_LETTERS):
        raise CommandError(f"ERR Unknown {name.lower()} found in the {'provided' if name == option else option} filter: {text}")
    return lambda client: letters.issubset(flags_of(client.session) if name == "FLAGS" else client.session.capabilities)
