"""Wraps plug-in commands, so that an exception, an invalid reply or a forbidden write fails only that command."""

from __future__ import annotations

import inspect
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.errors import CommandError
from hypercache.levels import ASYNC, QUORUM
from hypercache.plugin_loader.stores import RestrictedStore, level_of
from hypercache.resp.execution.call import INTERNAL_ERROR_LINE
from hypercache.resp.execution.effects import EffectRecorder
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import Pieces, error
from hypercache.resp.table import Shares

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_log = Logger()
_TYPE_BYTES: Final = b"+-:$*_#,(!=%|~>"
"""The first byte of each RESP2 and RESP3 reply."""
_FAILURES: Final = (Exception, SystemExit)

_FALLBACKS: Final[Mapping[str, object]] = {
    "find_keys": (),
    "find_access": "RW access update",
    "is_indivisible": True,
    "reaches": "",
    "databases": (),
    "wants": "",
}
"""The functions of a `Command` that inspect a request before it runs, and their results if they fail. It then does not run."""


def checked_command(command: Command) -> Command:
    """Return a command that answers with an error if one of its functions raises or returns something invalid."""
    subcommands = {name: checked_command(each) for name, each in command.subcommands.items()}
    inspectors = {name: _typed(name, function) for name in _FALLBACKS if (function := getattr(command, name)) is not None}
    if "find_keys" in inspectors or _may_lack_keys(command):
        inspectors["find_keys"] = partial(_valid_positions, command)
    changes: dict[str, Any] = {name: _falling_back(function, _FALLBACKS[name]) for name, function in inspectors.items()}
    if command.joiner is not None:
        changes["joiner"] = partial(_merge, command, "joiner", command.joiner)
    if command.shares is not None:
        changes["shares"] = partial(_first_shares, command, command.shares)
    if (blocks := command.blocks) is not None:
        settle = blocks.settle and _falling_back(blocks.settle, None)
        changes["blocks"] = msgspec.structs.replace(blocks, seconds=_falling_back(blocks.seconds, None), settle=settle)
    # The function calls `wants` itself.
    inspectors.pop("wants", None)
    return msgspec.structs.replace(
        command, function=_checked(command, tuple(inspectors.values())), subcommands=subcommands, **changes
    )


def _may_lack_keys(command: Command) -> bool:
    """Return True if the arity allows a request that ends before the declared keys."""
    first, last, step = command.keys
    return first != 0 and (first < 0 or step <= 0 or max(first if last == first else 0, last) >= command.min_arguments)


def _valid_positions(command: Command, request: Sequence[bytes]) -> list[int]:
    if command.find_keys is None:
        return [i for i in key_positions(command, request) if 0 < i < len(request)]
    positions = list(command.find_keys(request))
    if not all(type(i) is int and 0 < i < len(request) for i in positions):
        raise IndexError("find_keys returned a position outside of the request")
    return positions


def _typed(name: str, function: Callable[[Sequence[bytes]], Any]) -> Callable[[Sequence[bytes]], Any]:
    """Return a function whose result has the type of its fallback. It raises if the plug-in's result cannot stand for one."""
    kind: Any = type(_FALLBACKS[name])

    def call(request: Sequence[bytes]) -> Any:
        result = function(request) or kind()
        if kind is str and not isinstance(result, str):
            raise TypeError(f"{name} returned {_describe(result)} instead of a string")
        return kind(result)

    return call


def _falling_back(function: Callable[..., Any], fallback: object) -> Callable[[Sequence[bytes]], Any]:
    def call(request: Sequence[bytes]) -> Any:
        try:
            return function(request)
        except _FAILURES:
            return fallback

    return call


