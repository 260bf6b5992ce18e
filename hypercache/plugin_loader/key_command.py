"""The internal command that runs the handler of a `hypercache.KeyRequest` (docs/internals/routing.md, "Requests at a key").

It is routed, drafted in a Raft store, and answered after the commit like a plug-in's command. It also writes the request's stamp
and response to a *record*: a key in the same slot, which therefore survives exactly if the handler's writes do.
"""

import secrets
from functools import cache
from typing import TYPE_CHECKING, Any, Final

import hiredis
from twisted.logger import Logger

from hypercache._hook_results import FAILURES
from hypercache.client.command_info import as_bytes
from hypercache.errors import CommandError, HandlerError
from hypercache.framework._limits import KEY_REQUEST_MAX_SECONDS
from hypercache.framework.key_handlers import ERROR, HANDLE, RESPONSE, KeyContext
from hypercache.framework.key_requests import COUNTER_BITS
from hypercache.framework.plugin import handled_by
from hypercache.net.peers.handler_errors import response_for, shortened
from hypercache.plugin_loader._limits import KEY_RECORD_SLACK_MS, KEY_RESPONSE_MAX_BYTES
from hypercache.plugin_loader.command_session import call_within
from hypercache.resp.arguments import parse_int
from hypercache.resp.execution.call import OUT_OF_MEMORY
from hypercache.resp.execution.internal_request import needs_declared_keys
from hypercache.resp.metadata.traits import NO_MULTI
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import bulk
from hypercache.resp.table import Needs, command
from hypercache.slots import slot_of
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError
from hypercache.wire.requests import KeyRequest

if TYPE_CHECKING:
    from hypercache.client.connection import Argument
    from hypercache.framework.plugin import Plugin
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_COUNT_BYTES: Final = 8
_INCOMPLETE: Final = object()
_reader: Final = hiredis.Reader(replyError=CommandError, notEnoughData=_INCOMPLETE)

_log = Logger()


@command(
    HANDLE,
    8,
    "write noscript",
    "Runs a plug-in's handler at its key.",
    group="generic",
    keys=(1, 2, 1),
    needs=Needs.VALUE,
    between_nodes=True,
    traits={NO_MULTI},
)
def handle(session: Session, args: list[bytes]) -> bytes:
    """Run ``HYPERCACHE.HANDLE key record count plugin message caller body``. With the count 0, there is no record."""
    _, key, record, number, *request = args
    count, commands = parse_int(number), _Commands(session, key)
    if not count:
        return bulk(_run_handler(session, commands, *request))
    if count < 0:
        raise CommandError("ERR the count must not be negative")
    own = count.to_bytes(_COUNT_BYTES)
    kept = commands.run([b"GET", record]) or b""
    if kept.startswith(own):
        return bulk(kept[_COUNT_BYTES:])
    # No attempt runs after the record of an earlier one may have expired.
    ms_left = (count >> COUNTER_BITS) - session.store.now_ms
    if kept[:_COUNT_BYTES] > own or ms_left < -KEY_RECORD_SLACK_MS:
        return bulk(_error(ErrorCode.CANCELLED, "the request's deadline has passed, or the clocks of two members differ"))
    if ms_left > KEY_REQUEST_MAX_SECONDS * 1000 + KEY_RECORD_SLACK_MS:
        raise CommandError("ERR the request's deadline is too far ahead; check the clocks")
    outcome = _run_handler(session, commands, *request)
    commands.require_room()
    expiry = b"%d" % ((count >> COUNTER_BITS) + 2 * KEY_RECORD_SLACK_MS)
    commands.run([b"SET", record, own + outcome, b"PXAT", expiry])
    return bulk(outcome)


def _run_handler(session: Session, commands: _Commands, plugin_name: bytes, name: bytes, caller: bytes, body: bytes) -> bytes:
    """Return the outcome of a request. Raises CommandError if the handler cannot start."""
    plugin: Any = session.server.local.plugins.get(plugin_name.decode())
    cls, method = _handlers_of(plugin.__class__).get(name, (None, "")) if plugin is not None else (None, "")
    if cls is None:
        raise CommandError(f"ERR the key's primary has no handler for {name.decode()}")
    try:
        message = cls.decode_body(body)
    except FAILURES as error:
        raise CommandError(f"ERR {cls.__name__} does not fit its version at the key's primary: {error}") from None
    try:
        response = getattr(plugin, method)(
            KeyContext(commands.key, caller.decode(), session.store.now_ms, commands.execute), message
        )
        if not isinstance(response, cls.RESPONSE):
            return _mistake(cls, f"{type(response).__name__} instead of {cls.RESPONSE.__name__}")
        outcome: bytes = RESPONSE + response.encode_body()
    except HandlerError as error:
        outcome = ERROR + response_for(error, message, extended=True).encode_body()
    except FAILURES as error:
        if isinstance(error, CommandError) and not commands.has_written:
            # Such as OOM or WRONGTYPE. The caller learns the reason, and that nothing has changed.
            raise
        reference = secrets.token_hex(4)
        _log.failure("handling {name} failed, reference {reference}", name=cls.__name__, reference=reference)
        return _error(ErrorCode.INTERNAL_ERROR, f"internal error, reference {reference}")
    finally:
        commands.has_ended = True
    if len(outcome) > KEY_RESPONSE_MAX_BYTES:
        return _mistake(cls, f"{len(outcome)} bytes, and the limit at a key is {KEY_RESPONSE_MAX_BYTES}")
    return outcome


