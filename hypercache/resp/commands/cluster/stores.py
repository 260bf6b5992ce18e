"""HYPERCACHE.STORE: create, change, drop and inspect stores."""

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.levels import ASYNC, QUORUM, RAFT, SHARDING_LEVEL_ERROR
from hypercache.limits import STORE_NAME_MAX_BYTES
from hypercache.releases import COMMITS_LEVEL, describe_level
from hypercache.resp.arguments import INT64_MAX, SYNTAX_ERROR, parse_int
from hypercache.resp.definitions import (
    LATER_STAMP,
    SHARDING_MODES,
    VERSION_VECTOR,
    LimitsRequest,
    ShardingFacts,
    StoreFacts,
    StoreRequest,
)
from hypercache.resp.execution.read_only import require_writable_name
from hypercache.resp.parameters import parse_memory
from hypercache.resp.replies import OK, array, described, text
from hypercache.resp.table import command, container

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.contracts import NamedStores
    from hypercache.resp.session import Session

_GROUP: Final = "server"
_ADMIN: Final = "admin noscript loading stale"
_STRING_OPTIONS: Final = {
    b"LEVEL": "level",
    b"EVICTION": "eviction",
    b"CONFLICT": "conflict",
    b"RESOLVER": "resolver",
    b"SHARDING": "sharding",
}
_NUMBER_OPTIONS: Final = {b"REPLICAS": "replicas", b"MAXMEMORY": "maxmemory", b"TTL": "ttl_ms"}
_LIMITS: Final = frozenset(("maxmemory", "eviction", "ttl_ms"))


def _stores(session: Session) -> NamedStores:
    stores = session.server.cluster.stores
    if stores is None:
        raise CommandError("ERR this node is not in the Raft group, which defines the stores")
    return stores


def _text(argument: bytes) -> str:
    return argument.decode("utf-8", "replace")


def _name(argument: bytes) -> str:
    if len(argument) > STORE_NAME_MAX_BYTES:
        raise CommandError(f"ERR a store's name has at most {STORE_NAME_MAX_BYTES} characters")
    return _text(argument)


def _bytes(argument: bytes) -> int:
    """Parse a size as CONFIG SET does: ``1048576``, ``1mb``."""
    with suppress(ValueError):
        if argument:
            return parse_memory(_text(argument))
    return parse_int(argument)


def numbered_or_named(session: Session, argument: bytes) -> str:
    """Return the name of the store that an argument selects. A numbered store may be given as ``3`` or ``db3``."""
    name = _name(argument)
    digits = name.removeprefix("db")
    if not (digits.isascii() and digits.isdecimal()):
        return name
    store = session.keyspace.by_index(int(digits))
    if store is None:
        raise CommandError("ERR DB index is out of range")
    return store.name


def _check_mode(mode: str) -> None:
    if mode not in SHARDING_MODES:
        raise CommandError("ERR SHARDING is on or off")


def _has_quorum_level(session: Session) -> bool:
    """Return whether the cluster has the level ``quorum``, which is then its default."""
    return session.server.cluster.feature_level() >= COMMITS_LEVEL


def _require_quorum_level(session: Session, subject: str) -> None:
    if not _has_quorum_level(session):
        raise CommandError(
            f"ERR {subject} requires {describe_level(COMMITS_LEVEL)}, at which all async stores become quorum; "
            "hypercache status shows what holds the cluster back"
        )


def _then_await_switch(session: Session, name: str, change: Callable[[Callable[[bytes], None]], None]) -> None:
    """Make a change, and reply when the switch that it causes has ended. A proxy waits for that itself."""
    stores = _stores(session)

    def start(done: Callable[[bytes], None]) -> None:
        change(lambda reply: stores.await_switch(name, done) if reply == OK and not session.forwarded else done(reply))

    session.later = start


def _options(args: list[bytes]) -> dict[str, str | int]:
    """Parse the pairs of option and value after a store's name. Raises CommandError for an unknown, repeated or invalid option."""
    values: dict[str, str | int] = {}
    if len(args) % 2 == 0:
        raise CommandError(SYNTAX_ERROR)
    for i in range(3, len(args), 2):
        option, value = args[i].upper(), args[i + 1]
        field = _STRING_OPTIONS.get(option) or _NUMBER_OPTIONS.get(option)
        if field is None or field in values:
            raise CommandError(SYNTAX_ERROR)
        if option in _STRING_OPTIONS:
            values[field] = _name(value) if option == b"RESOLVER" else _name(value).lower()
        else:
            number = _bytes(value) if option == b"MAXMEMORY" else parse_int(value)
            if not 0 <= number < INT64_MAX:
                raise CommandError("ERR value is out of range, must be positive")
            values[field] = number
    if "sharding" in values:
        _check_mode(str(values["sharding"]))
    return values


