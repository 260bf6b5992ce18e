"""The command table: all that is to be known of a command stands on it; nobody else keeps a list of names."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from copy import copy
from enum import IntEnum
from functools import wraps
from types import ModuleType
from typing import Any, Final, Literal

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.metadata.categories import categories_of
from hypercache.resp.replies import Pieces, help_lines
from hypercache.resp.session import Session
from hypercache.resp.stats.histogram import Durations

CommandFunction = Callable[[Session, list[bytes]], bytes | None]
"""Takes the session and the arguments, the name first; returns the encoded reply, or None where it comes by `Session.later`; raises
CommandError."""

Walk = Generator[Callable[[], Any] | None, Any, bytes | Pieces]
"""A command that is being run in steps (`hypercache.resp.execution.incremental`)."""

EVERYWHERE: Final[set[str]] = set()
"""The names of the commands whose declaration says that they are for all slots of a store (`Command.everywhere`)."""


_TYPED_GROUPS: Final = frozenset(("hash", "list", "set", "sorted-set", "geo", "stream"))
"""The command groups whose writes need the feature ``TYPES``."""

KeyFinder = Callable[[Sequence[bytes]], Sequence[int]]
"""Takes a request; returns the places of its keys."""


class Needs(IntEnum):
    """What a command needs to know of what is under its keys. What is missing is fetched first, from where it may be."""

    NOTHING = 0
    """It sets its keys, whatever was there."""
    KEY = 1
    """Whether there is a key, and for how long: what an origin holds besides is none of its business."""
    VALUE = 2
    """The value: to answer with it, to change a part of it, to put it elsewhere."""


class Blocks(msgspec.Struct, frozen=True):
    """How a command waits that answers nil where there is nothing yet (`hypercache.resp.execution.blocking`).

    Attributes:
        kind: the type of the values that it waits for.
        seconds: returns for how long a request waits: 0 for ever; None where it does not wait, or is wrong.
        shared: whether what comes is for everybody who waits, not for the first.
        gone: the error line for whoever waits for a key that is deleted, or gets a value of another kind; empty where one waits on.
        settle: for a request that depends on when it was made: returns what must be asked first, and what makes of the answer a
            request that does not; None for one that never did.
    """

    kind: str
    seconds: Callable[[Sequence[bytes]], float | None]
    shared: bool = False
    gone: str = ""
    settle: Callable[[list[bytes]], tuple[list[bytes], Callable[[bytes], list[bytes]]] | None] | None = None


class Part(msgspec.Struct, frozen=True, gc=False):
    """What one node does of a command that is split.

    Attributes:
        request: the command with those of the keys that are its own.
        places: where in the whole command's keys these stand, from 0.
    """

    request: list[bytes]
    places: list[int]


Joiner = Callable[[Sequence[Part], Sequence[bytes]], bytes]
"""Makes one reply of those to a command's parts."""


class Shares(msgspec.Struct, frozen=True):
    """How a command is answered that is for all slots of a store.

    Attributes:
        entry: what every node is asked of the slots that it serves, one of `hypercache.resp.commands.cluster.shard_queries`.
        arguments: its arguments behind the ring's version.
        join: makes one reply of theirs, or says what is to be asked next; there is no error among them.
    """

    entry: Command
    arguments: list[bytes]
    join: Callable[[list[bytes]], bytes | Pieces | Shares]


