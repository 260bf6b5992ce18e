"""FUNCTION, FCALL and FCALL_RO.

Libraries are replicated through Raft. Each node loads a library when one of its functions is first called there.
"""

import re
from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.core.dumps import crc64
from hypercache.errors import CommandError, MalformedMessageError
from hypercache.resp.glob import Glob
from hypercache.resp.lua.eval import forward_from_proxy, kill_anywhere, parse_script_numkeys, runs_script
from hypercache.resp.lua.shebang import read_header
from hypercache.resp.metadata.traits import AUDITED
from hypercache.resp.replies import OK, array, bulk, bulk_or_nil, bulks, described, nil, set_of, simple, text
from hypercache.resp.table import command, container
from hypercache.scripting.libraries import Library, LibraryFunction, duplicate_function
from hypercache.values.rdb import dump_libraries, is_valid_dump, restore_libraries

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.contracts import Libraries
    from hypercache.resp.session import Session

_GROUP: Final = "scripting"
_FLAGS: Final = "noscript"
_WHILE_BUSY: Final = "noscript allow_busy"
_NAME: Final = re.compile(r"[A-Za-z0-9_]+")
_NAMES: Final = "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"


def _libraries(session: Session) -> Libraries:
    libraries = session.server.cluster.libraries
    if libraries is None:
        raise CommandError("ERR this node is not in the Raft group, which stores the libraries")
    return libraries


def read_library(session: Session, code: bytes, check_name: Callable[[str], str]) -> Library:
    """Load a library from source. ``check_name`` returns an error text or "". Raises CommandError if the library is invalid."""
    if not code.startswith(b"#!"):
        raise CommandError("ERR Missing library metadata")
    header = read_header(code)
    if header is None:
        raise CommandError("ERR Invalid library metadata")
    name = ""
    for option in header.options:
        if option[:5].lower() != "name=":
            raise CommandError(f"ERR Invalid metadata value given: {option}")
        if name:
            raise CommandError("ERR Invalid metadata value, name argument was given multiple times")
        name = option[5:]
    if not name:
        raise CommandError("ERR Library name was not given")
    if not _NAME.fullmatch(name):
        raise CommandError(_NAMES)
    if header.engine.lower() != "lua":
        raise CommandError(f"ERR Engine '{header.engine}' not found")
    refusal = check_name(name)
    if refusal:
        raise CommandError(refusal)
    functions = session.server.scripting.functions.load(name, code)
    if not functions:
        raise CommandError("ERR No functions registered")
    return Library(name, code, functions)


_command = partial(command, group=_GROUP, since="7.0.0")
_changes_libraries = partial(
    _command,
    belongs="scripting write",
    traits={AUDITED},
    tips="request_policy:all_shards response_policy:all_succeeded",
)


@_changes_libraries(
    "function|load",
    -3,
    f"{_FLAGS} denyoom",
    "Creates a library.",
    syntax="[REPLACE] function-code",
    complexity="O(N) for N bytes of code",
)
@forward_from_proxy
def load(session: Session, args: list[bytes]) -> None:
    """Create a library: ``LOAD [REPLACE] code``."""
    libraries = _libraries(session)
    replace = False
    for option in args[2:-1]:
        if option.upper() != b"REPLACE":
            raise CommandError(f"ERR Unknown option given: {option.decode('utf-8', 'surrogateescape')}")
        replace = True
    before = libraries.all()

    def check_name(name: str) -> str:
        return f"ERR Library '{name}' already exists" if name in before and not (replace or session.clustered) else ""

    library = read_library(session, args[-1], check_name)
    duplicate = duplicate_function([*(each for name, each in before.items() if name != library.name), library])
    if duplicate:
        raise CommandError(f"ERR Function {duplicate} already exists")

    def start(done: Callable[[bytes], None]) -> None:
        loaded = text(library.name)
        libraries.change(
            lambda reply: done(loaded if reply == OK else reply), add=[library], replace=replace, of_all=session.clustered
        )

    session.later = start


@_changes_libraries(
    "function|delete", 3, _FLAGS, "Deletes a library and its functions.", syntax="library-name", complexity="O(N) for N functions"
)
@forward_from_proxy
def delete(session: Session, args: list[bytes]) -> None:
    libraries = _libraries(session)
    name = args[2].decode("utf-8", "replace")
    if name not in libraries.all() and not session.clustered:
        raise CommandError("ERR Library not found")
    session.later = partial(libraries.change, drop=[name], of_all=session.clustered)


