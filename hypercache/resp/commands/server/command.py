"""COMMAND: command introspection."""

from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.glob import Glob
from hypercache.resp.metadata.key_specs import legacy_range, specs_of
from hypercache.resp.metadata.syntax import arguments_of
from hypercache.resp.metadata.tips import tips_of
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import array, bulk, described, integer, mapping, nil, set_of, simple, text
from hypercache.resp.reply_limit import check_repeats
from hypercache.resp.table import Command, command, help_command

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.resp.session import Session

_FLAGS: Final = "loading stale"
_ARGUMENTS_MAX_COUNT: Final = 1024
"""Size of the cache of encoded argument descriptions; large enough for all commands."""


def _reported_flags(entry: Command) -> list[str]:
    flags = set(entry.flags)
    specs = specs_of(entry)
    if any((spec["begin_search"]["type"], spec["find_keys"]["type"]) != ("index", "range") for spec in specs):
        flags.add("movablekeys")
    if entry.runs_script:
        flags |= {"no_mandatory_keys", "skip_monitor"}
    return sorted(flags)


def _encode(resp: int, value: Any) -> bytes:
    """Encode nested metadata as a reply. A ``flags`` entry becomes a set."""
    if isinstance(value, dict):
        pairs = [
            (text(name), set_of(resp, [simple(flag.encode()) for flag in each]) if name == "flags" else _encode(resp, each))
            for name, each in value.items()
        ]
        return mapping(resp, pairs)
    if isinstance(value, list):
        return array([_encode(resp, each) for each in value])
    return integer(value) if isinstance(value, int) else text(value)


def command_info(resp: int, entry: Command) -> bytes:
    """Encode one command for COMMAND INFO, with the 10 elements of Redis 7."""
    return array(
        [
            text(entry.name),
            integer(entry.arity),
            set_of(resp, [simple(flag.encode()) for flag in _reported_flags(entry)]),
            *(integer(number) for number in legacy_range(entry)),
            set_of(resp, [simple(f"@{category}".encode()) for category in entry.categories]),
            set_of(resp, [bulk(tip) for tip in tips_of(entry)]),
            set_of(resp, [_encode(resp, spec) for spec in specs_of(entry)]),
            array([command_info(resp, sub) for sub in entry.subcommands.values()]),
        ]
    )


@lru_cache(maxsize=_ARGUMENTS_MAX_COUNT)
def _arguments(resp: int, syntax: str) -> bytes:
    """Encode a command's argument descriptions; empty if it has none."""
    arguments = arguments_of(syntax)
    return _encode(resp, arguments) if arguments else b""


def _docs(resp: int, entry: Command) -> bytes:
    docs: dict[str, int | str | bytes] = {"summary": entry.summary, "since": entry.since, "group": entry.group}
    if entry.complexity:
        docs["complexity"] = entry.complexity
    arguments = _arguments(resp, entry.syntax)
    if arguments:
        docs["arguments"] = arguments
    if entry.subcommands:
        docs["subcommands"] = described(resp, {sub.name: _docs(resp, sub) for sub in entry.subcommands.values()})
    return described(resp, docs)


def _checked_key_positions(entry: Command, args: list[bytes]) -> Sequence[int]:
    """Return the indexes of the arguments that are keys. Raises CommandError if there are none, or too few arguments."""
    if not entry.has_keys:
        raise CommandError("ERR The command has no key arguments")
    if not entry.accepts(len(args)):
        raise CommandError("ERR Invalid number of arguments specified for command")
    positions = key_positions(entry, args)
    if not positions and not entry.runs_script:
        raise CommandError("ERR The command has no key arguments")
    return positions


def _entry_of(session: Session, args: list[bytes]) -> Command:
    entry = session.server.table.resolve(args)
    if entry is None:
        raise CommandError("ERR Invalid command specified")
    return entry


_command = partial(command, group="server", belongs="connection")


@_command("command|count", 2, _FLAGS, "Returns a count of commands.", since="2.8.13", direct="quiet", complexity="O(1)")
def command_count(session: Session, args: list[bytes]) -> bytes:
    return integer(len(session.server.table.commands))


@_command(
    "command|info",
    -2,
    _FLAGS,
    "Returns information about commands.",
    since="2.8.13",
    syntax="[command-name...]",
    tips="nondeterministic_output_order",
    direct="quiet",
    complexity="O(N) for N described commands",
)
def command_info_command(session: Session, args: list[bytes]) -> bytes:
    """Describe the named commands, or all."""
    table = session.server.table
    if len(args) < 3:
        return _cached_for_all(session, command_info, lambda entries: array([command_info(session.resp, each) for each in entries]))
    found = [table.named(name) for name in args[2:]]
    infos = [nil(session.resp) if entry is None else _cached(session, entry, command_info) for entry in found]
    check_repeats(session, infos, len)
    return array(infos)