class Command(msgspec.Struct):
    """One command, or one subcommand of a container such as CLIENT.

    Attributes:
        name: in lower case; a subcommand's is ``client|kill``.
        function: what it does.
        arity: how many arguments, the name included; negative: at least that many.
        flags: Redis' names: ``readonly write denyoom fast admin noscript loading stale no_auth …``.
        keys: first key, last key, step, as COMMAND INFO reports them; zeros for none.
        find_keys: returns where in a request the keys stand, where ``keys`` does not say it: their number is an argument, or an
            option names one. Nothing for a request that is wrong: the command itself says so.
        group: the family, as COMMAND DOCS names it.
        since: the Redis version that brought it.
        summary: one line.
        subcommands: of a container, by name without the container's.
        access: how it uses its keys, as COMMAND GETKEYSANDFLAGS answers: ``OW update``; where they differ, ``RW access delete, OW
            update``: the last is for all that follow. Empty: as its flags suggest.
        find_access: returns that for a request, where it depends on the arguments.
        needs: what must be known of its keys before it runs.
        options: what may follow its least number of arguments and makes it need more.
        joiner: makes one reply of those to its parts, so that its keys may be in several slots; None where they must share one.
        blocks: how it waits where there is nothing yet; None where it does not.
        answers_later: whether its reply may come by `Session.later` though it is on data.
        runs_script: whether it runs a script: that may take long, and no log may hold it.
        steps: for a command on the whole store, which may take long: does the same as ``function``, others being served between its
            steps (`hypercache.resp.execution.incremental`). None for any other.
        shares: for a command that is for all slots of a store: what every node is asked of its own ones. None for any other.
        flushes: whether it empties a ``store`` or ``all``, on all nodes.
        cluster_wide: whether it is about what all nodes agree on, so that one may have another answer it.
        wants: returns the feature (`hypercache.cluster.features.FEATURES`) that the cluster must support for a request to run,
            empty for none. None if no request needs one. The default for writes to collections and streams is ``TYPES``.
        belongs: the categories that it is in besides those that its flags tell, where they are not its group's (`categories`).
        categories: all that it is in, of `hypercache.resp.metadata.categories`.
        channels: which of its arguments are channels, so that users need a right to them: the first (``publish``), all
            (``subscribe``), or all as patterns (``patterns``); ``leave``: all, and no right is needed. No key is among them then.
        reaches: returns the error line to a user who may not read all keys, where a request reads others than it names; else "".
        between_nodes: whether nodes alone have a use for it: who may not do everything may not do this.
        logged: whether a log may hold it. All members run it then, by the log's time and luck alone. `CommandTable.of` says so of
            HyperCache's own writes; members may lack those of plug-ins.
        calls: how often it was called.
        durations: how long it took each time, until its reply was ready; of one that blocks, only where it did not.
        failures: how often it answered with an error.
        rejections: how often it was refused before it ran.
    """

    name: str
    function: CommandFunction
    arity: int
    flags: frozenset[str]
    keys: tuple[int, int, int]
    group: str
    since: str
    summary: str
    subcommands: dict[bytes, Command] = msgspec.field(default_factory=dict)
    access: str = ""
    find_keys: KeyFinder | None = None
    needs: Needs = Needs.VALUE
    options: Mapping[bytes, Needs] = msgspec.field(default_factory=dict)
    joiner: Joiner | None = None
    blocks: Blocks | None = None
    answers_later: bool = False
    runs_script: bool = False
    steps: Callable[[Session, list[bytes]], Walk] | None = None
    shares: Callable[[Session, list[bytes]], Shares] | None = None
    flushes: Literal["", "store", "all"] = ""
    cluster_wide: bool = False
    wants: Callable[[Sequence[bytes]], str] | None = None
    belongs: str = ""
    categories: tuple[str, ...] = ()
    channels: Literal["", "publish", "subscribe", "patterns", "leave"] = ""
    find_access: Callable[[Sequence[bytes]], str] | None = None
    reaches: Callable[[Sequence[bytes]], str] | None = None
    between_nodes: bool = False
    logged: bool = False
    has_keys: bool = False
    only_key: int = 0
    takes_time: bool = False
    everywhere: bool = False
    deletes: bool = False
    min_arguments: int = 0
    max_arguments: int = 0
    denies_oom: bool = False
    before_auth: bool = False
    touches_session: bool = False
    only_runs: bool = False
    calls: int = 0
    durations: Durations = msgspec.field(default_factory=Durations)
    failures: int = 0
    rejections: int = 0

    def __post_init__(self) -> None:
        # A plug-in may have them wrong; whoever loads it says so.
        first, last = (*self.keys, 0, 0)[:2]
        self.has_keys = first > 0 or self.find_keys is not None
        # Where the key stands of a command that has one and no more.
        self.only_key = first if first == last and self.find_keys is None else 0
        # Whether it may wait, or be run in steps.
        self.takes_time = self.blocks is not None or self.steps is not None
        self.min_arguments = abs(self.arity)
        self.max_arguments = self.arity if self.arity > 0 else 1 << 62
        self.denies_oom = "denyoom" in self.flags
        self.before_auth = "no_auth" in self.flags
        # A command on data leaves the connection and the settings as they are; the engine need not look at them again.
        self.touches_session = self.flags.isdisjoint(("readonly", "write"))
        self.access = self.access or ("RO access" if "readonly" in self.flags else "RW access update")
        self.deletes = "delete" in self.access
        self.categories = categories_of(self)
        self.everywhere = bool(self.flushes or self.shares)
        # Whether nothing has to be seen to around its function, unless it finds nothing and waits.
        others = self.steps is not None or self.answers_later or self.runs_script or self.everywhere or self.cluster_wide
        self.only_runs = self.has_keys and not (self.touches_session or self.subcommands or others)
        if self.everywhere:
            EVERYWHERE.add(self.name)
        if self.cluster_wide:
            for each in self.subcommands.values():
                each.cluster_wide = True

    def fresh(self) -> Command:
        """Return a copy whose counters are its own."""
        # What `__post_init__` made of the declaration is copied too.
        made = copy(self)
        if self.subcommands:
            made.subcommands = {name: command.fresh() for name, command in self.subcommands.items()}
        made.calls = made.failures = made.rejections = 0
        made.durations = Durations()
        return made

    def accepts(self, count: int) -> bool:
        """Say whether ``count`` arguments, the name included, fit the arity."""
        return self.min_arguments <= count <= self.max_arguments

    def access_of(self, request: Sequence[bytes]) -> list[str]:
        """Return how a request uses its keys, one after the other; the last is for all that follow."""
        return (self.access if self.find_access is None else self.find_access(request)).split(",")

    def unsupported_error(self, request: Sequence[bytes], unsupported: Mapping[str, str]) -> str | None:
        """Return the error reply if the request needs one of the ``unsupported`` features."""
        return unsupported.get(self.wants(request)) if unsupported and self.wants is not None else None

    def needs_of(self, request: list[bytes]) -> Needs:
        """Return what it needs with these arguments."""
        if not self.options or len(request) == self.min_arguments:
            return self.needs
        given = map(bytes.upper, request[self.min_arguments :])
        return max(self.needs, *(self.options.get(each, Needs.NOTHING) for each in given))


