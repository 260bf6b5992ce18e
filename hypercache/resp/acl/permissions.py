"""ACL permission checks for databases, commands, keys and channels."""

import re
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.core._compiled import GlobSet
from hypercache.resp.acl.catalogue import Catalogue, concerns_all_stores
from hypercache.resp.acl.rules import ALL, EVERYTHING, READ, WRITE, Selector, User
from hypercache.resp.arguments import is_integer
from hypercache.resp.glob import Glob
from hypercache.resp.metadata.traits import READS_STORE, SELECTS_STORE
from hypercache.resp.placement import key_positions

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.resp.contracts import KeyspaceLike
    from hypercache.resp.table import Command

DATABASE: Final = "database"
COMMAND: Final = "command"
KEY: Final = "key"
CHANNEL: Final = "channel"
AUTH: Final = "auth"

_KEYLESS: Final = frozenset(("ping",))
_PUBLISHING: Final = frozenset(("publish", "spublish"))
_PREFIX: Final = re.compile(rb"[^*?\[\\]*\*", re.DOTALL)
_OPEN_ENDED: Final = re.compile(rb"(?:\\.|[^\\\[])*\*", re.DOTALL)
"""Patterns that end with a wildcard. If one matches a prefix, it matches every key with that prefix."""

_REASONS: Final = (DATABASE, COMMAND, KEY, CHANNEL)
"""Denial reasons, in the order in which the checks run."""

_DATABASE, _COMMAND, _KEY, _CHANNEL = range(len(_REASONS))
_DATA_CATEGORIES: Final = frozenset(("keyspace", "read", "write"))

_DETAILED: Final = {
    DATABASE: "User {user} has no permissions to access database {name}",
    COMMAND: "User {user} has no permissions to run the '{name}' command",
    KEY: "User {user} has no permissions to access the '{name}' key",
    CHANNEL: "User {user} has no permissions to access the '{name}' channel",
}
_BRIEF: Final = {
    DATABASE: "No permissions to access database",
    COMMAND: _DETAILED[COMMAND],
    KEY: "No permissions to access a key",
    CHANNEL: "No permissions to access a channel",
}
_CHANGED: Final = (
    "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. "
    "This command is no longer allowed for the following reason: "
)
_TRANSACTION_ERRORS: Final = {
    DATABASE: _CHANGED + "no permission",
    COMMAND: _CHANGED + "no permission to execute the command or subcommand",
    KEY: _CHANGED + "no permission to touch the specified keys",
    CHANNEL: _CHANGED + "no permission to access one of the channels used as arguments",
}


class Denial(msgspec.Struct, frozen=True):
    """The reason why a user may not run a command."""

    user: str
    reason: str  # one of `_REASONS`
    name: bytes  # the denied command, key, channel or database argument. For the selected database, the command.
    refusal: str = ""  # error text that overrides the standard one

    def line(self) -> str:
        """Return the error text for the client."""
        return self.refusal or f"NOPERM {self._format(_BRIEF)}"

    def script_error(self) -> str:
        """Return the error text for a script. A leading dash means that the text includes its error code."""
        return f"-{self.refusal}" if self.refusal else f"ACL failure in script: {self._format(_BRIEF)}"

    def transaction_error(self) -> str:
        """Return the error text for a command that was still allowed when MULTI queued it."""
        return self.refusal or _TRANSACTION_ERRORS[self.reason]

    def dry(self) -> str:
        """Return the reply text of ACL DRYRUN."""
        return "" if self.refusal else self._format(_DETAILED)

    def _format(self, texts: dict[str, str]) -> str:
        return texts[self.reason].format(user=self.user, name=self.name.decode("utf-8", "surrogateescape"))


class Grants:
    """The commands that the compiled engine may run for a user in one store, without a call of `Permissions.denial`."""

    __slots__ = ("all_channels", "channels", "free", "mask", "prefixed", "prefixes", "publishing", "readable_keys", "writable_keys")

    def __init__(self, selectors: Sequence[_CompiledSelector]) -> None:
        self.mask: bytes | None = None  # the core's encoding of the command sets; built lazily
        # Commands that are allowed with any arguments.
        self.free = frozenset[str]().union(*(each.local if each.has_all_keys else each.local & _KEYLESS for each in selectors))
        first = next((each for each in selectors if each.key_patterns), None)
        keys = () if first is None else first.key_patterns
        self.prefixes = () if first is None else first.prefixes
        # Commands that are allowed if all their keys are writable, or readable for a read.
        self.prefixed = frozenset[str]() if first is None else first.local
        self.readable_keys = _glob_set(pattern for pattern, mode in keys if mode & READ)
        self.writable_keys = _glob_set(pattern for pattern, mode in keys if mode == ALL)
        # Commands that are allowed on any channel.
        self.all_channels = frozenset[str]().union(*(each.local for each in selectors if each.has_all_channels))
        first = next((each for each in selectors if each.channel_patterns and each.local & _PUBLISHING), None)
        # Commands that are allowed on one of `channels`.
        self.publishing = frozenset[str]() if first is None else first.local & _PUBLISHING
        self.channels = _glob_set(() if first is None else first.channel_patterns)


