"""ACL permission checks for commands, keys and channels."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.resp.acl.rules import ALL, EVERYTHING, READ, WRITE, Selector, User
from hypercache.resp.glob import Glob
from hypercache.resp.placement import key_positions

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.acl.catalogue import Catalogue
    from hypercache.resp.table import Command

COMMAND: Final = "command"
KEY: Final = "key"
CHANNEL: Final = "channel"
AUTH: Final = "auth"

_KEYLESS: Final = frozenset(("ping",))
_PREFIX: Final = re.compile(rb"[^*?\[\\]*\*", re.DOTALL)
_REASONS: Final = (COMMAND, KEY, CHANNEL)
"""Denial reasons, in the order in which the checks run."""

_ERRORS: Final = {
    COMMAND: "NOPERM this user has no permissions to run the '{}' command",
    KEY: "NOPERM this user has no permissions to access one of the keys used as arguments",
    CHANNEL: "NOPERM this user has no permissions to access one of the channels used as arguments",
}
_SCRIPT_ERRORS: Final = {
    COMMAND: "The user executing the script can't run this command or subcommand",
    KEY: "The user executing the script can't access at least one of the keys mentioned in the command arguments",
    CHANNEL: "The user executing the script can't publish to the channel mentioned in the command",
}
_CHANGED: Final = (
    "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. "
    "This command is no longer allowed for the following reason: "
)
_TRANSACTION_ERRORS: Final = {
    COMMAND: _CHANGED + "no permission to execute the command or subcommand",
    KEY: _CHANGED + "no permission to touch the specified keys",
    CHANNEL: _CHANGED + "no permission to access one of the channels used as arguments",
}
_DRYRUN_ERRORS: Final = {
    COMMAND: "This user has no permissions to run the '{}' command",
    KEY: "This user has no permissions to access the '{}' key",
    CHANNEL: "This user has no permissions to access the '{}' channel",
}


class Denial(msgspec.Struct, frozen=True):
    """The reason why a user may not run a command."""

    reason: str  # `COMMAND`, `KEY` or `CHANNEL`
    name: bytes  # the denied command, key or channel
    refusal: str = ""  # error text that overrides the standard one

    def line(self) -> str:
        """Return the error text for the client."""
        return self.refusal or self._format(_ERRORS)

    def script_error(self) -> str:
        """Return the error text for a script. A leading dash means that the text includes its error code."""
        return f"-{self.refusal}" if self.refusal else self._format(_SCRIPT_ERRORS)

    def transaction_error(self) -> str:
        """Return the error text for a command that was still allowed when MULTI queued it."""
        return self.refusal or self._format(_TRANSACTION_ERRORS)

    def dry(self) -> str:
        """Return the reply text of ACL DRYRUN."""
        return "" if self.refusal else self._format(_DRYRUN_ERRORS)

    def _format(self, texts: dict[str, str]) -> str:
        return texts[self.reason].format(self.name.decode("utf-8", "surrogateescape"))


class Permissions:
    """Compiled permissions of a restricted user. Raises CommandError if one of its patterns is too long."""

    __slots__ = ("_scopes", "free", "mask", "prefixed", "prefixes")

    def __init__(self, user: User, catalogue: Catalogue) -> None:
        self.mask: bytes | None = None  # the core's encoding of `prefixed`, `prefixes` and `free`; built lazily
        self.prefixed: frozenset[str] = frozenset()  # commands allowed if all their keys start with one of `prefixes`
        self.prefixes: tuple[bytes, ...] = ()
        self._scopes = [_CompiledSelector(each, catalogue) for each in (user.root, *user.selectors)]
        # Key commands that are allowed with any arguments, and PING.
        self.free = frozenset[str]().union(*(each.names if each.has_all_keys else each.names & _KEYLESS for each in self._scopes))
        for selector, scope in zip((user.root, *user.selectors), self._scopes, strict=True):
            prefixes = tuple(pattern[:-1] for pattern, mode in selector.keys if mode == ALL and _PREFIX.fullmatch(pattern))
            if prefixes:
                self.prefixed, self.prefixes = scope.names, prefixes
                break

    def denial(self, entry: Command, request: Sequence[bytes]) -> Denial | None:
        """Return why the request is denied, or None if it is allowed."""
        rank = index = 0
        for scope in self._scopes:
            violation = scope.fault(entry, request)
            if violation is None:
                break
            # Report the reason from the selector that passed the most checks.
            rank, index = max((rank, index), violation)
        else:
            return Denial(_REASONS[rank], request[index] if rank else entry.name.encode())
        refusal = "" if entry.reaches is None else entry.reaches(request)
        if not refusal or any(scope.reads_all and scope.fault(entry, request) is None for scope in self._scopes):
            return None
        return Denial(KEY, b"*", refusal)

    def may_subscribe(self, channel: bytes, *, is_pattern: bool) -> bool:
        """Return True if the user may subscribe to the channel or pattern. Patterns are compared literally."""
        return any(scope.may_subscribe(channel, is_pattern=is_pattern) for scope in self._scopes)


class _CompiledSelector:
    """A compiled selector."""

    __slots__ = ("_all_read_write", "_channels", "_firsts", "_keys", "_patterns", "names", "reads_all")

    def __init__(self, selector: Selector, catalogue: Catalogue) -> None:
        commands = catalogue.allowed(selector.commands)
        self.names, self._firsts = commands.names, commands.firsts
        # None means unrestricted.
        self._keys = None if selector.all_keys else [(Glob(pattern).matches, mode) for pattern, mode in selector.keys]
        self._channels = None if selector.all_channels else [Glob(pattern).matches for pattern in selector.channels]
        self._patterns = selector.channels
        self._all_read_write = all(mode == ALL for _, mode in selector.keys)
        self.reads_all = selector.all_keys or any(pattern == b"*" and mode & READ for pattern, mode in selector.keys)

    @property
    def has_all_keys(self) -> bool:
        """Whether the selector allows any access to any key."""
        return self._keys is None

    def fault(self, entry: Command, request: Sequence[bytes]) -> tuple[int, int] | None:
        """Return the index in `_REASONS` and the argument index of the first violation, or None if there is none."""
        if entry.name not in self.names and not entry.before_auth and not self._has_first(entry, request):
            return 0, 0
        if entry.channels:
            return None if self._channels is None else self._check_channels(entry, request)
        if self._keys is None or not entry.has_keys:
            return None
        if self._all_read_write:
            for i in key_positions(entry, request):
                if not any(matches(request[i]) for matches, _ in self._keys):
                    return 1, i
            return None
        flags = entry.access_of(request)
        for number, i in enumerate(key_positions(entry, request)):
            needed = _required_permissions(flags[min(number, len(flags) - 1)])
            if not any(mode & needed == needed and matches(request[i]) for matches, mode in self._keys):
                return 1, i
        return None

    def _has_first(self, entry: Command, request: Sequence[bytes]) -> bool:
        firsts = self._firsts.get(entry.name) if self._firsts else None
        return firsts is not None and len(request) > 1 and request[1].lower() in firsts

    def _check_channels(self, entry: Command, request: Sequence[bytes]) -> tuple[int, int] | None:
        if entry.channels == "leave":
            return None
        for i in range(1, 2 if entry.channels == "publish" else len(request)):
            if not self.may_subscribe(request[i], is_pattern=entry.channels == "patterns"):
                return 2, i
        return None

    def may_subscribe(self, channel: bytes, *, is_pattern: bool) -> bool:
        """Return True if the channel or pattern is allowed. Patterns are compared literally."""
        if self._channels is None:
            return True
        return channel in self._patterns if is_pattern else any(matches(channel) for matches in self._channels)


def _required_permissions(access: str) -> int:
    """Return the permission bits required by a key's access flags."""
    writes = any(word in access for word in ("insert", "delete", "update"))
    return (READ if "access" in access else 0) | (WRITE if writes else 0)


def compile_permissions(user: User, catalogue: Catalogue) -> Permissions | None:
    """Compile a user's permissions; None if it is unrestricted. Raises CommandError if one of its patterns is too long."""
    for each in (user.root, *user.selectors):
        if each.commands == (EVERYTHING,) and each.all_keys and each.all_channels:
            return None
    return Permissions(user, catalogue)