def command(
    name: str,
    arity: int,
    flags: str = "",
    summary: str = "",
    *,
    keys: tuple[int, int, int] = (0, 0, 0),
    group: str,
    since: str = "1.0.0",
    subcommands: tuple[Command, ...] = (),
    access: str = "",
    find_keys: KeyFinder | None = None,
    needs: Needs = Needs.VALUE,
    options: Mapping[bytes, Needs] | None = None,
    joiner: Joiner | None = None,
    blocks: Blocks | None = None,
    answers_later: bool = False,
    runs_script: bool = False,
    steps: Callable[[Session, list[bytes]], Walk] | None = None,
    shares: Callable[[Session, list[bytes]], Shares] | None = None,
    flushes: Literal["", "store", "all"] = "",
    cluster_wide: bool = False,
    wants: Callable[[Sequence[bytes]], str] | None = None,
    belongs: str = "",
    channels: Literal["", "publish", "subscribe", "patterns", "leave"] = "",
    find_access: Callable[[Sequence[bytes]], str] | None = None,
    reaches: Callable[[Sequence[bytes]], str] | None = None,
    between_nodes: bool = False,
) -> Callable[[CommandFunction], Command]:
    """Declare the decorated function as a command; `Command` says what the arguments mean."""
    if wants is None and group in _TYPED_GROUPS and "write" in flags.split():
        wants = _wants_types

    def declare(function: CommandFunction) -> Command:
        by_name = {sub.name.rpartition("|")[2].encode(): sub for sub in subcommands}
        return Command(
            name,
            function if wants is None else _gated(function, wants),
            arity,
            frozenset(flags.split()),
            keys,
            group,
            since,
            summary,
            by_name,
            access=access,
            find_keys=find_keys,
            needs=needs,
            options={option.upper(): need for option, need in (options or {}).items()},
            joiner=joiner,
            blocks=blocks,
            answers_later=answers_later,
            runs_script=runs_script,
            steps=steps,
            shares=shares,
            flushes=flushes,
            cluster_wide=cluster_wide,
            wants=wants,
            belongs=belongs,
            channels=channels,
            find_access=find_access,
            reaches=reaches,
            between_nodes=between_nodes,
        )

    return declare


