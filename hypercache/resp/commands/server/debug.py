"""DEBUG subcommands used by the test suites of Redis and its clients. Enabled by ``resp.debug_command``."""

from typing import TYPE_CHECKING, Final

from hypercache.core.dumps import encode_value
from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.execution.internal_request import runs_locally
from hypercache.resp.execution.read_only import require_writable
from hypercache.resp.glob import Glob
from hypercache.resp.parameters import parse_memory
from hypercache.resp.replies import OK, array, boolean, bulk, double, error, help_lines, integer, mapping, nil, push, set_of, simple
from hypercache.resp.replies import verbatim as verbatim_text
from hypercache.resp.table import Command, command
from hypercache.values import decoded_or_opaque, encoded, type_of
from hypercache.values.digest import digest_of, followed, joined
from hypercache.values.registry import Encoded

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session

    Answerer = Callable[[Session, list[bytes]], bytes]

_ZERO_DIGEST: Final = bytes(20)

_LOCAL: Final = ("127.", "[::1]", "unix:", "/")
"""Address prefixes of local clients."""

_SLEEP_MAX_SECONDS: Final = 60.0
_POPULATED_MAX_COUNT: Final = 10_000_000
_NOT_ALLOWED: Final = (
    'ERR DEBUG command not allowed. If the enable-debug-command option is set to "local", you can run it from a local connection, '
    "otherwise you need to set this option in the configuration file, and then restart the server."
)
_HELP: Final = (
    "CHANGE-REPL-ID, PAUSE-CRON <0|1>, QUICKLIST-PACKED-THRESHOLD <size>, REPLYBUFFER <what> <value>",
    "    Accepted for compatibility.",
    "DIGEST",
    "    Return a Redis-compatible digest of all keys on this node.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    Return the digests of values.",
    "ERROR <string>",
    "    Return an error.",
    "LOG <message>",
    "    Write to the log.",
    "OBJECT <key>",
    "    Show low-level information about a value.",
    "POPULATE <count> [<prefix>] [<size>]",
    "    Create <count> string keys named key:<num>.",
    "PROTOCOL <type>",
    "    Reply with a test value of a type: string, integer, double, bignum, null, array, set, map, attrib, push, ...",
    "RELOAD [NOSAVE] [NOFLUSH] [MERGE], LOADAOF",
    "    Serialize and reload all values.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Enable or disable the background expiry of keys.",
    "SET-DISABLE-DENY-SCRIPTS <0|1>",
    "    Allow or forbid noscript commands in scripts.",
    "SLEEP <seconds>",
    "    Block the node for <seconds>.",
    "STRINGMATCH-LEN <pattern> <string>",
    "    Return whether a pattern matches.",
)


def _sleep_handler(sleep: Callable[[float], None]) -> Answerer:
    def handler(session: Session, args: list[bytes]) -> bytes:
        try:
            seconds = min(max(0.0, float(args[0])), _SLEEP_MAX_SECONDS)
        except ValueError:
            raise CommandError("ERR value is not a valid float") from None
        sleep(seconds)
        if not session.scripted:
            # Advance the clock for later commands of the same transaction. In a script, time is frozen.
            session.keyspace.advance(session.keyspace.now_ms + int(seconds * 1000))
        return OK

    return handler


def _object(session: Session, args: list[bytes]) -> bytes:
    details = session.store.held(args[0])
    if details is None:
        raise CommandError("ERR no such key")
    value, address, idle = details
    length = sum(map(len, encode_value(value)[1:]))
    encoding = type_of(value).encoding(value, session.server.packing)
    shown = f"refcount:1 encoding:{encoding} serializedlength:{length} lru:{idle} lru_seconds_idle:{idle}"
    return simple(f"Value at:{address:#x} {shown}".encode())


def _digest(session: Session, args: list[bytes]) -> bytes:
    keyspace = session.keyspace
    digest = _ZERO_DIGEST
    for index in range(keyspace.databases):
        store = keyspace.by_index(index)
        if store is None or not len(store):
            continue
        digest = followed(digest, index.to_bytes(4))
        for key in list(store.keys()):
            value = digest_of(store.peek(key), followed(_ZERO_DIGEST, key), expires=bool(store.deadline(key)))
            digest = joined(digest, value)
    return simple(digest.hex().encode())


def _digest_values(session: Session, args: list[bytes]) -> bytes:
    store = session.store
    values = [(store.peek(key), bool(store.deadline(key))) for key in args]
    digests = [_ZERO_DIGEST if value is None else digest_of(value, expires=expires) for value, expires in values]
    return array([simple(digest.hex().encode()) for digest in digests])


def _reload(session: Session, args: list[bytes]) -> bytes:
    if any(option.upper() not in (b"MERGE", b"NOFLUSH", b"NOSAVE") for option in args):
        raise CommandError("ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.")
    for store in session.keyspace.all_stores():
        if store.log is None and not store.write_refusal:
            for key in list(store.keys()):
                value = store.stored(key)
                if value is not None and type(value) is not bytes:
                    store.replace(key, decoded_or_opaque(Encoded(encoded(value))))
    return OK