def _merge(command: Command, name: str, function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a function that combines the replies of several nodes. Return its reply or next step, or else an error reply."""
    try:
        reply = function(*arguments)
    except CommandError as refusal:
        return error(refusal.line)
    except SystemExit as failure:
        # The callers log any other exception with the command's name.
        raise RuntimeError(repr(failure)) from failure
    if name == "shares" and isinstance(reply, Shares):
        return msgspec.structs.replace(reply, join=partial(_merge, command, name, reply.join))
    if isinstance(reply, list) and reply and all(isinstance(each, bytes | bytearray | memoryview) for each in reply):
        return Pieces(reply)
    if isinstance(reply, bytes) and reply.endswith(b"\r\n") and reply[0] in _TYPE_BYTES:
        return reply
    return error(f"ERR the {name} of plug-in command '{command.name}' returned {_describe(reply)} instead of an encoded reply")


def _first_shares(command: Command, function: Callable[..., Any], session: Session, args: list[bytes]) -> Shares:
    shares = _merge(command, "shares", function, session, args)
    if isinstance(shares, Shares):
        return shares
    if shares[:1] == b"-":
        raise CommandError(shares[1:-2].decode(errors="replace"))
    raise CommandError(f"ERR the shares of plug-in command '{command.name}' returned a reply instead of a query")


def _restricted(command: Command, store: Any, args: list[bytes]) -> Any:
    """Return the store in which a command runs. It refuses the writes for which the reply would not wait."""
    level = level_of(store)
    if "write" not in command.flags:
        return RestrictedStore(store, (), f"ERR plug-in command '{command.name}' cannot write here: it lacks the flag write")
    if level == ASYNC or isinstance(store, EffectRecorder):
        return store
    if level == QUORUM:
        refusal = f"ERR plug-in command '{command.name}' cannot write an undeclared key in a store of level quorum"
        return RestrictedStore(store, {args[i] for i in key_positions(command, args) if i < len(args)}, refusal)
    return RestrictedStore(store, (), f"ERR plug-in command '{command.name}' cannot write to a store of level raft")


def _checked(command: Command, inspectors: Sequence[Callable[[Sequence[bytes]], Any]]) -> Callable[[Session, list[bytes]], Any]:
    function: Callable[[Session, list[bytes]], object] = command.function
    was_logged = False

    def call(session: Session, args: list[bytes]) -> object:
        store = view = session.store
        try:
            for inspect_request in inspectors:
                inspect_request(args)
            if store.level != ASYNC or store.log is not None or store.guard is not None:
                session.store = view = _restricted(command, store, args)
            return function(session, args)
        except _FAILURES as failure:
            if "write" in command.flags:
                # The command may have modified a value without storing it.
                with suppress(*_FAILURES):
                    for i in key_positions(command, args):
                        store.revert(args[i])
            if isinstance(failure, CommandError):
                raise
            session.later = None
            session.server.process.report_failure(
                command.name, failure if isinstance(failure, Exception) else RuntimeError(repr(failure))
            )
            raise CommandError(f"{INTERNAL_ERROR_LINE} (plug-in command '{command.name}')") from None
        finally:
            if session.store is view:
                session.store = store

    def run(session: Session, args: list[bytes]) -> object:
        nonlocal was_logged
        reply = call(session, args)
        if isinstance(reply, bytes | bytearray | memoryview):
            reply = bytes(reply)
            # An empty reply is for a command that has pushed its reply, or closes the connection.
            if (reply.endswith(b"\r\n") and reply[0] in _TYPE_BYTES) or (not reply and (command.channels or session.closing)):
                return reply
        elif reply is None:
            if session.later is not None:
                return None
        elif isinstance(reply, list) and reply and all(type(each) is bytes for each in reply):
            if reply[0][:1] in _TYPE_BYTES and reply[-1].endswith(b"\n"):
                return Pieces(reply)
        elif inspect.iscoroutine(reply):
            reply.close()
        session.later = None
        problem = f"plug-in command '{command.name}' returned {_describe(reply)}"
        if not was_logged:
            was_logged = True
            _log.error("{problem}; it must return a reply encoded with hypercache.resp.replies", problem=problem)
        raise CommandError(f"ERR {problem} instead of an encoded reply")

    return run


def _describe(reply: object) -> str:
    if reply is None:
        return "None"
    if isinstance(reply, Deferred) or inspect.iscoroutine(reply):
        return f"a {type(reply).__name__} (commands are synchronous)"
    return "bytes that are not RESP" if type(reply) is bytes else f"a value of type {type(reply).__name__}"