def _cached(session: Session, entry: Command, describe: Callable[[int, Command], bytes]) -> bytes:
    """Return a command's cached description."""
    cache, key = session.server.table.reply_cache, (describe, entry.name, session.resp)
    if key not in cache:
        cache[key] = describe(session.resp, entry)
    return cache[key]


def _cached_for_all(
    session: Session, describe: Callable[[int, Command], bytes], encode: Callable[[Iterable[Command]], bytes]
) -> bytes:
    """Return the cached reply for all commands. Many clients request it on connect, and encoding takes tens of milliseconds."""
    table, key = session.server.table, (describe, "", session.resp)
    if key not in table.reply_cache:
        table.reply_cache[key] = encode(table.commands.values())
    return table.reply_cache[key]


@_command(
    "command|docs",
    -2,
    _FLAGS,
    "Returns documentation of commands.",
    since="7.0.0",
    syntax="[command-name...]",
    tips="nondeterministic_output_order",
    direct="quiet",
    complexity="O(N) for N described commands",
)
def command_docs(session: Session, args: list[bytes]) -> bytes:
    """Reply with the documentation of the named commands, or of all."""
    table, resp = session.server.table, session.resp
    if len(args) < 3:
        return _cached_for_all(session, _docs, lambda entries: described(resp, {each.name: _docs(resp, each) for each in entries}))
    found = [entry for name in args[2:] if (entry := table.named(name)) is not None]
    pairs = [(text(entry.name), _cached(session, entry, _docs)) for entry in found]
    check_repeats(session, pairs, lambda pair: len(pair[1]))
    return mapping(resp, pairs)


@_command(
    "command|list",
    -2,
    _FLAGS,
    "Returns a list of command names.",
    since="7.0.0",
    syntax="[FILTERBY:filterby=(MODULE:module-name|ACLCAT:category|PATTERN:~pattern)]",
    tips="nondeterministic_output_order",
    direct="quiet",
    complexity="O(N) for N commands",
)
def command_list(session: Session, args: list[bytes]) -> bytes:
    """List command names, optionally filtered by pattern, category or module."""
    entries = [each for entry in session.server.table.commands.values() for each in (entry, *entry.subcommands.values())]
    if len(args) > 2:
        if len(args) != 5 or args[2].upper() != b"FILTERBY":
            raise CommandError("ERR syntax error")
        kind, value = args[3].upper(), args[4]
        if kind == b"PATTERN":
            pattern = Glob(value.lower())
            entries = [entry for entry in entries if pattern.matches(entry.name.encode())]
        elif kind == b"ACLCAT":
            category = value.decode(errors="replace").lower()
            entries = [entry for entry in entries if category in entry.categories]
        elif kind == b"MODULE":
            entries = []
        else:
            raise CommandError("ERR syntax error")
    return array([text(entry.name) for entry in entries])


@_command(
    "command|getkeys",
    -3,
    _FLAGS,
    "Extracts the key names from a command.",
    since="2.8.13",
    syntax="command [arg...]",
    direct="quiet",
    complexity="O(N) for N arguments",
)
def command_getkeys(session: Session, args: list[bytes]) -> bytes:
    inner = args[2:]
    return array([bulk(inner[position]) for position in _checked_key_positions(_entry_of(session, inner), inner)])


@_command(
    "command|getkeysandflags",
    -3,
    _FLAGS,
    "Extracts the key names and access flags.",
    since="7.0.0",
    syntax="command [arg...]",
    direct="quiet",
    complexity="O(N) for N arguments",
)
def command_getkeysandflags(session: Session, args: list[bytes]) -> bytes:
    """Reply with the keys of a complete command, each with its access flags."""
    inner = args[2:]
    entry = _entry_of(session, inner)
    key_flags = [[simple(flag.encode()) for flag in flags.split()] for flags in entry.access_of(inner)]
    return array(
        [
            array([bulk(inner[position]), set_of(session.resp, key_flags[min(i, len(key_flags) - 1)])])
            for i, position in enumerate(_checked_key_positions(entry, inner))
        ]
    )


command_help = help_command(
    "command",
    (
        "(no subcommand)",
        "    Return details about all commands.",
        "COUNT",
        "    Return the total number of commands in this server.",
        "LIST",
        "    Return a list of all commands in this server.",
        "INFO [<command-name> ...]",
        "    Return details about multiple commands.",
        "DOCS [<command-name> ...]",
        "    Return documentation details about multiple commands.",
        "GETKEYS <full-command>",
        "    Return the keys from a full command.",
        "GETKEYSANDFLAGS <full-command>",
        "    Return the keys and the access flags from a full command.",
    ),
    group="server",
    belongs="connection",
    since="5.0.0",
    flags=_FLAGS,
)


COMMAND_SUBCOMMANDS: Final = (
    command_count,
    command_info_command,
    command_docs,
    command_list,
    command_getkeys,
    command_getkeysandflags,
    command_help,
)