def _request(args: list[bytes]) -> StoreRequest:
    """Parse ``CREATE name [option value …]``."""
    values = _options(args)
    request = StoreRequest(_name(args[2]), **values)  # type: ignore[arg-type]
    # The state machine must not refuse this: an old log may have such an entry.
    if request.level == RAFT and request.sharding == "on":
        raise CommandError(f"ERR {SHARDING_LEVEL_ERROR}")
    if request.conflict not in (LATER_STAMP, VERSION_VECTOR):
        raise CommandError(f"ERR CONFLICT is {LATER_STAMP} or {VERSION_VECTOR}")
    if request.resolver and request.conflict != VERSION_VECTOR:
        raise CommandError(f"ERR a RESOLVER needs CONFLICT {VERSION_VECTOR}")
    return request


_command = partial(command, group=_GROUP, since="7.0.0")


@_command(
    "hypercache.store|create",
    -3,
    _ADMIN,
    "Creates a store on every member.",
    complexity="One Raft commit; data moves in the background",
)
def create(session: Session, args: list[bytes]) -> None:
    """Create a store: ``CREATE name [option value …]``. The usage text lists the options."""
    request = _request(args)
    if request.level == QUORUM:
        _require_quorum_level(session, "LEVEL quorum")
    _then_await_switch(session, request.name, partial(_stores(session).create, request))


@_command(
    "hypercache.store|set",
    -5,
    _ADMIN,
    "Changes a store's level, memory limit, eviction policy, default TTL or sharding.",
    complexity="One Raft commit; data moves in the background",
)
def set_(session: Session, args: list[bytes]) -> None:
    """Change a store: ``SET name option value [option value …]``."""
    values, stores, name = _options(args), _stores(session), numbered_or_named(session, args[2])
    if values.keys() <= _LIMITS:
        session.later = partial(stores.set_limits, LimitsRequest(name, **values))  # type: ignore[arg-type]
    elif values.keys() == {"sharding"}:
        _then_await_switch(session, name, partial(stores.set_sharding, name, str(values["sharding"])))
    elif values.keys() == {"level"}:
        _require_quorum_level(session, "a change of LEVEL")
        session.later = partial(stores.set_level, name, str(values["level"]))
    else:
        raise CommandError(f"{SYNTAX_ERROR}: SET changes either MAXMEMORY, EVICTION and TTL, or SHARDING, or LEVEL")


@_command(
    "hypercache.store|drop", 3, _ADMIN, "Drops a store on every member.", complexity="One Raft commit; data moves in the background"
)
def drop(session: Session, args: list[bytes]) -> None:
    """Drop a store and its data."""
    require_writable_name(session, _name(args[2]))
    session.later = partial(session.server.config.database_map.change, session, partial(_stores(session).drop, _name(args[2])))


def _map(session: Session, argument: bytes, name: str) -> None:
    number, stores, server = parse_int(argument), _stores(session), session.server
    if not 0 <= number < session.keyspace.databases:
        raise CommandError("ERR DB index is out of range")
    session.later = partial(server.config.database_map.change, session, partial(stores.map, number, name))


@_command(
    "hypercache.store|map",
    4,
    _ADMIN,
    "Makes a database number select a store on every member.",
    complexity="O(N) for N connections, after a Raft commit",
)
def map_(session: Session, args: list[bytes]) -> None:
    """Map a database number to a named store: ``MAP number name``."""
    if not args[3]:
        raise CommandError("ERR no such named store: ''")
    _map(session, args[2], _name(args[3]))


@_command(
    "hypercache.store|unmap",
    3,
    _ADMIN,
    "Removes the mapping of a database number.",
    complexity="O(N) for N connections, after a Raft commit",
)
def unmap(session: Session, args: list[bytes]) -> None:
    _map(session, args[2], "")


@_command(
    "hypercache.store|recover",
    4,
    _ADMIN,
    "Accepts that a store lost data.",
    complexity="One Raft commit; data moves in the background",
)
def recover(session: Session, args: list[bytes]) -> None:
    """End a store's wait for its holders, or the report of its loss: ``RECOVER name ACCEPT-LOSS``."""
    if args[3].upper() != b"ACCEPT-LOSS":
        raise CommandError("ERR acknowledged writes may be lost; confirm with HYPERCACHE.STORE RECOVER <name> ACCEPT-LOSS")
    session.later = partial(_stores(session).recover, _name(args[2]))