@_changes_libraries(
    "function|flush",
    -2,
    _FLAGS,
    "Deletes all libraries and functions.",
    syntax="[async=(ASYNC|SYNC)]",
    complexity="O(N) for N functions",
)
@forward_from_proxy
def flush(session: Session, args: list[bytes]) -> bytes | None:
    """Delete all libraries: ``FLUSH [ASYNC|SYNC]``."""
    if len(args) > 3:
        raise CommandError("ERR unknown subcommand or wrong number of arguments for 'flush'. Try FUNCTION HELP.")
    if len(args) == 3 and args[2].upper() not in (b"ASYNC", b"SYNC"):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    libraries = _libraries(session)
    # A starting node reads the libraries from the log together with the users.
    if session.server.users.settled and not libraries.all():
        return OK
    session.later = partial(libraries.change, clear=True)
    return None


@_command(
    "function|list",
    -2,
    _FLAGS,
    "Returns information about all libraries.",
    syntax="[LIBRARYNAME:library-name-pattern] [WITHCODE]",
    tips="nondeterministic_output_order",
    direct="quiet",
    complexity="O(N) for N functions",
)
@forward_from_proxy
def list_(session: Session, args: list[bytes]) -> bytes:
    """List libraries: ``LIST [LIBRARYNAME pattern] [WITHCODE]``."""
    with_code, pattern = False, None
    options = iter(args[2:])
    for option in options:
        if option.upper() == b"WITHCODE" and not with_code:
            with_code = True
        elif option.upper() == b"LIBRARYNAME" and pattern is None:
            pattern = next(options, None)
            if pattern is None:
                raise CommandError("ERR library name argument was not given")
        else:
            raise CommandError(f"ERR Unknown argument {option.decode('utf-8', 'surrogateescape')}")
    matches = None if pattern is None else Glob(pattern.lower())
    libraries = _libraries(session).all().values()
    return array(
        [
            _library_reply(session.resp, library, with_code=with_code)
            for library in libraries
            if matches is None or matches.matches(library.name.lower().encode())
        ]
    )


def _library_reply(resp: int, library: Library, *, with_code: bool) -> bytes:
    fields: dict[str, str | bytes] = {
        "library_name": library.name,
        "engine": "LUA",
        "functions": array([_function_reply(resp, function) for function in library.functions]),
    }
    if with_code:
        fields["library_code"] = bulk(library.code)
    return described(resp, fields)


def _function_reply(resp: int, function: LibraryFunction) -> bytes:
    return described(
        resp,
        {
            "name": function.name,
            "description": bulk_or_nil(resp, function.description),
            "flags": set_of(resp, [simple(flag.encode()) for flag in function.flags]),
        },
    )


@_command(
    "function|kill",
    2,
    _WHILE_BUSY,
    "Terminates the running function.",
    tips="request_policy:all_shards response_policy:one_succeeded",
    complexity="O(1)",
    traits={AUDITED},
)
@forward_from_proxy
def kill(session: Session, args: list[bytes]) -> bytes | None:
    """Kill the running function, unless it has written."""
    return kill_anywhere(session, b"function")


@_command(
    "function|stats",
    2,
    _WHILE_BUSY,
    "Describes the running function.",
    tips="request_policy:all_shards response_policy:special nondeterministic_output",
    direct="quiet",
    complexity="O(N) for N functions",
)
@forward_from_proxy
def stats(session: Session, args: list[bytes]) -> bytes:
    """Reply with the running function and the numbers of libraries and functions."""
    scripting, resp = session.server.scripting, session.resp
    run, running = scripting.running, nil(session.resp)
    if run is not None:
        if run.script.named:
            raise CommandError(scripting.busy_error)
        duration = int((scripting.seconds() - run.since) * 1000)
        running = described(resp, {"name": bulk(run.script.name), "command": bulks(run.request), "duration_ms": duration})
    libraries = _libraries(session).all().values()
    functions = sum(len(library.functions) for library in libraries)
    engine = described(resp, {"libraries_count": len(libraries), "functions_count": functions})
    return described(resp, {"running_script": running, "engines": described(resp, {"LUA": engine})})


# Calls


def _call(session: Session, args: list[bytes], *, reads_only: bool) -> bytes | None:
    libraries = session.server.cluster.libraries
    scripting = session.server.scripting
    function = None if libraries is None else scripting.functions.get(args[1], libraries.all())
    if function is None:
        raise CommandError("ERR Function not found")
    parse_script_numkeys(args, "Bad number of keys provided")
    return scripting.run(session, function, args, reads_only=reads_only)