def _glob_set(patterns: Iterable[bytes]) -> GlobSet:
    found = GlobSet()
    for pattern in patterns:
        found.add(Glob(pattern))
    return found


class Permissions:
    """Compiled permissions of a restricted user. Raises CommandError if one of its patterns is too long."""

    __slots__ = ("_grants", "_name", "_scopes", "limits_databases")

    def __init__(self, name: str, user: User, catalogue: Catalogue, keyspace: KeyspaceLike) -> None:
        self._name = name
        selectors = (user.root, *user.selectors)
        self._scopes = tuple(_CompiledSelector(each, catalogue, keyspace) for each in selectors)
        self._grants: dict[tuple[_CompiledSelector, ...], Grants] = {}
        self.limits_databases = any(each.databases is not None for each in selectors)

    def grants(self, store: str) -> Grants:
        """Return what the user may certainly run in a store. The same object is returned while that does not change."""
        scopes = tuple(each for each in self._scopes if each.may_use(store)) if self.limits_databases else self._scopes
        grants = self._grants.get(scopes)
        if grants is None:
            grants = self._grants[scopes] = Grants(scopes)
        return grants

    def denial(self, entry: Command, request: Sequence[bytes], store: str = "") -> Denial | None:
        """Return why the request is denied in the selected ``store``, or None. Without a store, data commands need ``alldbs``."""
        rank = index = 0
        for scope in self._scopes:
            violation = scope.violation(entry, request, store)
            if violation is None:
                break
            # Report the reason from the selector that passed the most checks.
            rank, index = max((rank, index), violation)
        else:
            return Denial(self._name, _REASONS[rank], request[index] if index else entry.name.encode())
        refusal = "" if entry.reaches is None else entry.reaches(request)
        if not refusal or any(scope.reads_all and scope.violation(entry, request, store) is None for scope in self._scopes):
            return None
        return Denial(self._name, KEY, b"*", refusal)

    def prefix_denial(self, entry: Command, request: Sequence[bytes], store: str, prefix: bytes, *, write: bool) -> Denial | None:
        """Return a denial unless one selector allows both the request and reading, or writing, all keys with a prefix."""
        scopes = (each for each in self._scopes if each.may_use(store) and each.violation(entry, request, store) is None)
        is_allowed = any(each.covers(prefix, WRITE if write else READ) for each in scopes)
        return None if is_allowed else Denial(self._name, KEY, prefix + b"*")

    def may_read(self, store: str, keys: Sequence[bytes]) -> bool:
        """Return whether the key patterns allow reading these keys of a store; without ``keys``, all keys of all stores."""
        if not keys:
            return any(each.reads_all and each.may_use("") for each in self._scopes)
        return all(any(each.may_use(store) and each.may_read(key) for each in self._scopes) for key in keys)

    @property
    def has_all_channels(self) -> bool:
        """Whether the user may use any channel."""
        return any(each.has_all_channels for each in self._scopes)

    def may_subscribe(self, channel: bytes, *, is_pattern: bool) -> bool:
        """Return True if the user may subscribe to the channel or pattern. Patterns are compared literally."""
        return any(scope.may_subscribe(channel, is_pattern=is_pattern) for scope in self._scopes)