@_command("hypercache.store|list", 2, "loading stale", "Lists the stores.", complexity="O(N) for N stores")
def list_(session: Session, args: list[bytes]) -> bytes:
    return array([text(facts.request.name) for facts in _stores(session).all()])


@_command("hypercache.store|info", 3, "loading stale", "Describes a store.", complexity="O(N) for N stores")
def info(session: Session, args: list[bytes]) -> bytes:
    """Reply with a store's definition and its statistics on this node."""
    stores, name = _stores(session), numbered_or_named(session, args[2])
    sharding = stores.sharding_of(name)
    for facts in stores.all():
        if facts.request.name == name:
            return _info_reply(session, facts, sharding)
    if sharding is None:
        raise CommandError(f"ERR no such store '{name}'")
    fields: dict[str, int | str | bytes] = {"name": name}
    fields |= _level_fields(session, session.keyspace.level_of(name)) | _sharding_fields(sharding)
    if (limits := stores.database_limits(name)) is not None:
        fields |= _limit_fields(limits)
    return described(session.resp, fields)


def _level_fields(session: Session, level: str) -> dict[str, int | str | bytes]:
    """Return a store's level, and the default if the store has opted out of it. A backup records only such a choice."""
    if level == ASYNC and _has_quorum_level(session):
        return {"level": level, "default_level": QUORUM}
    return {"level": level}


def _limit_fields(request: StoreRequest) -> dict[str, int | str | bytes]:
    return {"maxmemory": request.maxmemory, "eviction": request.eviction, "ttl": request.ttl_ms}


def _sharding_fields(sharding: ShardingFacts) -> dict[str, int | str | bytes]:
    return {"sharding": sharding.mode, "unsharded": sharding.unsharded}


def _info_reply(session: Session, facts: StoreFacts, sharding: ShardingFacts | None) -> bytes:
    request = facts.request
    return described(
        session.resp,
        {
            "name": request.name,
            **_level_fields(session, request.level),
            "replicas": request.replicas,
            **_limit_fields(request),
            "conflict": request.conflict,
            **(_conflict_fields(facts) if request.conflict == VERSION_VECTOR else {}),
            **(_sharding_fields(sharding) if sharding is not None else {}),
            "keys": facts.keys,
            "expires": facts.volatile,
            "used_memory": facts.used_bytes,
        },
    )


def _conflict_fields(facts: StoreFacts) -> dict[str, int | str | bytes]:
    return {
        "resolver": facts.request.resolver,
        "resolver_missing": facts.lacks_resolver,
        "resolver_failures": facts.resolver_failures,
        "conflicts": facts.conflicts,
    }


store = container(
    "hypercache.store",
    "A container for commands about named stores.",
    (create, set_, drop, map_, unmap, recover, list_, info),
    flags=_ADMIN,
    group=_GROUP,
    since="7.0.0",
    cluster_wide=True,
    usage=(
        "CREATE <name> [LEVEL quorum|async|raft] [REPLICAS <n>] [MAXMEMORY <bytes>] [EVICTION <policy>] [TTL <milliseconds>]",
        "    [CONFLICT later-stamp|version-vector [RESOLVER <name>]] [SHARDING on|off]",
        "    Create a store on every member. The default level is quorum.",
        "SET <name> [MAXMEMORY <bytes>] [EVICTION <policy>] [TTL <milliseconds>]",
        "    Change the limits of a named store or a numbered database, on every member. 0 removes a limit or a TTL.",
        "SET <name> LEVEL quorum|async",
        "    Reply to writes after the replicas have them (quorum), or before (async).",
        "SET <name> SHARDING on|off",
        "    Spread a store over the nodes (on), or give it one primary (off).",
        "DROP <name>",
        "    Drop a store and its data.",
        "MAP <number> <name>",
        "    Make a database number select a store, on every member.",
        "UNMAP <number>",
        "    Remove the mapping of a database number.",
        "RECOVER <name> ACCEPT-LOSS",
        "    Serve the slots that wait for a node, without its writes. If none waits, clear the report of a loss.",
        "LIST",
        "    Return the names of the stores.",
        "INFO <name>",
        "    Return a store's definition and its statistics on this node.",
    ),
)
