"""Command declarations and the command table. A `Command` holds all metadata of one command."""

from collections.abc import Callable, Generator, Hashable, Iterable, Mapping, Sequence
from copy import copy
from enum import IntEnum
from functools import partial, wraps
from inspect import isgeneratorfunction
from types import ModuleType
from typing import Any, Final, Literal

import msgspec

from hypercache.errors import CommandError
from hypercache.resp._limits import ASYNC_COMMAND_TIMEOUT_SECONDS
from hypercache.resp.metadata.allocations import LITTLE, Allocates
from hypercache.resp.metadata.categories import categories_of
from hypercache.resp.metadata.traits import FOLLOWS_WRITES, IS_SHARE_QUERY, MAY_PUBLISH, SEES_QUEUES, SKIP_COMMIT, Trait
from hypercache.resp.replies import NIL2, NIL3, Pieces, help_lines, null_array
from hypercache.resp.session import Session
from hypercache.resp.state._command_memory import COMMAND_DOES_NOT_FIT
from hypercache.resp.stats.histogram import Durations

CommandFunction = Callable[[Session, list[bytes]], bytes | None]
"""A command's implementation.

It receives the session and the arguments, starting with the command name. It returns the encoded reply, or None if the reply is
deferred through `Session.later`. It raises CommandError to reply with an error.
"""

Walk = Generator[Any, Any, bytes | Pieces]
"""A generator that runs a command incrementally (`hypercache.resp.execution.incremental`)."""

AsyncFunction = Callable[[Session, list[bytes]], Walk]
"""The implementation of a plug-in's asynchronous command (`hypercache.interfaces.IAsyncCommand`)."""


ANY_CHANGE: Final = "any-change"
"""The `Blocks.kind` of a plug-in's command that waits for its keys to be written or removed (`hypercache.resp.blocking`)."""

Undo = tuple[list[list[bytes]], list[bytes]]
"""The commands that revert a blocking command, and the keys that must be unchanged when they run."""

KeyFinder = Callable[[Sequence[bytes]], Sequence[int]]
"""Takes a request and returns the argument indexes of its keys."""


class Needs(IntEnum):
    """How much of its keys' state a command reads. Missing state is fetched before the command runs."""

    NOTHING = 0
    """The command overwrites its keys regardless of their state."""
    KEY = 1
    """The command reads a key's existence and TTL. Keys that only an origin has are not loaded."""
    VALUE = 2
    """The command reads the value: to return it, modify it or copy it."""


class Blocks(msgspec.Struct, frozen=True):
    """Declares a blocking command, whose function returns nil if there is no data yet (`hypercache.resp.execution.blocking`).

    Attributes:
        kind: the value type that the command waits for.
        seconds: returns a request's timeout: 0 for forever, None if the request does not block or is invalid.
        shared: whether new data may serve many waiters, so that they are retried together instead of one by one.
        needs_key: whether the command is also retried when an awaited key is deleted or changes type, so that it can fail.
        settle: for requests that depend on the time of the call, such as ``XREAD … $``. Returns a query to run first, and a
            function that builds a time-independent request from its reply. Returns None if the request needs no such step.
        optional: whether requests without a timeout are ordinary commands, which are forwarded together with others.
        empty_replies: the replies that mean "no data yet".
        key_count: the number of leading keys to wait for; None for all.
        group: returns a value that is equal for requests that compete for the same data: if one gets nothing, the later ones are
            not retried. Without it, all commands that are not ``shared`` compete for a type, and those that are never compete.
        ranks: returns a request's rank for each key. Within a group, lower ranks are retried first.
        is_ready: gets a value of the awaited type, a group and a rank. Returns False if such a request would get nothing.
        ready_at: gets that value or None, a group, and the time. Returns the earliest time at which such a request can get
            something without a write, in Unix milliseconds; None if the requests of that group never can.
        undo: gets the store, a request and a reply with data that has reached no client. Returns how to put the data back.
            A write without it waits at its client's node.
    """

    kind: str
    seconds: Callable[[Sequence[bytes]], float | None]
    shared: bool = False
    needs_key: bool = False
    settle: Callable[[list[bytes]], tuple[list[bytes], Callable[[bytes], list[bytes]]] | None] | None = None
    optional: bool = False
    empty_replies: frozenset[bytes] = frozenset((NIL2, NIL3, null_array(2)))
    key_count: int | None = None
    group: Callable[[Sequence[bytes]], Hashable] | None = None
    ranks: Callable[[Sequence[bytes]], Mapping[bytes, Any]] | None = None
    is_ready: Callable[[Any, Any, Any], bool] | None = None
    ready_at: Callable[[Any, Any, int], int | None] | None = None
    undo: Callable[[Any, list[bytes], bytes], Undo] | None = None


