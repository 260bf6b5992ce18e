"""What a user may run: commands, on which keys and channels."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.resp.acl.rules import ALL, EVERYTHING, READ, WRITE, Selector, User
from hypercache.resp.glob import Glob
from hypercache.resp.placement import key_places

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
"""The more of a command was right, the later the reason."""

_REFUSALS: Final = {
    COMMAND: "NOPERM this user has no permissions to run the '{}' command",
    KEY: "NOPERM this user has no permissions to access one of the keys used as arguments",
    CHANNEL: "NOPERM this user has no permissions to access one of the channels used as arguments",
}
_OF_SCRIPTS: Final = {
    COMMAND: "The user executing the script can't run this command or subcommand",
    KEY: "The user executing the script can't access at least one of the keys mentioned in the command arguments",
    CHANNEL: "The user executing the script can't publish to the channel mentioned in the command",
}
_CHANGED: Final = (
    "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. "
    "This command is no longer allowed for the following reason: "
)
_OF_TRANSACTIONS: Final = {
    COMMAND: _CHANGED + "no permission to execute the command or subcommand",
    KEY: _CHANGED + "no permission to touch the specified keys",
    CHANNEL: _CHANGED + "no permission to access one of the channels used as arguments",
}
_DRY: Final = {
    COMMAND: "This user has no permissions to run the '{}' command",
    KEY: "This user has no permissions to access the '{}' key",
    CHANNEL: "This user has no permissions to access the '{}' channel",
}


class Denial(msgspec.Struct, frozen=True):
    """Why a user may not run a command."""

    reason: str  # what it lacks the right to: `COMMAND`, `KEY`, `CHANNEL`
    name: bytes  # the command's, or that of the key or the channel
    refusal: str = ""  # the error line, where it is not the usual one

    def line(self) -> str:
        """Return the error line to its client."""
        return self.refusal or self._told(_REFUSALS)

    def line_in_script(self) -> str:
        """Return the error line to the script that runs for it; one that begins with a dash has its code."""
        return f"-{self.refusal}" if self.refusal else self._told(_OF_SCRIPTS)

    def line_in_transaction(self) -> str:
        """Return the error line to a command that was allowed when it was queued."""
        return self.refusal or self._told(_OF_TRANSACTIONS)

    def dry(self) -> str:
        """Return what ACL DRYRUN answers."""
        return "" if self.refusal else self._told(_DRY)

    def _told(self, texts: dict[str, str]) -> str:
        return texts[self.reason].format(self.name.decode("utf-8", "surrogateescape"))


class Rights:
    """The rights of a user that may not do everything. Raises CommandError where one of its patterns is too long."""

    __slots__ = ("_scopes", "free", "mask", "prefixed", "prefixes")

    def __init__(self, user: User, catalogue: Catalogue) -> None:
        self.mask: bytes | None = None  # what compiled code makes of `prefixed`, `prefixes` and `free`; None before it did
        self.prefixed: frozenset[str] = frozenset()  # commands that may run where all of their keys begin with one of `prefixes`
        self.prefixes: tuple[bytes, ...] = ()
        self._scopes = [_Scope(each, catalogue) for each in (user.root, *user.selectors)]
        # Commands on keys that may run whatever their arguments, and PING.
        self.free = frozenset[str]().union(*(each.names if each.has_all_keys else each.names & _KEYLESS for each in self._scopes))
        for selector, scope in zip((user.root, *user.selectors), self._scopes, strict=True):
            prefixes = tuple(pattern[:-1] for pattern, way in selector.keys if way == ALL and _PREFIX.fullmatch(pattern))
            if prefixes:
                self.prefixed, self.prefixes = scope.names, prefixes
                break

    def denial(self, entry: Command, request: Sequence[bytes]) -> Denial | None:
        """Return why a command may not run; None where it may."""
        rank = place = 0
        for scope in self._scopes:
            fault = scope.fault(entry, request)
            if fault is None:
                break
            # Of several the one that got furthest tells why.
            rank, place = max((rank, place), fault)
        else:
            return Denial(_REASONS[rank], request[place] if rank else entry.name.encode())
        refusal = "" if entry.reaches is None else entry.reaches(request)
        if not refusal or any(scope.reads_all and scope.fault(entry, request) is None for scope in self._scopes):
            return None
        return Denial(KEY, b"*", refusal)

    def hears(self, channel: bytes, *, is_pattern: bool) -> bool:
        """Say whether a channel may be listened to, or a pattern as such."""
        return any(scope.hears(channel, is_pattern=is_pattern) for scope in self._scopes)


class _Scope:
    """One selector, ready to be asked."""

    __slots__ = ("_channels", "_firsts", "_keys", "_patterns", "_plain", "names", "reads_all")

    def __init__(self, selector: Selector, catalogue: Catalogue) -> None:
        commands = catalogue.allowed(selector.commands)
        self.names, self._firsts = commands.names, commands.firsts
        # None where all are allowed.
        self._keys = None if selector.all_keys else [(Glob(pattern).matches, way) for pattern, way in selector.keys]
        self._channels = None if selector.all_channels else [Glob(pattern).matches for pattern in selector.channels]
        self._patterns = selector.channels
        self._plain = all(way == ALL for _, way in selector.keys)
        self.reads_all = selector.all_keys or any(pattern == b"*" and way & READ for pattern, way in selector.keys)

    @property
    def has_all_keys(self) -> bool:
        """Whether it is for all keys, whatever is done to them."""
        return self._keys is None

    def fault(self, entry: Command, request: Sequence[bytes]) -> tuple[int, int] | None:
        """Return the rank of what is missing and where it stands in the request; None where nothing is."""
        if entry.name not in self.names and not entry.before_auth and not self._has_first(entry, request):
            return 0, 0
        if entry.channels:
            return None if self._channels is None else self._channel_fault(entry, request)
        if self._keys is None or not entry.has_keys:
            return None
        if self._plain:
            for at in key_places(entry, request):
                if not any(matches(request[at]) for matches, _ in self._keys):
                    return 1, at
            return None
        ways = entry.access_of(request)
        for number, at in enumerate(key_places(entry, request)):
            needed = _needed(ways[min(number, len(ways) - 1)])
            if not any(way & needed == needed and matches(request[at]) for matches, way in self._keys):
                return 1, at
        return None

    def _has_first(self, entry: Command, request: Sequence[bytes]) -> bool:
        firsts = self._firsts.get(entry.name) if self._firsts else None
        return firsts is not None and len(request) > 1 and request[1].lower() in firsts

    def _channel_fault(self, entry: Command, request: Sequence[bytes]) -> tuple[int, int] | None:
        if entry.channels == "leave":
            return None
        for at in range(1, 2 if entry.channels == "publish" else len(request)):
            if not self.hears(request[at], is_pattern=entry.channels == "patterns"):
                return 2, at
        return None

    def hears(self, channel: bytes, *, is_pattern: bool) -> bool:
        """Say whether a channel, or a pattern as such, is allowed."""
        if self._channels is None:
            return True
        return channel in self._patterns if is_pattern else any(matches(channel) for matches in self._channels)


def _needed(access: str) -> int:
    """Return what a user must be allowed to do to a key that is used in some way."""
    writes = any(word in access for word in ("insert", "delete", "update"))
    return (READ if "access" in access else 0) | (WRITE if writes else 0)


def rights_of(user: User, catalogue: Catalogue) -> Rights | None:
    """Return the rights of a user; None where it may do everything. Raises CommandError where one of its patterns is too long."""
    for each in (user.root, *user.selectors):
        if each.commands == (EVERYTHING,) and each.all_keys and each.all_channels:
            return None
    return Rights(user, catalogue)
