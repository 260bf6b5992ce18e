"""Wraps plug-in commands, so that an exception, an invalid reply or a forbidden write fails only that command."""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache._hook_results import FAILURES, finished
from hypercache.errors import CommandError
from hypercache.levels import RAFT, level_of
from hypercache.plugin_loader.async_commands import AsyncCommand
from hypercache.plugin_loader.command_store import BlockingCommandStore, CommandStore
from hypercache.plugin_loader.generators import contained_walk, internal_error
from hypercache.plugin_loader.replies import TYPE_BYTES, ReplyCheck, describe
from hypercache.plugin_loader.stores import RestrictedStore
from hypercache.resp.execution.effects import EffectRecorder
from hypercache.resp.metadata.allocations import Allocates, whole
from hypercache.resp.metadata.traits import NO_MULTI
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import Pieces, error
from hypercache.resp.table import ANY_CHANGE, Shares, counted

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Mapping, Sequence
    from typing import Any

    from hypercache.resp.session import Session
    from hypercache.resp.table import Blocks, Command, Walk

_DEFAULT_COPIES_COUNT: Final = 3
"""How many copies of its keys' values a command is assumed to make, unless it declares `Command.allocates`."""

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
    if command.steps is not None:
        changes["steps"] = _checked_steps(command, command.steps)
    if command.shares is not None:
        changes["shares"] = partial(_first_shares, command, command.shares)
    if (blocks := command.blocks) is not None:
        changes["blocks"] = _checked_blocks(blocks)
        if blocks.kind == ANY_CHANGE:
            # An invalid timeout is an error even if the command need not wait. COMMAND INFO shows the flag.
            inspectors["blocks"] = partial(_inspect_blocking, blocks)
            changes["flags"] = command.flags | {"blocking"}
    if command.is_async and command.cluster_wide and "write" in command.flags:
        changes["traits"] = command.traits | {NO_MULTI}
    # The function calls `wants` itself.
    inspectors.pop("wants", None)
    checked: Any = (AsyncCommand if command.is_async else _checked)(command, tuple(inspectors.values()))
    if command.allocates is None and command.has_keys and not command.is_async and "fast" not in command.flags:
        changes["allocates"] = Allocates(whole(keys=partial(_valid_positions, command)), _DEFAULT_COPIES_COUNT)
        checked = counted(checked, changes["allocates"])
    return msgspec.structs.replace(command, function=checked, subcommands=subcommands, **changes)


def _checked_blocks(blocks: Blocks) -> Blocks:
    settle = blocks.settle and _falling_back(blocks.settle, None)
    group = blocks.group and _falling_back(partial(_hashable, blocks.group), None)
    return msgspec.structs.replace(blocks, seconds=_falling_back(blocks.seconds, None), settle=settle, group=group)


def _hashable(group: Callable[[Sequence[bytes]], Hashable], request: Sequence[bytes]) -> Hashable:
    hash(finished(result := group(request)))
    return result


def _inspect_blocking(blocks: Blocks, request: Sequence[bytes]) -> None:
    if finished(blocks.seconds(request)) is not None and blocks.group is not None:
        _hashable(blocks.group, request)


def _may_lack_keys(command: Command) -> bool:
    """Return True if the arity allows a request that ends before the declared keys."""
    first, last, step = command.keys
    return first != 0 and (first < 0 or step <= 0 or max(first if last == first else 0, last) >= command.min_arguments)


def _valid_positions(command: Command, request: Sequence[bytes]) -> list[int]:
    if command.find_keys is None:
        return [i for i in key_positions(command, request) if 0 < i < len(request)]
    positions = list(finished(command.find_keys(request), may_yield=True))
    if not all(type(i) is int and 0 < i < len(request) for i in positions):
        raise IndexError("find_keys returned a position outside of the request")
    return positions


def _typed(name: str, function: Callable[[Sequence[bytes]], Any]) -> Callable[[Sequence[bytes]], Any]:
    """Return a function whose result has the type of its fallback. It raises if the plug-in's result cannot stand for one."""
    kind: Any = type(_FALLBACKS[name])

    def call(request: Sequence[bytes]) -> Any:
        result = finished(function(request), may_yield=kind is tuple) or kind()
        if kind is str and not isinstance(result, str):
            raise TypeError(f"{name} returned {describe(result)} instead of a string")
        return kind(result)

    return call