def container(
    name: str,
    summary: str,
    subcommands: Iterable[Command],
    *,
    arity: int = -2,
    flags: str = "",
    group: str,
    since: str = "1.0.0",
    usage: Iterable[str] = (),
    usage_since: str = "",
    usage_flags: str = "loading stale",
    **more: Any,
) -> Command:
    """Declare a command of which only subcommands run: with ``usage``, HELP is one, too. ``more`` goes to `command`."""

    def refuse(session: Session, args: list[bytes]) -> bytes:
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")

    if usage:
        subcommands = (*subcommands, help_command(name, usage, flags=usage_flags, group=group, since=usage_since or since))
    return command(name, arity, flags, summary, subcommands=tuple(subcommands), group=group, since=since, **more)(refuse)


def help_command(of: str, lines: Iterable[str], *, flags: str = "loading stale", **more: Any) -> Command:
    """Declare the subcommand HELP of a container; ``more`` goes to `command`."""
    answer = help_lines(of.upper(), lines)
    summary = "Returns helpful text about the different subcommands."
    return command(f"{of}|help", 2, flags, summary, **more)(lambda session, args: answer)


def _wants_types(request: Sequence[bytes]) -> str:
    return "TYPES"


def _gated(function: CommandFunction, wants: Callable[[Sequence[bytes]], str]) -> CommandFunction:
    """Wrap a command function so that it refuses requests that need a feature the cluster does not support."""

    @wraps(function)
    def run(session: Session, args: list[bytes]) -> bytes | None:
        unsupported = session.server.unsupported
        if unsupported and (line := unsupported.get(wants(args))):
            raise CommandError(line)
        return function(session, args)

    return run


class CommandTable:
    """The commands of a node, with counters of its own."""

    def __init__(self, commands: list[Command]) -> None:
        self.commands = {command.name: command.fresh() for command in commands}
        # The usual spellings of a name, all lower and all upper case, to the command; the hot path looks here.
        self.by_spelling: dict[bytes, Command] = {}
        # What COMMAND INFO and COMMAND DOCS answer, by what describes a command, its name and the protocol.
        self.told: dict[tuple[Callable[[int, Command], bytes], str, int], bytes] = {}
        for name, entry in self.commands.items():
            self.by_spelling[name.encode()] = entry
            self.by_spelling[name.upper().encode()] = entry

    @classmethod
    def of(cls, *modules: ModuleType) -> CommandTable:
        """Return the table of all commands that these modules of HyperCache declare; subcommands come with their containers."""
        found = [entry for module in modules for entry in vars(module).values() if isinstance(entry, Command)]
        table = cls([entry for entry in found if "|" not in entry.name])
        for entry in table.commands.values():
            for each in (entry, *entry.subcommands.values()):
                each.logged = "write" in each.flags and not (each.runs_script or each.answers_later)
        return table

    def extended(self, commands: Iterable[Command]) -> CommandTable:
        """Return a table that has further commands too; one of a name that there is already takes its place."""
        return CommandTable([*self.commands.values(), *commands])

    def find(self, name: bytes) -> Command | None:
        """Return a command by its name in any case, None where there is none."""
        return self.by_spelling.get(name) or self.by_spelling.get(name.upper())

    def resolve(self, args: list[bytes]) -> Command | None:
        """Return the command, or the subcommand, that these arguments call; None where there is none."""
        entry = self.find(args[0])
        if entry is not None and entry.subcommands and len(args) > 1:
            return entry.subcommands.get(args[1].lower())
        return entry

    def named(self, name: bytes) -> Command | None:
        """Return a command, or the subcommand ``container|name``; None where there is none."""
        container, bar, sub = name.partition(b"|")
        entry = self.find(container)
        return entry.subcommands.get(sub.lower()) if entry is not None and bar else entry

    def called(self) -> list[Command]:
        """Return the commands and subcommands that were called, or refused."""
        entries = [each for entry in self.commands.values() for each in (entry, *entry.subcommands.values())]
        return [each for each in entries if each.calls or each.rejections]

    def reset_counters(self) -> None:
        """Set all counters to zero (CONFIG RESETSTAT)."""
        for entry in self.called():
            entry.calls = entry.failures = entry.rejections = 0
            entry.durations.clear()