class Part(msgspec.Struct, frozen=True, gc=False):
    """One node's part of a split command.

    Attributes:
        request: the command with only this node's keys.
        places: the 0-based positions of those keys among all keys of the original command.
    """

    request: list[bytes]
    places: list[int]


Joiner = Callable[[Sequence[Part], Sequence[bytes]], bytes]
"""Combines the replies to a split command's parts into one reply."""


class Shares(msgspec.Struct, frozen=True):
    """One scatter-gather step of a command that applies to all slots of a store.

    Attributes:
        entry: the command that each node runs on its own slots, from `hypercache.resp.commands.cluster.shard_queries` or
            `hypercache.resp.shares.share_query`.
        arguments: that command's arguments after the ring version.
        join: receives the nodes' replies, none of which is an error. Returns the final reply or the next step. In a
            plug-in's asynchronous command it may be a generator.
        same_assignment: whether a plug-in's command starts again if slots have moved since its previous step.
    """

    entry: Command
    arguments: list[bytes]
    join: Callable[[list[bytes]], Any]
    same_assignment: bool = False


class Command(msgspec.Struct):
    """A command, or a subcommand of a container such as CLIENT.

    Attributes:
        name: lower-case name; ``client|kill`` for a subcommand.
        function: the implementation.
        arity: the number of arguments including the name; if negative, the minimum.
        flags: Redis' command flags: ``readonly write denyoom fast admin noscript loading stale no_auth …``.
        traits: the special rules that apply to it (`hypercache.resp.metadata.traits`).
        keys: first key, last key and step, as in COMMAND INFO; zeros for no keys.
        find_keys: returns a request's key indexes if ``keys`` cannot express them, as with a ``numkeys`` argument. For an invalid
            request it returns no indexes, and the command reports the error.
        group: the command group in COMMAND DOCS.
        since: the Redis version that introduced the command.
        summary: one-line description.
        subcommands: a container's subcommands, by their name without the container prefix.
        access: key access flags as in COMMAND GETKEYSANDFLAGS, such as ``OW update``. Commas separate the flags of successive keys,
            and the last entry applies to all remaining keys. If empty, it is derived from ``flags``.
        find_access: returns ``access`` for a request, if it depends on the arguments.
        needs: the key state that must be loaded before the command runs.
        options: optional arguments that raise ``needs``, such as GET for SET.
        joiner: combines the replies of a split command, which allows keys in several slots. If None, all keys must share a slot.
        is_indivisible: if only some requests of a command with a ``joiner`` may be split, returns True for the others.
        blocks: the blocking behaviour; None for a non-blocking command.
        answers_later: whether this data command may defer its reply through `Session.later`.
        runs_script: whether it runs a script. Such a command may take long and never enters a Raft log.
        steps: an incremental version of ``function`` for a slow command on the whole store. Other clients are served between its
            steps (`hypercache.resp.execution.incremental`).
        shares: for a command on all slots of a store, returns the first scatter-gather step.
        flushes: whether it flushes one ``store`` or ``all`` stores, on all nodes.
        cluster_wide: whether it concerns cluster-wide state, so that any node can serve it.
        wants: returns the feature (`hypercache.cluster.control.features.FEATURES`) that the cluster must support for a request to
            run, empty for none. None if no request needs one.
        belongs: ACL categories in addition to those implied by ``flags``. If set, they replace the category of ``group``.
        categories: all of its ACL categories (`hypercache.resp.metadata.categories`).
        channels: the arguments that are checked as channels instead of keys: the first (``publish``), all (``subscribe``), or all
            as patterns (``patterns``). With ``leave``, all are channels and need no permission.
        reaches: if a request reads keys that it does not name, returns the error text for users who may not read all keys;
            otherwise "".
        databases: if it may access other numbered stores, returns a request's arguments that are their numbers.
        may_write: whether it is a write, or a script that may write.
        sees_queues: whether it may show or remove the elements that blocked clients wait for, so that it must run after them.
        between_nodes: whether it is an internal node-to-node command, which restricted users may not run.
        syntax: its arguments for COMMAND DOCS, in the notation of `hypercache.resp.metadata.syntax`.
        complexity: the time complexity of this implementation for COMMAND DOCS, such as ``O(N) for N keys``.
        tips: its tips for COMMAND INFO, separated by spaces (`hypercache.resp.metadata.tips`).
        key_specs: key specifications for movable keys, in the notation of `hypercache.resp.metadata.key_specs`.
        direct: whether the compiled engine may call the function of this keyless command directly: ``quiet`` if it does not change
            how later commands run, ``reload`` if the engine must then reload its cached state.
        logged: whether it may enter a Raft log. All members then run it with the log's clock and random numbers. `CommandTable.of`
            sets this only for built-in writes, because a member may lack a plug-in.
        built_in: False for a plug-in's command, which on a Raft store runs on a draft (`hypercache.resp.execution.effects`).
        timeout: for a plug-in's asynchronous command (`hypercache.plugin_loader.async_commands`), the seconds after which it is
            cancelled; 0 for all other commands. A generator function has `ASYNC_COMMAND_TIMEOUT_SECONDS` by default.
        adapt_reply: for a plug-in's asynchronous ``cluster_wide`` command, changes the reply that a proxy has received from a node.
            It gets the client's session, which that node does not have.
        allocates: the memory that it needs besides its request (`hypercache.resp.metadata.allocations`); None for little.
        calls: the number of calls.
        durations: histogram of the time until the reply was ready, excluding calls that blocked.
        failures: the number of error replies.
        rejections: the number of calls refused before running.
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
    built_in: bool = False
    has_keys: bool = False
    only_key: int = 0
    may_be_slow: bool = False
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
    syntax: str = ""
    tips: str = ""
    key_specs: str = ""
    direct: Literal["", "quiet", "reload"] = ""
    databases: Callable[[Sequence[bytes]], Sequence[bytes]] | None = None
    sees_queues: bool = False
    follows_writes: bool = False  # whether it waits for its connection's earlier writes at other primaries
    complexity: str = ""
    is_indivisible: Callable[[Sequence[bytes]], bool] | None = None
    traits: frozenset[Trait] = frozenset()
    timeout: float = 0.0
    is_async: bool = False
    may_publish: bool = False  # whether it may publish a message on the node to which it is forwarded
    takes_data: bool = False  # whether it may remove data that blocked clients wait for
    adapt_reply: Callable[[Session, bytes], bytes] | None = None
    may_write: bool = False
    uses_data: bool = False  # whether its reply depends on a store (`hypercache.resp.execution.dependencies`)
    allocates: Allocates | None = None

    def __post_init__(self) -> None:
        # A plug-in may pass malformed keys; the plug-in loader reports that.
        first, last = (*self.keys, 0, 0)[:2]
        self.has_keys = first > 0 or self.find_keys is not None
        # The key's index if the command has exactly one key, otherwise 0.
        self.only_key = first if first == last and self.find_keys is None else 0
        # Whether the command may block or run incrementally.
        self.may_be_slow = self.blocks is not None or self.steps is not None
        self.min_arguments = abs(self.arity)
        self.max_arguments = self.arity if self.arity > 0 else 1 << 62
        self.denies_oom = "denyoom" in self.flags
        self.before_auth = "no_auth" in self.flags
        # A data command changes neither the session nor the settings, so the engine need not reload them.
        self.touches_session = self.flags.isdisjoint(("readonly", "write"))
        self.access = self.access or ("RO access" if "readonly" in self.flags else "RW access update")
        self.deletes = "delete" in self.access
        self.takes_data = self.deletes or (
            isinstance(self.blocks, Blocks) and self.blocks.kind == ANY_CHANGE and "write" in self.flags
        )
        self.categories = categories_of(self)
        self.everywhere = bool(self.flushes or self.shares)
        self.is_async = bool(self.timeout)
        # Whether the function can be called without special handling, unless the command blocks.
        others = self.steps is not None or self.answers_later or self.runs_script or self.everywhere or self.cluster_wide
        self.only_runs = self.has_keys and not (self.touches_session or self.subcommands or self.is_async or others)
        self._apply_traits()
        if self.cluster_wide:
            for each in self.subcommands.values():
                each.cluster_wide, each.uses_data = True, False

    def _apply_traits(self) -> None:
        reads_queue = "readonly" in self.flags and self.group in ("list", "sorted-set")
        self.sees_queues = self.takes_data or reads_queue or self.runs_script or SEES_QUEUES in self.traits
        self.may_publish = self.runs_script or MAY_PUBLISH in self.traits
        self.follows_writes = self.runs_script or FOLLOWS_WRITES in self.traits
        self.may_write = "write" in self.flags or (self.runs_script and "readonly" not in self.flags)
        self.uses_data = not (self.touches_session or self.cluster_wide or SKIP_COMMIT in self.traits)

    def fresh(self) -> Command:
        """Return a copy with its own counters, set to zero."""
        # This also copies the fields derived in `__post_init__`.
        clone = copy(self)
        if self.subcommands:
            clone.subcommands = {name: command.fresh() for name, command in self.subcommands.items()}
        clone.calls = clone.failures = clone.rejections = 0
        clone.durations = Durations()
        return clone

    def accepts(self, count: int) -> bool:
        """Return True if ``count`` arguments, including the name, satisfy the arity."""
        return self.min_arguments <= count <= self.max_arguments

    def access_of(self, request: Sequence[bytes]) -> list[str]:
        """Return the access flags of a request's keys in order. The last entry applies to all remaining keys."""
        return (self.access if self.find_access is None else self.find_access(request)).split(",")

    def unsupported_error(self, request: Sequence[bytes], unsupported: Mapping[str, str]) -> str | None:
        """Return the error reply if the request needs one of the ``unsupported`` features."""
        return unsupported.get(self.wants(request)) if unsupported and self.wants is not None else None

    def needs_of(self, request: list[bytes]) -> Needs:
        """Return the key state that this request needs."""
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
    syntax: str = "",
    complexity: str = "",
    is_indivisible: Callable[[Sequence[bytes]], bool] | None = None,
    tips: str = "",
    key_specs: str = "",
    direct: Literal["", "quiet", "reload"] = "",
    databases: Callable[[Sequence[bytes]], Sequence[bytes]] | None = None,
    traits: Iterable[Trait] = (),
    timeout: float = 0.0,
    adapt_reply: Callable[[Session, bytes], bytes] | None = None,
    allocates: Allocates | None = None,
) -> Callable[[CommandFunction | AsyncFunction], Command]:
    """Declare the decorated function as a command. `hypercache.interfaces.IRESPCommand` has the rules for the function.

    ``python -m pydoc hypercache.resp.table.Command`` describes all parameters. Plug-ins commonly use these:

    - ``arity`` is the number of arguments including the name. If it is negative, it is the minimum.
    - ``flags`` has Redis' command flags, separated by spaces: ``readonly`` or ``write``, ``denyoom``, ``fast`` and others.
    - ``keys`` has the first key, the last key and the step. A negative last key counts from the end.
    - ``access`` has the key flags for ACLs, such as ``RM delete``, or per key ``RO access, OW update``, where the last entry
      repeats. The default is ``RO access`` or ``RW access update``. ``delete`` also clears the loader's state for the key.
    - ``belongs`` has the ACL categories besides those of ``flags``, such as ``keyspace dangerous``. An unknown name creates a
      category. The default is the category of ``group``, if that is one of Redis' groups.
    - ``needs`` says what a loader or the storage tier must fetch for a missing key. By default, that is its value.
    - ``joiner`` merges the replies of several nodes, so that the keys may span slots (`hypercache.resp.placement`).
    - ``blocks`` makes it a blocking command (`hypercache.resp.blocking.until_changed`).
    - ``cluster_wide`` says that the command uses only replicated cluster state, so that any cache node may answer.
    - ``allocates`` says how much memory it needs (`hypercache.resp.metadata.allocations`). It gets ``-OOM`` if that is not free.
      By default, a plug-in's command without the flag ``fast`` needs three times the size of its keys' values.
    - ``timeout`` is the number of seconds after which a generator function is cancelled, by default 30.
    - ``summary``, ``group``, ``since``, ``syntax`` and ``complexity`` appear in COMMAND DOCS.
    """
    # Each parameter is the field of `Command` with the same name.
    return partial(_declare, dict(locals()))