class _CompiledSelector:
    """A compiled selector."""

    __slots__ = (
        "_all_read_write",
        "_channels",
        "_databases",
        "_firsts",
        "_keys",
        "_keyspace",
        "_names",
        "_open_ended",
        "channel_patterns",
        "key_patterns",
        "local",
        "prefixes",
        "reads_all",
    )

    def __init__(self, selector: Selector, catalogue: Catalogue, keyspace: KeyspaceLike) -> None:
        commands = catalogue.allowed(selector.commands)
        self._names, self._firsts = commands.names, commands.firsts
        self._keyspace = keyspace
        # The allowed commands whose database check depends only on the selected store.
        self.local = commands.names if selector.databases is None else commands.names - catalogue.cross_store
        self.prefixes = tuple(pattern[:-1] for pattern, mode in selector.keys if mode == ALL and _PREFIX.fullmatch(pattern))
        self.key_patterns = selector.keys
        self.channel_patterns = selector.channels
        # None means unrestricted.
        self._databases = None if selector.databases is None else frozenset(selector.databases)
        self._keys = None if selector.all_keys else [(Glob(pattern).matches, mode) for pattern, mode in selector.keys]
        self._channels = None if selector.all_channels else [Glob(pattern).matches for pattern in selector.channels]
        self._open_ended = [_OPEN_ENDED.fullmatch(pattern) is not None for pattern, _ in selector.keys]
        self._all_read_write = all(mode == ALL for _, mode in selector.keys)
        self.reads_all = selector.all_keys or any(pattern == b"*" and mode & READ for pattern, mode in selector.keys)

    @property
    def has_all_keys(self) -> bool:
        """Whether the selector allows any access to any key."""
        return self._keys is None

    @property
    def has_all_channels(self) -> bool:
        """Whether the selector allows any channel and pattern."""
        return self._channels is None

    def covers(self, prefix: bytes, needed: int) -> bool:
        """Return whether the selector grants a permission for all keys with a prefix."""
        return self._keys is None or any(
            is_open and mode & needed and matches(prefix)
            for is_open, (matches, mode) in zip(self._open_ended, self._keys, strict=True)
        )

    def may_read(self, key: bytes) -> bool:
        """Return whether a key pattern allows reading a key."""
        return self._keys is None or any(mode & READ and matches(key) for matches, mode in self._keys)

    def may_use(self, store: str) -> bool:
        """Return whether an allowed database number selects a store."""
        return self._databases is None or not self._databases.isdisjoint(self._keyspace.numbers_of(store))

    def violation(self, entry: Command, request: Sequence[bytes], store: str) -> tuple[int, int] | None:
        """Return the index in `_REASONS` and the argument index of the first violation, or None if there is none."""
        if self._databases is not None and (index := self._check_databases(self._databases, entry, request, store)) is not None:
            return _DATABASE, index
        if entry.name not in self._names and not entry.before_auth and not self._has_first(entry, request):
            return _COMMAND, 0
        if entry.channels:
            return None if self._channels is None else self._check_channels(entry, request)
        if self._keys is None or not entry.has_keys:
            return None
        if self._all_read_write:
            for i in key_positions(entry, request):
                if not any(matches(request[i]) for matches, _ in self._keys):
                    return _KEY, i
            return None
        flags = entry.access_of(request)
        for number, i in enumerate(key_positions(entry, request)):
            needed = _required_permissions(flags[min(number, len(flags) - 1)])
            if not any(mode & needed == needed and matches(request[i]) for matches, mode in self._keys):
                return _KEY, i
        return None

    def _check_databases(self, allowed: frozenset[int], entry: Command, request: Sequence[bytes], store: str) -> int | None:
        """Return the index of the argument that names a forbidden database, 0 if none names it, or None if all are allowed."""
        if concerns_all_stores(entry):
            return 0
        if entry.databases is None:
            return 0 if _uses_selected_store(entry) and not self.may_use(store) else None
        for name in entry.databases(request):
            if is_integer(name):
                # The command itself rejects an invalid number, but one with keys may run on a node that has more databases.
                may_exist = int(name) >= 0 and (entry.has_keys or int(name) < self._keyspace.databases)
                is_forbidden = may_exist and int(name) not in allowed
            else:
                # Only SELECT takes the name of a store.
                is_forbidden = SELECTS_STORE in entry.traits and not self.may_use(name.decode("utf-8", "replace"))
            if is_forbidden:
                return request.index(name, 1)
        return 0 if entry.has_keys and not self.may_use(store) else None

    def _has_first(self, entry: Command, request: Sequence[bytes]) -> bool:
        firsts = self._firsts.get(entry.name) if self._firsts else None
        return firsts is not None and len(request) > 1 and request[1].lower() in firsts

    def _check_channels(self, entry: Command, request: Sequence[bytes]) -> tuple[int, int] | None:
        if entry.channels == "leave":
            return None
        for i in range(1, 2 if entry.channels == "publish" else len(request)):
            if not self.may_subscribe(request[i], is_pattern=entry.channels == "patterns"):
                return _CHANNEL, i
        return None

    def may_subscribe(self, channel: bytes, *, is_pattern: bool) -> bool:
        """Return True if the channel or pattern is allowed. Patterns are compared literally."""
        if self._channels is None:
            return True
        return channel in self.channel_patterns if is_pattern else any(matches(channel) for matches in self._channels)


def _uses_selected_store(entry: Command) -> bool:
    if entry.channels:
        return False
    return entry.has_keys or entry.everywhere or READS_STORE in entry.traits or not _DATA_CATEGORIES.isdisjoint(entry.categories)


def _required_permissions(access: str) -> int:
    """Return the permission bits required by a key's access flags."""
    writes = any(word in access for word in ("insert", "delete", "update"))
    return (READ if "access" in access else 0) | (WRITE if writes else 0)


def compile_permissions(name: str, user: User, catalogue: Catalogue, keyspace: KeyspaceLike) -> Permissions | None:
    """Compile a user's permissions; None if it is unrestricted. Raises CommandError if one of its patterns is too long."""
    for each in (user.root, *user.selectors):
        if each.commands == (EVERYTHING,) and each.all_keys and each.all_channels and each.databases is None:
            return None
    return Permissions(name, user, catalogue, keyspace)
