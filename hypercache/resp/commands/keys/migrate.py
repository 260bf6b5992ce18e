"""MIGRATE: keys handed to another server, HyperCache or Redis.

Others are served meanwhile, so that a key may change while it is on its way. It is removed here only where it is still what was
sent; else it is sent again.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.execution.batch import batch_request, marks_request
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.replies import OK, error, null_array, simple
from hypercache.resp.reply_scanner import elements, text_of
from hypercache.resp.table import command

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.session import Session

_USUAL_MS: Final = 1000
_ROUNDS_MAX_COUNT: Final = 64
"""So often is a key sent at most that changes each time."""

_OPTIONS: Final = {b"COPY": 0, b"REPLACE": 0, b"AUTH": 1, b"AUTH2": 2}
"""What may stand before KEYS, and how many arguments it has."""


class Target(msgspec.Struct, frozen=True):
    """Where keys go."""

    host: str
    port: int
    login: tuple[bytes, ...]  # a password, or a user and a password; nothing where none is needed
    timeout_seconds: float  # for how long nothing may happen


class Targets(Protocol):
    """Connections to other servers; `hypercache.net.resp_server.migrate_pool.TargetConnections` is the one."""

    def __len__(self) -> int: ...

    def send(self, target: Target, requests: list[list[bytes]], done: Callable[[list[bytes], str], None]) -> None:
        """Send commands that are answered by one line each. ``done`` later gets the lines, and the error if some are missing."""


class _Order(msgspec.Struct):
    """What a client asks for."""

    target: Target
    database: bytes
    keys: list[bytes]
    copies: bool = False
    replaces: bool = False


class _Sent(msgspec.Struct):
    """A key as it is sent."""

    mark: bytes  # what tells whether it has changed since
    dumped: bytes | None  # its value; None where there is none any more
    deadline: int  # when it expires, Unix milliseconds; 0 for never


class _Migration:
    """Takes keys to a server, in rounds: the first has all, each further one those that have changed meanwhile."""

    def __init__(self, session: Session, order: _Order, targets: Targets, done: Callable[[bytes], None]) -> None:
        self._session = session
        self._order = order
        self._targets = targets
        self._done = done
        self._rounds = 0

    def start(self, keys: Sequence[bytes]) -> None:
        self._rounds += 1
        read: dict[bytes, _Sent] = {}

        def took(key: bytes, reply: bytes) -> None:
            if not self._rounds:
                return
            if not reply.startswith(b"*"):
                self._end(reply)
                return
            mark, dumped, deadline = elements(reply)
            there = not dumped.startswith((b"$-1", b"_"))
            read[key] = _Sent(text_of(elements(mark)[0]), text_of(dumped) if there else None, max(0, int(deadline[1:])))
            if len(read) == len(keys):
                self._send({key: read[key] for key in keys})

        for key in keys:
            parts = [marks_request([key]), [b"DUMP", key], [b"PEXPIRETIME", key]]
            submit(self._session, batch_request({}, [key], parts), partial(took, key))

    def _end(self, reply: bytes) -> None:
        self._rounds = 0
        self._done(reply)

    def _send(self, read: dict[bytes, _Sent]) -> None:
        order, again = self._order, self._rounds > 1
        sent = {key: each for key, each in read.items() if each.dumped is not None or again}
        if not sent:
            self._end(simple(b"NOKEY"))
            return
        requests = [[b"AUTH", *order.target.login]] if order.target.login else []
        requests.append([b"SELECT", order.database])
        before = len(requests)
        now_ms = self._session.keyspace.now_ms
        for key, each in sent.items():
            if each.dumped is None:
                # It was deleted after it had been sent.
                requests.append([b"DEL", key])
                continue
            lifetime = max(1, each.deadline - now_ms) if each.deadline else 0
            replaces = [b"REPLACE"] if order.replaces or again else []
            requests.append([b"RESTORE", key, b"%d" % lifetime, each.dumped, *replaces])
        self._targets.send(order.target, requests, lambda lines, fault: self._answered(sent, before, lines, fault))

    def _answered(self, sent: dict[bytes, _Sent], before: int, lines: list[bytes], fault: str) -> None:
        """Take the answers: of a login, of SELECT, of each key."""
        refusal = next((line for line in lines if line.startswith(b"-")), b"")
        reply = OK
        if refusal:
            reply = error(f"ERR Target instance replied with error: {refusal[1:].decode('utf-8', 'surrogateescape')}")
        elif fault:
            reply = error(f"IOERR error or timeout {fault}")
        opened = not any(line.startswith(b"-") for line in lines[:before])
        arrived = [key for key, line in zip(sent, lines[before:], strict=False) if opened and not line.startswith(b"-")]
        if self._order.copies or not arrived:
            self._end(reply)
            return
        changed: list[bytes] = []
        left = len(arrived)

        def removed(key: bytes, answer: bytes) -> None:
            nonlocal left, reply
            left -= 1
            if answer == null_array(self._session.resp):
                changed.append(key)
            elif not answer.startswith(b"*"):
                reply = answer
            if left:
                return
            if not changed or reply != OK:
                self._end(reply)
            elif self._rounds < _ROUNDS_MAX_COUNT:
                self.start(changed)
            else:
                self._end(error("ERR the keys change faster than they are sent: they are still here, and at the target"))

        for key in arrived:
            submit(self._session, batch_request({key: sent[key].mark}, [key], [[b"DEL", key]]), partial(removed, key))


def _places_of_keys(request: Sequence[bytes]) -> Sequence[int]:
    """Return where the keys stand: the third argument, or, where that is empty, all behind KEYS."""
    at = 6
    while at < len(request):
        name = request[at].upper()
        if name == b"KEYS":
            return () if request[3] else range(at + 1, len(request))
        at += 1 + _OPTIONS.get(name, 0)
    return (3,) if len(request) > 3 else ()


def _read(args: list[bytes]) -> _Order:
    login: tuple[bytes, ...] = ()
    given: set[bytes] = set()
    keys = [args[3]]
    at = 6
    while at < len(args):
        name = args[at].upper()
        if name == b"KEYS":
            if args[3]:
                raise CommandError("ERR When using MIGRATE KEYS option, the key argument must be set to the empty string")
            keys = args[at + 1 :]
            break
        count = _OPTIONS.get(name)
        if count is None or at + count >= len(args):
            raise CommandError(SYNTAX_ERROR)
        if count:
            login = tuple(args[at + 1 : at + 1 + count])
        given.add(name)
        at += 1 + count
    timeout_ms = parse_int(args[5])
    database = parse_int(args[4])
    try:
        port = int(args[2])
    except ValueError:
        port = 0
    target = Target(args[1].decode(errors="replace"), port, login, (timeout_ms if timeout_ms > 0 else _USUAL_MS) / 1000)
    return _Order(target, b"%d" % database, list(dict.fromkeys(keys)), b"COPY" in given, b"REPLACE" in given)


@command(
    "migrate",
    -6,
    "write",
    "Atomically transfers a key from one Redis instance to another.",
    find_keys=_places_of_keys,
    group="generic",
    since="2.6.0",
    access="RW access delete",
    belongs="keyspace dangerous",
    answers_later=True,
)
def migrate(session: Session, args: list[bytes]) -> bytes | None:
    """Hand keys to another server.

    ``MIGRATE host port key|"" database milliseconds [COPY] [REPLACE] [AUTH password | AUTH2 user password] [KEYS key …]``
    """
    order, targets = _read(args), session.server.targets
    if targets is None:
        raise CommandError("ERR this server opens no connections")
    if not order.keys:
        return simple(b"NOKEY")
    session.later = lambda done: _Migration(session, order, targets, done).start(order.keys)
    return None