def _populate(session: Session, args: list[bytes]) -> bytes:
    count = parse_int(args[0])
    prefix = args[1] if len(args) > 1 else b"key"
    size = parse_int(args[2]) if len(args) > 2 else 0
    if not 0 <= count <= _POPULATED_MAX_COUNT or not 0 <= size <= session.server.value_max_bytes:
        raise CommandError("ERR value is out of range, must be positive")
    if not runs_locally(session):
        raise CommandError("ERR DEBUG POPULATE requires a standalone node")
    store = session.store
    require_writable(store)
    for number in range(count):
        key, value = b"%b:%d" % (prefix, number), b"value:%d" % number
        if not store.contains(key):
            store.put(key, value[:size].ljust(size, b"\0") if size else value)
    return OK


def _protocol(session: Session, args: list[bytes]) -> bytes:
    resp = session.resp
    numbers = [integer(number) for number in range(3)]
    big = b"1234567999999999999999999999999999999"
    attribute = b"|1\r\n" + bulk(b"key-popularity") + array([bulk(b"key:123"), integer(90)]) if resp == 3 else b""
    replies = {
        b"string": bulk(b"Hello World"),
        b"integer": integer(12345),
        b"double": double(resp, 3.141),
        b"bignum": bulk(big) if resp == 2 else b"(%b\r\n" % big,
        b"null": nil(resp),
        b"array": array(numbers),
        b"set": set_of(resp, numbers),
        b"map": mapping(resp, [(number, boolean(resp, value=i == 1)) for i, number in enumerate(numbers)]),
        b"attrib": attribute + bulk(b"Some real reply following the attribute"),
        b"true": boolean(resp, value=True),
        b"false": boolean(resp, value=False),
        b"verbatim": verbatim_text(resp, "This is a verbatim\nstring"),
    }
    name = args[0].lower()
    if name == b"push":
        if resp == 2:
            raise CommandError("ERR RESP2 is not supported by this command")
        return push(resp, [bulk(b"server-cpu-usage"), integer(42)]) + bulk(b"Some real reply following the push reply")
    if name not in replies:
        raise CommandError(
            f"ERR Wrong protocol type name. Please use one of the following: {'|'.join(map(bytes.decode, replies))}|push"
        )
    return replies[name]


def _set_active_expire(session: Session, args: list[bytes]) -> bytes:
    session.keyspace.expires_actively = bool(parse_int(args[0]))
    return OK


def _pause_cron(session: Session, args: list[bytes]) -> bytes:
    session.keyspace.expires_actively = not parse_int(args[0])
    return OK


def _disable_deny_scripts(session: Session, args: list[bytes]) -> bytes:
    session.server.scripting.allows_noscript = bool(parse_int(args[0]))
    return OK


def _packed_threshold(session: Session, args: list[bytes]) -> bytes:
    try:
        size = parse_memory(args[0].decode())
    except ValueError:
        size = -1
    if not 0 <= size < 1 << 32:
        raise CommandError("ERR argument must be a memory value bigger than 1 and smaller than 4gb")
    return OK


def _log_handler(log: Callable[[str], None]) -> Answerer:
    def handler(session: Session, args: list[bytes]) -> bytes:
        log(args[0].decode(errors="replace"))
        return OK

    return handler


def _accept(session: Session, args: list[bytes]) -> bytes:
    return OK


def debug_command(allowed: str, sleep: Callable[[float], None], log: Callable[[str], None]) -> Command:
    """Build DEBUG. ``allowed`` is ``local`` for local clients or ``yes`` for all. ``sleep`` blocks the whole node."""
    subcommands: dict[bytes, tuple[int, int, Answerer]] = {
        b"change-repl-id": (0, 0, _accept),
        b"digest": (0, 0, _digest),
        b"digest-value": (0, 1 << 20, _digest_values),
        b"error": (1, 1, lambda session, args: error(args[0].decode("utf-8", "surrogateescape"))),
        b"help": (0, 0, lambda session, args: help_lines("DEBUG", _HELP)),
        b"loadaof": (0, 0, _reload),
        b"log": (1, 1, _log_handler(log)),
        b"object": (1, 1, _object),
        b"pause-cron": (1, 1, _pause_cron),
        b"populate": (1, 3, _populate),
        b"protocol": (1, 1, _protocol),
        b"quicklist-packed-threshold": (1, 1, _packed_threshold),
        b"reload": (0, 3, _reload),
        b"replybuffer": (2, 2, _accept),
        b"set-active-expire": (1, 1, _set_active_expire),
        b"set-disable-deny-scripts": (1, 1, _disable_deny_scripts),
        b"sleep": (1, 1, _sleep_handler(sleep)),
        b"stringmatch-len": (2, 2, lambda session, args: integer(1 if Glob(args[0]).matches(args[1]) else 0)),
    }

    @command(
        "debug",
        -2,
        "admin noscript loading stale protected",
        "A container for debugging commands.",
        group="server",
        syntax="subcommand [arg...]",
    )
    def debug(session: Session, args: list[bytes]) -> bytes:
        """Dispatch to the subcommand."""
        if allowed == "local" and not session.scripted and not session.address.startswith(_LOCAL):
            raise CommandError(_NOT_ALLOWED)
        min_args, max_args, handler = subcommands.get(args[1].lower(), (1, 0, _accept))
        if not min_args <= len(args) - 2 <= max_args:
            shown = args[1][:128].decode("utf-8", "surrogateescape")
            raise CommandError(f"ERR unknown subcommand or wrong number of arguments for '{shown}'. Try DEBUG HELP.")
        return handler(session, args[2:])

    return debug
