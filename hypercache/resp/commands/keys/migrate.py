"""MIGRATE: moves keys to another HyperCache or Redis server.

Other clients are served meanwhile, so a key may change in transit. A key is deleted locally only if it is unchanged; otherwise it
is sent again. A value is sent only after its commit.
"""

from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

import msgspec

from hypercache.core.dumps import crc64, restore
from hypercache.errors import CommandError, MalformedMessageError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.execution.batch import batch_request, marks_request, run_batch
from hypercache.resp.execution.dependencies import depend_on_stores
from hypercache.resp.execution.failover import NOT_COMMITTED
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.metadata import allocations
from hypercache.resp.metadata.traits import AUDITED
from hypercache.resp.replies import OK, error, null_array, simple
from hypercache.resp.reply_scanner import elements, text_of
from hypercache.resp.session import internal_session
from hypercache.resp.table import command
from hypercache.values.rdb import module_code, with_footer

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.session import Session

_DEFAULT_TIMEOUT_MS: Final = 1000
_ROUNDS_MAX_COUNT: Final = 64
"""Maximum number of times that a constantly changing key is sent."""

_OPTIONS: Final = {b"COPY": 0, b"REPLACE": 0, b"AUTH": 1, b"AUTH2": 2}
"""Options allowed before KEYS, with their argument counts."""


class Target(msgspec.Struct, frozen=True):
    """The destination server."""

    host: str
    port: int
    login: tuple[bytes, ...]  # the AUTH arguments: a password, a user and a password, or empty
    timeout_seconds: float  # idle timeout


class MigrationPool(Protocol):
    """Pool of connections to other servers, implemented by `hypercache.net.resp_server.migrate_pool.TargetConnections`."""

    def __len__(self) -> int: ...

    def send(self, target: Target, requests: list[list[bytes]], done: Callable[[list[bytes], str], None]) -> None:
        """Send commands that have one-line replies. ``done`` receives the lines, and an error text if some are missing."""


class _MigrateRequest(msgspec.Struct):
    """A parsed MIGRATE request."""

    target: Target
    database: bytes
    keys: list[bytes]
    copies: bool = False
    replaces: bool = False


class _SentKey(msgspec.Struct):
    """The state of a key when it was sent."""

    mark: bytes  # version mark, to detect later changes
    dumped: bytes | None  # the DUMP payload; None if the key no longer exists
    deadline: int  # Unix milliseconds; 0 for no expiry


class _Migration:
    """Sends keys in rounds. The first round sends all of them, and each later one those that changed meanwhile."""

    def __init__(self, session: Session, request: _MigrateRequest, targets: MigrationPool, done: Callable[[bytes], None]) -> None:
        self._session = session
        self._request = request
        self._targets = targets
        self._done = done
        self._rounds = 0

    def start(self, keys: Sequence[bytes]) -> None:
        self._rounds += 1
        read: dict[bytes, _SentKey] = {}
        session = self._session
        # The client's own dependencies are taken only with its reply.
        reader = internal_session(session.server, session.store, session.last_ms)
        depend_on_stores(reader, reader.store, writes=False)

        def send(is_committed: bool) -> None:
            if is_committed:
                self._send({key: read[key] for key in keys})
            else:
                self._end(error(f"ERR {NOT_COMMITTED}"))

        def on_dump(key: bytes, reply: bytes) -> None:
            if not self._rounds:
                return
            if not reply.startswith(b"*"):
                self._end(reply)
                return
            mark, dumped, deadline = elements(reply)
            exists = not dumped.startswith((b"$-1", b"_"))
            read[key] = _SentKey(text_of(elements(mark)[0]), text_of(dumped) if exists else None, max(0, int(deadline[1:])))
            if len(read) < len(keys):
                return
            depend_on_stores(reader, reader.store, writes=False)
            if (wait := reader.dependencies.take()) is None:
                send(is_committed=True)
            else:
                wait.hold(send)

        for key in keys:
            parts = [marks_request([key]), [b"DUMP", key], [b"PEXPIRETIME", key]]
            submit(session, batch_request({}, [key], parts), partial(on_dump, key))

    def _end(self, reply: bytes) -> None:
        self._rounds = 0
        self._done(reply)

    def _send(self, read: dict[bytes, _SentKey]) -> None:
        request, again = self._request, self._rounds > 1
        sent = {key: each for key, each in read.items() if each.dumped is not None or again}
        if not sent:
            self._end(simple(b"NOKEY"))
            return
        requests = [[b"AUTH", *request.target.login]] if request.target.login else []
        requests.append([b"SELECT", request.database])
        setup_count = len(requests)
        now_ms = self._session.keyspace.now_ms
        for key, each in sent.items():
            if each.dumped is None:
                # The key was deleted after an earlier round sent it.
                requests.append([b"DEL", key])
                continue
            ttl_ms = max(1, each.deadline - now_ms) if each.deadline else 0
            replaces = [b"REPLACE"] if request.replaces or again else []
            requests.append([b"RESTORE", key, b"%d" % ttl_ms, _converted(self._session, each.dumped), *replaces])
        self._targets.send(request.target, requests, lambda lines, failure: self._on_replies(sent, setup_count, lines, failure))

    def _on_replies(self, sent: dict[bytes, _SentKey], setup_count: int, lines: list[bytes], failure: str) -> None:
        """Handle the replies to AUTH, SELECT and each key's command."""
        refusal = next((line for line in lines if line.startswith(b"-")), b"")
        reply = OK
        if refusal:
            reply = error(f"ERR Target instance replied with error: {refusal[1:].decode('utf-8', 'surrogateescape')}")
        elif failure:
            reply = error(f"IOERR error or timeout {failure}")
        opened = not any(line.startswith(b"-") for line in lines[:setup_count])
        arrived = [key for key, line in zip(sent, lines[setup_count:], strict=False) if opened and not line.startswith(b"-")]
        if self._request.copies or not arrived:
            self._end(reply)
            return
        changed: list[bytes] = []
        remaining = len(arrived)

        def removed(key: bytes, result: bytes) -> None:
            nonlocal remaining, reply
            remaining -= 1
            if result == null_array(self._session.resp):
                changed.append(key)
            elif not result.startswith(b"*"):
                reply = result
            if remaining:
                return
            if not changed or reply != OK:
                self._end(reply)
            elif self._rounds < _ROUNDS_MAX_COUNT:
                self.start(changed)
            else:
                self._end(error("ERR the keys change faster than they are sent: they now exist both here and at the target"))

        delete = self._session.server.table.commands["del"]
        for key in arrived:
            run_batch(self._session, {key: sent[key].mark}, [(delete, [b"DEL", key])], partial(removed, key))