def _declare(given: Mapping[str, Any], function: Any) -> Command:
    """Return the command for a function and the arguments of `command`."""
    wants, admitted = given["wants"], counted(function, given["allocates"])
    converted = {
        "function": admitted if wants is None else _gated(admitted, wants),
        "flags": frozenset(given["flags"].split()),
        "subcommands": {sub.name.rpartition("|")[2].encode(): sub for sub in given["subcommands"]},
        "options": {option.upper(): need for option, need in (given["options"] or {}).items()},
        "traits": frozenset(given["traits"]),
        "timeout": given["timeout"] or (0.0 if given["steps"] else default_timeout(function)),
    }
    return Command(**{**given, **converted})


def default_timeout(function: object) -> float:
    """Return the `Command.timeout` of a command that declares none."""
    return ASYNC_COMMAND_TIMEOUT_SECONDS if isgeneratorfunction(function) else 0.0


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
    """Declare a command that only groups subcommands. ``usage`` adds a HELP subcommand. ``more`` is passed to `command`."""

    def refuse(session: Session, args: list[bytes]) -> bytes:
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")

    if usage:
        subcommands = (*subcommands, help_command(name, usage, flags=usage_flags, group=group, since=usage_since or since))
    more.setdefault("complexity", "That of the subcommand")
    return command(name, arity, flags, summary, subcommands=tuple(subcommands), group=group, since=since, **more)(refuse)