@runs_script(
    "fcall",
    "Invokes a function.",
    "7.0.0",
    syntax="function #numkeys [&key...] [arg...]",
    key_specs="RW access update @2 keynum",
    complexity="That of the function",
)
def fcall(session: Session, args: list[bytes]) -> bytes | None:
    """Call a function: ``FCALL function numkeys key … argument …``."""
    return _call(session, args, reads_only=False)


@runs_script(
    "fcall_ro",
    "Invokes a read-only function.",
    "7.0.0",
    syntax="function #numkeys [&key...] [arg...]",
    key_specs="RO access @2 keynum",
    complexity="That of the function",
)
def fcall_ro(session: Session, args: list[bytes]) -> bytes | None:
    return _call(session, args, reads_only=True)


_POLICIES: Final = (b"FLUSH", b"APPEND", b"REPLACE")


@_command("function|dump", 2, _FLAGS, "Dumps all libraries.", direct="quiet", complexity="O(N) for N bytes of code")
@forward_from_proxy
def dump(session: Session, args: list[bytes]) -> bytes:
    return bulk(dump_libraries([library.code for library in _libraries(session).all().values()], crc64))


@_changes_libraries(
    "function|restore",
    -3,
    f"{_FLAGS} denyoom",
    "Restores libraries from a dump.",
    syntax="serialized-value [policy=(FLUSH|APPEND|REPLACE)]",
    complexity="O(N) for N bytes of code",
)
@forward_from_proxy
def restore(session: Session, args: list[bytes]) -> None:
    """Restore libraries from a dump: ``RESTORE dump [FLUSH|APPEND|REPLACE]``."""
    if len(args) > 4:
        raise CommandError("ERR unknown subcommand or wrong number of arguments for 'restore'. Try FUNCTION HELP.")
    policy = args[3].upper() if len(args) == 4 else b"APPEND"
    if policy not in _POLICIES:
        raise CommandError("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
    if not is_valid_dump(args[2], crc64):
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    libraries = _libraries(session)
    try:
        sources = restore_libraries(args[2])
    except MalformedMessageError as error:
        raise CommandError(f"ERR {error}") from None
    kept = {} if policy == b"FLUSH" else dict(libraries.all())
    found = [read_library(session, each, lambda _: "") for each in sources]
    for library in found:
        if library.name in kept and policy != b"REPLACE" and not session.clustered:
            raise CommandError(f"ERR Library {library.name} already exists")
        kept.pop(library.name, None)
    duplicate = duplicate_function([*kept.values(), *found])
    if duplicate:
        raise CommandError(f"ERR Function {duplicate} already exists")
    session.later = partial(
        libraries.change, add=found, clear=policy == b"FLUSH", replace=policy == b"REPLACE", of_all=session.clustered
    )


function = container(
    "function",
    "A container for function commands.",
    (load, delete, flush, list_, kill, stats, dump, restore),
    flags=_FLAGS,
    group=_GROUP,
    since="7.0.0",
    cluster_wide=True,
    usage=(
        "LOAD [REPLACE] <FUNCTION CODE>",
        "    Create a new library with the given library name and code.",
        "DELETE <LIBRARY NAME>",
        "    Delete the given library.",
        "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
        "    Return general information on all the libraries:",
        "    * Library name",
        "    * The engine used to run the Library",
        "    * Library description",
        "    * Functions list",
        "    * Library code (if WITHCODE is given)",
        "    It also possible to get only function that matches a pattern using LIBRARYNAME argument.",
        "STATS",
        "    Return information about the current function running:",
        "    * Function name",
        "    * Command used to run the function",
        "    * Duration in MS that the function is running",
        "    If no function is running, return nil",
        "    In addition, returns a list of available engines.",
        "KILL",
        "    Kill the current running function.",
        "FLUSH [ASYNC|SYNC]",
        "    Delete all the libraries.",
        "    When called without the optional mode argument, the behavior is determined by the",
        "    lazyfree-lazy-user-flush configuration directive. Valid modes are:",
        "    * ASYNC: Asynchronously flush the libraries.",
        "    * SYNC: Synchronously flush the libraries.",
        "DUMP",
        "    Return a serialized payload representing the current libraries, can be restored using FUNCTION RESTORE command",
        "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
        "    Restore the libraries represented by the given payload, it is possible to give a restore policy to",
        "    control how to handle existing libraries (default APPEND):",
        "    * FLUSH: delete all existing libraries.",
        "    * APPEND: appends the restored libraries to the existing libraries. On collision, abort.",
        "    * REPLACE: appends the restored libraries to the existing libraries, On collision, replace the old",
        "      libraries with the new libraries (notice that even on this option there is a chance of failure",
        "      in case of functions name collision with another library).",
    ),
)