def _converted(session: Session, payload: bytes) -> bytes:
    """Return a payload in the format of its Redis module, if it has one. DUMP cannot use converters in a Raft log."""
    if module_code(payload) < 0:
        return payload
    try:
        converted = session.server.config.converters.encode(restore(payload))
    except MalformedMessageError:
        # Its type is not installed here.
        return payload
    return payload if converted is None else with_footer(converted, crc64)


def _key_positions(request: Sequence[bytes]) -> Sequence[int]:
    """Return the key positions: the third argument or, if it is empty, all arguments after KEYS."""
    i = 6
    while i < len(request):
        name = request[i].upper()
        if name == b"KEYS":
            return () if request[3] else range(i + 1, len(request))
        i += 1 + _OPTIONS.get(name, 0)
    return (3,) if len(request) > 3 else ()


def _parse(args: list[bytes]) -> _MigrateRequest:
    login: tuple[bytes, ...] = ()
    given: set[bytes] = set()
    keys = [args[3]]
    i = 6
    while i < len(args):
        name = args[i].upper()
        if name == b"KEYS":
            if args[3]:
                raise CommandError("ERR When using MIGRATE KEYS option, the key argument must be set to the empty string")
            keys = args[i + 1 :]
            break
        count = _OPTIONS.get(name)
        if count is None or i + count >= len(args):
            raise CommandError(SYNTAX_ERROR)
        if count:
            login = tuple(args[i + 1 : i + 1 + count])
        given.add(name)
        i += 1 + count
    timeout_ms = parse_int(args[5])
    database = parse_int(args[4])
    try:
        port = int(args[2])
    except ValueError:
        port = 0
    target = Target(args[1].decode(errors="replace"), port, login, (timeout_ms if timeout_ms > 0 else _DEFAULT_TIMEOUT_MS) / 1000)
    return _MigrateRequest(target, b"%d" % database, list(dict.fromkeys(keys)), b"COPY" in given, b"REPLACE" in given)


@command(
    "migrate",
    -6,
    "write",
    "Atomically transfers a key from one Redis instance to another.",
    find_keys=_key_positions,
    group="generic",
    since="2.6.0",
    access="RW access delete",
    belongs="keyspace dangerous",
    traits={AUDITED},
    answers_later=True,
    syntax=(
        'host #port key_or_empty_string=(&key|"") #destination-db #timeout [COPY] [REPLACE] '
        "[authentication=([AUTH:password]|[AUTH2:username_password={username password}])] [KEYS:&key...]"
    ),
    tips="nondeterministic_output",
    key_specs="RW access delete @3, RW access delete incomplete @KEYS/-2 all",
    allocates=allocations.computes(allocations.whole(keys=_key_positions)),
    complexity="O(N) for N bytes in the values",
)
def migrate(session: Session, args: list[bytes]) -> bytes | None:
    """Move keys to another server.

    ``MIGRATE host port key|"" database milliseconds [COPY] [REPLACE] [AUTH password | AUTH2 user password] [KEYS key …]``
    """
    request, targets = _parse(args), session.server.local.targets
    if targets is None:
        raise CommandError("ERR this server opens no connections")
    if not request.keys:
        return simple(b"NOKEY")
    session.later = lambda done: _Migration(session, request, targets, done).start(request.keys)
    return None