def help_command(of: str, lines: Iterable[str], *, flags: str = "loading stale", **more: Any) -> Command:
    """Declare the HELP subcommand of a container. ``more`` is passed to `command`."""
    reply = help_lines(of.upper(), lines)
    summary = "Returns helpful text about the different subcommands."
    return command(f"{of}|help", 2, flags, summary, complexity="O(1)", **more)(lambda session, args: reply)


def counted(function: CommandFunction, allocates: Allocates | None) -> CommandFunction:
    """Wrap a command function so that it refuses the requests for which the process has too little memory."""
    if allocates is None or allocates is LITTLE:
        return function

    @wraps(function)
    def run(session: Session, args: list[bytes]) -> bytes | None:
        memory = session.server.admission.memory
        if memory.is_limited and not memory.admits(allocates, session.store, args):
            raise CommandError(COMMAND_DOES_NOT_FIT)
        return function(session, args)

    return run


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
    """A node's commands. Each table has its own counters."""

    def __init__(self, commands: list[Command]) -> None:
        self.commands: dict[str, Command] = {}
        self.share_queries: dict[str, Command] = {}  # those of plug-ins, which only other nodes can call
        for entry in map(Command.fresh, commands):
            if IS_SHARE_QUERY in entry.traits:
                self.share_queries[entry.name] = entry
                continue
            self.commands[entry.name] = entry
        # Commands by all-lower-case and all-upper-case name, for the hot path.
        self.by_spelling: dict[bytes, Command] = {}
        # Cached COMMAND INFO and COMMAND DOCS replies, by encoder, command name (empty for all) and protocol version.
        self.reply_cache: dict[tuple[Callable[[int, Command], bytes], str, int], bytes] = {}
        for name, entry in self.commands.items():
            self.by_spelling[name.encode()] = entry
            self.by_spelling[name.upper().encode()] = entry

    @classmethod
    def of(cls, *modules: ModuleType) -> CommandTable:
        """Build a table from the commands that built-in modules declare. Subcommands are included through their containers."""
        found = [entry for module in modules for entry in vars(module).values() if isinstance(entry, Command)]
        table = cls([entry for entry in found if "|" not in entry.name])
        for entry in table.commands.values():
            for each in (entry, *entry.subcommands.values()):
                each.built_in = True
                each.logged = "write" in each.flags and not (each.runs_script or each.answers_later)
        return table

    def extended(self, commands: Iterable[Command]) -> CommandTable:
        """Return a new table with additional commands. A command replaces one of the same name."""
        return CommandTable([*self.commands.values(), *self.share_queries.values(), *commands])

    def find(self, name: bytes) -> Command | None:
        """Look up a command by name, ignoring case. Returns None if it is unknown."""
        return self.by_spelling.get(name) or self.by_spelling.get(name.upper())

    def resolve(self, args: list[bytes]) -> Command | None:
        """Return the command or subcommand that a request calls, or None if it is unknown."""
        entry = self.find(args[0])
        if entry is not None and entry.subcommands and len(args) > 1:
            return entry.subcommands.get(args[1].lower())
        return entry

    def named(self, name: bytes) -> Command | None:
        """Look up a command, or a subcommand as ``container|name``. Returns None if it is unknown."""
        container, bar, sub = name.partition(b"|")
        entry = self.find(container)
        return entry.subcommands.get(sub.lower()) if entry is not None and bar else entry

    def called(self) -> list[Command]:
        """Return the commands and subcommands that have been called or rejected."""
        entries = [each for entry in self.commands.values() for each in (entry, *entry.subcommands.values())]
        return [each for each in entries if each.calls or each.rejections]

    def reset_counters(self) -> None:
        """Set all counters to zero (CONFIG RESETSTAT)."""
        for entry in self.called():
            entry.calls = entry.failures = entry.rejections = 0
            entry.durations.clear()
