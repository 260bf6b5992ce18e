"""EVAL, EVALSHA, their read-only variants, and SCRIPT.

A script runs on the node that owns its keys. SCRIPT LOAD sends the source to all nodes. A node that does not know a digest, for
example after a restart, fetches the source from the others.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.execution.call import call
from hypercache.resp.execution.confirmation import confirmed
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.metadata.traits import AUDITED, JOINS_BATCH
from hypercache.resp.replies import OK, ONE, ZERO, array, bulk, bulk_or_nil, error
from hypercache.resp.reply_scanner import text_of
from hypercache.resp.table import Command, CommandFunction, command, container

if TYPE_CHECKING:
    from hypercache.resp.session import Session

_GROUP: Final = "scripting"
_SINCE: Final = "2.6.0"
_FLAGS: Final = "noscript stale"
_INTERNAL: Final = "hypercache.script"
_IDLE: Final = b"-NOTBUSY"
_SHA_BYTES: Final = 40
_BY_DIGEST: Final = (b"evalsha", b"evalsha_ro")
_NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."


def script_key_indexes(request: Sequence[bytes]) -> Sequence[int]:
    """Return the key indexes of ``name script numkeys key …``."""
    count = int(request[2]) if len(request) > 2 and request[2].isdigit() else 0
    return range(3, 3 + count) if count <= len(request) - 3 else ()


def runs_script(name: str, summary: str, since: str, **more: Any) -> Callable[[CommandFunction], Command]:
    """Declare a command that calls a script or function. A name that ends in ``_ro`` is read-only."""
    reads_only = name.endswith("_ro")
    return command(
        name,
        -3,
        "noscript readonly stale" if reads_only else "noscript write stale",
        summary,
        find_keys=script_key_indexes,
        group=_GROUP,
        since=since,
        runs_script=True,
        **more,
    )


def parse_script_numkeys(args: list[bytes], refusal: str = "value is not an integer or out of range") -> int:
    """Parse ``numkeys``. Raises CommandError if it is negative or exceeds the arguments."""
    count = parse_int(args[2], refusal)
    if count > len(args) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    return count


def forward_from_proxy(function: CommandFunction) -> CommandFunction:
    """Decorator that makes a proxy, which runs no scripts, forward the command to a node."""

    @wraps(function)
    def run(session: Session, args: list[bytes]) -> bytes | None:
        router = session.server.router
        if router is None or not router.relays or (entry := session.server.table.resolve(args)) is None:
            return function(session, args)
        session.later = partial(router.run_on_any, session, entry, args)
        return None

    return run


# Evaluation


def _evaluate(session: Session, args: list[bytes], *, reads_only: bool) -> bytes | None:
    parse_script_numkeys(args)
    scripting = session.server.scripting
    return scripting.run(session, scripting.scripts.of(args[1]), args, reads_only=reads_only)


def _evaluate_sha(session: Session, args: list[bytes], *, reads_only: bool) -> bytes | None:
    if len(args[1]) != _SHA_BYTES:
        raise CommandError(_NO_SCRIPT)
    parse_script_numkeys(args)
    scripting = session.server.scripting
    if not session.server.scheduler.in_greenlet and fetch(session, args, [args]):
        return None
    script = scripting.scripts.get(args[1])
    if script is None:
        raise CommandError(_NO_SCRIPT)
    return scripting.run(session, script, args, reads_only=reads_only)


def fetch(session: Session, request: list[bytes], calls: Iterable[list[bytes]]) -> bool:
    """Fetch scripts with unknown digests from other nodes. Returns False if there are none.

    ``request`` is the client's command, which runs again after the nodes have responded.
    """
    if session.server.router is None:
        return False
    scripts = session.server.scripting.scripts
    # Each digest is checked once, because the check uses up the record of a failed fetch.
    named = dict.fromkeys(each[1] for each in calls if each[0].lower() in _BY_DIGEST and len(each) > 1)
    digests = list(filter(scripts.should_fetch, named))
    if not digests:
        return False

    def found(done: Callable[[bytes], None]) -> None:
        for digest in digests:
            if scripts.get(digest) is None:
                scripts.miss(digest)
        submit(session, request, done)

    session.later = lambda done: fetch_from_peers(session, digests, lambda: found(done))
    return True


def fetch_from_peers(session: Session, digests: Sequence[bytes], then: Callable[[], None]) -> None:
    """Fetch missing scripts from the other nodes, then call ``then``."""
    scripts = session.server.scripting.scripts
    _fetch_each(session, [digest for digest in dict.fromkeys(digests) if scripts.get(digest) is None], then)


def _fetch_each(session: Session, missing: list[bytes], then: Callable[[], None]) -> None:
    router, scripts = session.server.router, session.server.scripting.scripts

    def on_replies(replies: list[bytes]) -> None:
        for reply in replies:
            if reply.startswith(b"$") and not reply.startswith(b"$-"):
                # It compiled on the other node, but this one may be out of script memory.
                with suppress(CommandError):
                    scripts.of(text_of(reply))
                break
        _fetch_each(session, missing, then)

    if not missing or router is None:
        then()
    else:
        router.run_on_others(session, script_text, [_INTERNAL.encode(), b"text", missing.pop()], on_replies)


@runs_script(
    "eval",
    "Executes a server-side Lua script.",
    _SINCE,
    syntax="script #numkeys [&key...] [arg...]",
    key_specs="RW access update @2 keynum",
    complexity="That of the script",
)
def eval_(session: Session, args: list[bytes]) -> bytes | None:
    """Run a script: ``EVAL script numkeys key … argument …``."""
    return _evaluate(session, args, reads_only=False)


@runs_script(
    "eval_ro",
    "Executes a read-only server-side Lua script.",
    "7.0.0",
    syntax="script #numkeys [&key...] [arg...]",
    key_specs="RO access @2 keynum",
    complexity="That of the script",
)
def eval_ro(session: Session, args: list[bytes]) -> bytes | None:
    return _evaluate(session, args, reads_only=True)


@runs_script(
    "evalsha",
    "Executes a server-side Lua script by SHA1 digest.",
    _SINCE,
    syntax="sha1 #numkeys [&key...] [arg...]",
    key_specs="RW access update @2 keynum",
    complexity="That of the script",
)
def evalsha(session: Session, args: list[bytes]) -> bytes | None:
    """Run a cached script by its digest."""
    return _evaluate_sha(session, args, reads_only=False)


@runs_script(
    "evalsha_ro",
    "Executes a read-only server-side Lua script by SHA1 digest.",
    "7.0.0",
    syntax="sha1 #numkeys [&key...] [arg...]",
    key_specs="RO access @2 keynum",
    complexity="That of the script",
)
def evalsha_ro(session: Session, args: list[bytes]) -> bytes | None:
    return _evaluate_sha(session, args, reads_only=True)


# Script cache


_command = partial(command, group=_GROUP)


@_command(f"{_INTERNAL}|text", 3, _FLAGS, "Returns the text of a script, for another node.", between_nodes=True)
def script_text(session: Session, args: list[bytes]) -> bytes:
    """Reply with the source of a cached script, or nil."""
    script = session.server.scripting.scripts.get(args[2])
    return bulk_or_nil(session.resp, None if script is None else script.text)


@_command(f"{_INTERNAL}|flush", 2, _FLAGS, "Flushes the script cache, for another node.", between_nodes=True)
def script_forget(session: Session, args: list[bytes]) -> bytes:
    session.server.scripting.scripts.flush()
    return OK


@_command(f"{_INTERNAL}|load", 3, _FLAGS, "Caches a script, for another node.", between_nodes=True)
def load_here(session: Session, args: list[bytes]) -> bytes:
    session.server.scripting.scripts.of(args[2], stays=True)
    return OK


def _run_on_peers(session: Session, entry: Command, *arguments: bytes, reply: bytes) -> bytes | None:
    """Send an internal command to the other nodes, and reply once the live ones have run it."""
    router = session.server.router
    if router is not None:
        router.run_on_others(session, entry, [*entry.name.encode().split(b"|"), *arguments], lambda _: None)
    return confirmed(session, reply)


@_command(
    "script|load",
    3,
    _FLAGS,
    "Loads a server-side Lua script.",
    since=_SINCE,
    syntax="script",
    tips="request_policy:all_nodes response_policy:all_succeeded",
    direct="reload",
    complexity="O(N) for N bytes of code",
    traits={JOINS_BATCH},
)
@forward_from_proxy
def load(session: Session, args: list[bytes]) -> bytes | None:
    """Cache a script on all nodes and reply with its digest."""
    scripts = session.server.scripting.scripts
    script = scripts.of(args[2])
    if script.stays:
        # Some clients load a script before each call.
        return bulk(script.name)
    scripts.of(args[2], stays=True)
    return _run_on_peers(session, load_here, args[2], reply=bulk(script.name))


@_command(
    "script|exists",
    -3,
    _FLAGS,
    "Determines whether scripts are known.",
    since=_SINCE,
    syntax="sha1...",
    tips="request_policy:all_shards response_policy:agg_logical_and",
    direct="quiet",
    complexity="O(N) for N digests",
)
@forward_from_proxy
def exists(session: Session, args: list[bytes]) -> bytes | None:
    """Reply for each digest whether any node has the script."""
    scripts, digests = session.server.scripting.scripts, args[2:]

    def found() -> bytes:
        return array([ZERO if scripts.get(digest) is None else ONE for digest in digests])

    if session.server.router is None or None not in map(scripts.get, digests):
        return found()
    session.later = lambda done: fetch_from_peers(session, digests, lambda: done(found()))
    return None


@_command(
    "script|show",
    3,
    _FLAGS,
    "Returns the source of a cached script.",
    since="8.0.0",
    syntax="sha1",
    complexity="O(N) for N bytes of code",
)
@forward_from_proxy
def show(session: Session, args: list[bytes]) -> bytes | None:
    """Reply with the source of a script that any node has."""
    scripts = session.server.scripting.scripts

    def source() -> bytes:
        found = scripts.get(args[2])
        return error(_NO_SCRIPT) if found is None else bulk(found.text)

    if session.server.router is None or scripts.get(args[2]) is not None:
        return source()
    session.later = lambda done: fetch_from_peers(session, args[2:], lambda: done(source()))
    return None


@_command(
    "script|flush",
    -2,
    _FLAGS,
    "Removes all scripts, at all nodes.",
    since=_SINCE,
    syntax="[async=(ASYNC|SYNC)]",
    tips="request_policy:all_nodes response_policy:all_succeeded",
    complexity="O(N) for N scripts",
    traits={AUDITED},
)
@forward_from_proxy
def flush(session: Session, args: list[bytes]) -> bytes | None:
    """Flush the script caches of all nodes: ``FLUSH [ASYNC|SYNC]``."""
    if len(args) > 3 or (len(args) == 3 and args[2].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    session.server.scripting.scripts.flush()
    return _run_on_peers(session, script_forget, reply=OK)


@_command(
    f"{_INTERNAL}|kill", 3, f"{_FLAGS} allow_busy", "Kills the running script or function, for another node.", between_nodes=True
)
def kill_here(session: Session, args: list[bytes]) -> bytes:
    """Kill the ``script`` or ``function`` that runs on this node, or abort either if it is ``overdue``."""
    if args[2] == b"overdue":
        session.server.scripting.abort()
    else:
        session.server.scripting.kill(named=args[2] == b"script")
    return OK


def kill_anywhere(session: Session, kind: bytes) -> bytes | None:
    """Run `kill_here` on whichever node has the script, since the client may not know."""
    router = session.server.router
    request = [_INTERNAL.encode(), b"kill", kind]
    local = call(session, kill_here, request) or b""
    if router is None or not local.startswith(_IDLE):
        return local

    def on_replies(done: Callable[[bytes], None], replies: list[bytes]) -> None:
        done(next((reply for reply in replies if not reply.startswith((_IDLE, b"-CLUSTERDOWN"))), local))

    session.later = lambda done: router.run_on_others(session, kill_here, request, partial(on_replies, done))
    return None


@_command(
    "script|kill",
    2,
    f"{_FLAGS} allow_busy",
    "Terminates the running script.",
    since=_SINCE,
    tips="request_policy:all_shards response_policy:one_succeeded",
    complexity="O(1)",
    traits={AUDITED},
)
@forward_from_proxy
def kill(session: Session, args: list[bytes]) -> bytes | None:
    """Kill the running script, unless it has written."""
    return kill_anywhere(session, b"script")


@_command(
    f"{_INTERNAL}|abort",
    2,
    f"admin {_FLAGS} allow_busy",
    "Terminates a long script or function, even if it has written.",
    complexity="O(1)",
)
@forward_from_proxy
def abort(session: Session, args: list[bytes]) -> bytes | None:
    """Abort the script or function that has exceeded the busy threshold."""
    return kill_anywhere(session, b"overdue")


script_between = container(
    _INTERNAL,
    "A container for ABORT, and for internal node-to-node commands for scripts.",
    (script_text, load_here, script_forget, kill_here, abort),
    flags=_FLAGS,
    group=_GROUP,
    cluster_wide=True,
)


@_command(
    "script|debug", 3, "noscript", "Sets the debug mode of scripts.", since="3.2.0", syntax="mode=(YES|SYNC|NO)", complexity="O(1)"
)
def debug(session: Session, args: list[bytes]) -> bytes:
    """Accept only NO, because there is no debugger."""
    if args[2].upper() not in (b"YES", b"SYNC", b"NO"):
        raise CommandError("ERR Use SCRIPT DEBUG YES/SYNC/NO")
    if args[2].upper() != b"NO":
        raise CommandError("ERR the script debugger is not supported; redis.log() writes to the node's log")
    return OK


script = container(
    "script",
    "A container for Lua scripts management commands.",
    (load, exists, show, flush, kill, debug),
    flags="noscript",
    group=_GROUP,
    since=_SINCE,
    cluster_wide=True,
    usage=(
        "DEBUG (YES|SYNC|NO)",
        "    Set the debug mode for subsequent scripts executed.",
        "EXISTS <sha1> [<sha1> ...]",
        "    Return information about the existence of the scripts in the script cache.",
        "FLUSH [ASYNC|SYNC]",
        "    Flush the Lua scripts cache. Very dangerous on replicas.",
        "    When called without the optional mode argument, the behavior is determined by the",
        "    lazyfree-lazy-user-flush configuration directive. Valid modes are:",
        "    * ASYNC: Asynchronously flush the scripts cache.",
        "    * SYNC: Synchronously flush the scripts cache.",
        "KILL",
        "    Kill the currently executing Lua script.",
        "LOAD <script>",
        "    Load a script into the scripts cache without executing it.",
        "SHOW <sha1>",
        "    Return the source of a cached script.",
    ),
    usage_since="5.0.0",
)