def _mistake(cls: Any, returned: str) -> bytes:
    text = f"the handler of {cls.__name__} returned {returned}"
    _log.error("{text}", text=text)
    return _error(ErrorCode.INTERNAL_ERROR, text)


def _error(code: int, text: str) -> bytes:
    return ERROR + GenericError(code, 0, shortened(text)).encode_body()


@cache
def _handlers_of(plugin: type[Plugin]) -> dict[bytes, tuple[Any, str]]:
    """Return the class and the method's name for the full name of each KeyRequest that a plug-in handles."""
    return {str(cls.ID).encode(): (cls, method) for method, cls, _ in handled_by(plugin) if issubclass(cls, KeyRequest)}


class _Commands:
    """The commands of one run of a handler."""

    __slots__ = ("_is_full", "_is_key_alone", "_session", "has_ended", "has_written", "key")

    def __init__(self, session: Session, key: bytes) -> None:
        self._session = session
        self.key = key
        self.has_ended = self.has_written = False
        # Nothing is evicted between two commands. The memory of a draft is checked at its end.
        self._is_full = session.draft is None and not session.keyspace.make_room(session.store)
        self._is_key_alone = session.draft is None and needs_declared_keys(session.store)

    def execute(self, arguments: tuple[Argument, ...]) -> Any:
        """Implement `KeyContext.execute`."""
        session, request = self._session, as_bytes(arguments)
        if self.has_ended:
            raise CommandError("ERR the handler has returned; outside of it, use Plugin.execute")
        entry = session.server.table.resolve(request) if request else None
        if entry is None or not entry.accepts(len(request)):
            raise CommandError(
                f"ERR unknown command, or wrong number of arguments: {b' '.join(request[:1]).decode(errors='replace')}"
            )
        self._check(entry, request)
        if entry.denies_oom:
            self.require_room()
        reply = self.run(request, entry)
        self.has_written |= "write" in entry.flags
        return reply

    def require_room(self) -> None:
        """Raise CommandError if the memory is full. As in a script, only the first write is refused, so none is left half done."""
        if self._is_full and not self.has_written:
            raise CommandError(OUT_OF_MEMORY)

    def _check(self, entry: Command, request: list[bytes]) -> None:
        keys = [request[i] for i in key_positions(entry, request)]
        is_elsewhere = entry.databases is not None and entry.databases(request)
        is_special = entry.runs_script or entry.answers_later or entry.channels or entry.between_nodes or entry.touches_session
        if not keys or is_special or is_elsewhere:
            raise CommandError(f"ERR a handler at a key cannot run '{entry.name}', but only commands on keys of its store")
        if entry.reaches is not None and entry.reaches(request):
            raise CommandError(f"ERR a handler at a key cannot run '{entry.name}' on keys that the command does not name")
        for key in keys:
            if key != self.key and (slot_of(key) != slot_of(self.key) or self._is_key_alone):
                advice = "the store has a storage tier" if self._is_key_alone else "give it the hash tag of the request's key"
                raise CommandError(f"ERR a handler cannot use the key {key[:100].decode(errors='replace')!r}: {advice}")

    def run(self, request: list[bytes], entry: Command | None = None) -> Any:
        """Run a command without checks, and return its decoded reply. Raises CommandError for an error reply."""
        session = self._session
        entry = entry or session.server.table.commands[request[0].lower().decode()]
        resp, session.resp = session.resp, 3
        try:
            encoded = call_within(session, session.draft, entry, request)
        finally:
            session.resp = resp
        if encoded is None:
            raise CommandError(f"ERR a handler at a key cannot run '{entry.name}', because it would wait")
        _reader.feed(encoded if isinstance(encoded, bytes) else b"".join(encoded))
        reply = _reader.gets()
        if isinstance(reply, CommandError):
            raise reply
        return reply