def _falling_back(function: Callable[..., Any], fallback: object) -> Callable[[Sequence[bytes]], Any]:
    def call(request: Sequence[bytes]) -> Any:
        try:
            return finished(function(request))
        except FAILURES:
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
    if isinstance(reply, bytes) and reply.endswith(b"\r\n") and reply[0] in TYPE_BYTES:
        return reply
    return error(f"ERR the {name} of plug-in command '{command.name}' returned {describe(reply)} instead of an encoded reply")


def _first_shares(command: Command, function: Callable[..., Any], session: Session, args: list[bytes]) -> Shares:
    shares = _merge(command, "shares", function, session, args)
    if isinstance(shares, Shares):
        return shares
    if shares[:1] == b"-":
        raise CommandError(shares[1:-2].decode(errors="replace"))
    raise CommandError(f"ERR the shares of plug-in command '{command.name}' returned a reply instead of a query")


def _write_refusal(command: Command, store: Any) -> str:
    """Return the error for a command's writes if the reply would not wait for them; otherwise an empty string."""
    is_raft = level_of(store) == RAFT
    if "write" not in command.flags and (is_raft or store.guard is not None):
        return f"ERR plug-in command '{command.name}' cannot write here: it lacks the flag write"
    if is_raft and not isinstance(store, EffectRecorder):
        return f"ERR plug-in command '{command.name}' cannot write to a store of level raft"
    return ""


def _refuse_endless_retries(name: str, blocks: Blocks, view: BlockingCommandStore, args: list[bytes], reply: object) -> None:
    """Raise CommandError if a command writes and then blocks: each write would make it run again."""
    if view.has_written and isinstance(reply, bytes) and reply in blocks.empty_replies and blocks.seconds(args) is not None:
        raise CommandError(f"ERR plug-in command '{name}' cannot block after it has written")


def _checked(command: Command, inspectors: Sequence[Callable[[Sequence[bytes]], Any]]) -> Callable[[Session, list[bytes]], Any]:
    function: Callable[[Session, list[bytes]], object] = command.function
    check, writes = ReplyCheck(command.name), "write" in command.flags
    blocks = command.blocks if command.blocks is not None and command.blocks.kind == ANY_CHANGE else None
    view_class = CommandStore if blocks is None else BlockingCommandStore

    def run(session: Session, args: list[bytes]) -> object:
        store, has_only_read = session.store, False
        view: Any = None
        try:
            for inspect_request in inspectors:
                inspect_request(args)
            view = view_class(store, _write_refusal(command, store), session.server, command, args)
            session.store = view
            reply = function(session, args)
            has_only_read = not writes
            if blocks is not None:
                _refuse_endless_retries(command.name, blocks, view, args, reply)
        except CommandError:
            raise
        except FAILURES as failure:
            session.later = None
            raise internal_error(command.name, session, failure) from None
        finally:
            if session.store is view:
                session.store = store
            if view is not None:
                view.end(has_only_read)
        # The common case, without the cost of `check`.
        if type(reply) is bytes and reply.endswith(b"\r\n") and reply[0] in TYPE_BYTES:
            return reply
        if reply is None and session.later is not None:
            return None
        # An empty reply is for a command that has pushed its reply, or closes the connection.
        if isinstance(reply, bytes | bytearray | memoryview) and not reply and (command.channels or session.closing):
            return b""
        try:
            return check(reply)
        except CommandError:
            session.later = None
            raise

    return run


def _checked_steps(command: Command, steps: Callable[[Session, list[bytes]], Walk]) -> Callable[[Session, list[bytes]], Walk]:
    """Contain the `Command.steps` of a command that also has a synchronous function. They run on the client's node."""
    check = ReplyCheck(command.name)

    def walk(session: Session, args: list[bytes]) -> Walk:
        store = session.store
        # The reply to a write without keys waits for all keys.
        is_free = "write" in command.flags and not command.has_keys
        refusal = "" if is_free else _write_refusal(command, store)
        view: Any = RestrictedStore(store, refusal, session.server, command, args)

        def step(resume: Callable[[], Any]) -> Any:
            session.store = view
            try:
                return resume()
            finally:
                session.store = store

        return check((yield from contained_walk(command.name, session, partial(steps, session, args), step)))

    return walk
