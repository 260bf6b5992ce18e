"""What a user is made of, and the rules that change it: those of Redis' ACL SETUSER, and its texts."""

from __future__ import annotations

import hashlib
import re
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.parser import split_quoted

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.resp.acl.catalogue import Catalogue

READ: Final = 1
WRITE: Final = 2
ALL: Final = READ | WRITE
EVERYTHING: Final = "+@all"
NOTHING: Final = "-@all"

_PREFIXES: Final = {ALL: b"~", READ: b"%R~", WRITE: b"%W~"}
_HASH: Final = re.compile(rb"[0-9a-f]{64}")
_SPACE: Final = re.compile(rb"[\s\0]")
_PERMISSIONS: Final = re.compile(rb"%(R|W|RW|WR)~", re.IGNORECASE)

_SYNTAX: Final = "Syntax error"
_ALL_KEYS: Final = (
    "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. "
    "Try 'resetkeys' to start with an empty list of patterns"
)
_ALL_CHANNELS: Final = (
    "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. "
    "Try 'resetchannels' to start with an empty list of channels"
)
_NOT_THERE: Final = "The password you are trying to remove from the user does not exist"
_NO_HASH: Final = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"


class RuleError(Exception):
    """A rule that is none; the text says why, as Redis does."""


class Selector(msgspec.Struct, frozen=True):
    """Rights that hold together."""

    commands: tuple[str, ...] = (NOTHING,)  # rules in their order; the first is of all commands
    keys: tuple[tuple[bytes, int], ...] = ()  # patterns, each with what may be done to keys that fit it (`READ`, `WRITE`)
    channels: tuple[bytes, ...] = ()
    all_keys: bool = False  # whether it may be done to all keys, whatever their names
    all_channels: bool = False

    def shown_keys(self) -> bytes:
        """Return the rules on keys."""
        return b"~*" if self.all_keys else b" ".join(_PREFIXES[way] + pattern for pattern, way in self.keys)

    def shown_channels(self) -> bytes:
        """Return the rules on channels."""
        return b"&*" if self.all_channels else b" ".join(b"&" + pattern for pattern in self.channels)

    def shown_commands(self) -> bytes:
        """Return the rules on commands."""
        return " ".join(self.commands).encode()

    def shown(self) -> bytes:
        """Return all rules, as ACL LIST has them."""
        channels = self.shown_channels() if self.all_channels else b"resetchannels " + self.shown_channels()
        return b" ".join(part for part in (self.shown_keys(), channels.rstrip(), self.shown_commands()) if part)


class User(msgspec.Struct, frozen=True):
    """A user."""

    enabled: bool = False
    nopass: bool = False  # whether any password will do
    sanitizes: bool | None = None  # what was said of checking payloads of RESTORE; None for nothing. All are checked here.
    passwords: tuple[bytes, ...] = ()  # the SHA-256 of each that is good, in hexadecimal digits
    root: Selector = Selector()  # the rights that it has by itself
    selectors: tuple[Selector, ...] = ()

    def flags(self) -> list[bytes]:
        """Return what it is by names, as ACL GETUSER has them."""
        flags = [b"on" if self.enabled else b"off"]
        if self.nopass:
            flags.append(b"nopass")
        if self.sanitizes is not None:
            flags.append(b"sanitize-payload" if self.sanitizes else b"skip-sanitize-payload")
        return flags

    def shown(self) -> bytes:
        """Return its rules, as ACL LIST has them; `changed` makes the same user of them."""
        passwords = [b"#" + each for each in self.passwords]
        return b" ".join([*self.flags(), *passwords, self.root.shown(), *(b"(%b)" % each.shown() for each in self.selectors)])


EVERYBODY: Final = User(enabled=True, nopass=True, root=Selector(commands=(EVERYTHING,), all_keys=True, all_channels=True))
"""The default user, before anybody changes it."""


def hashed(password: bytes) -> bytes:
    """Return how a password is kept."""
    return hashlib.sha256(password).hexdigest().encode()


def changed(user: User, rules: Sequence[bytes], catalogue: Catalogue | None, *, all_channels: bool = False) -> User:
    """Return the user that rules make of a user.

    ``rules`` are those of ACL SETUSER. Without a ``catalogue`` rules on unknown commands stay, too: they were valid on another
    node. ``all_channels`` gives new selectors all channels (``acl-pubsub-default``). Raises CommandError, with Redis' text, for an
    invalid rule.
    """
    draft = _Draft(user, catalogue, all_channels=all_channels)
    for rule in _whole_selectors(rules):
        try:
            draft.apply(rule)
        except RuleError as fault:
            raise CommandError(f"ERR Error in ACL SETUSER modifier '{_text(rule)}': {fault}") from None
    return draft.user()


def _whole_selectors(rules: Iterable[bytes]) -> list[bytes]:
    """Join the arguments that belong to one selector and were split at its spaces. Raises CommandError if one has no end."""
    whole: list[bytes] = []
    begun: list[bytes] = []
    for rule in rules:
        if rule.startswith(b"(") and not rule.endswith(b")"):
            begun = [rule]
        elif begun:
            begun.append(rule)
            if rule.endswith(b")"):
                whole.append(b" ".join(begun))
                begun = []
        else:
            whole.append(rule)
    if begun:
        raise CommandError(f"ERR Unmatched parenthesis in acl selector starting at '{_text(begun[0])}'.")
    return whole


class _Rights:
    """A selector that is being changed."""

    def __init__(self, selector: Selector, catalogue: Catalogue | None) -> None:
        self._catalogue = catalogue
        self._commands = list(selector.commands)
        self._keys = dict(selector.keys)
        self._channels = dict.fromkeys(selector.channels)
        self._all_keys, self._all_channels = selector.all_keys, selector.all_channels

    def selector(self) -> Selector:
        commands = self._commands if self._catalogue is None else self._catalogue.shortened(self._commands)
        return Selector(tuple(commands), tuple(self._keys.items()), tuple(self._channels), self._all_keys, self._all_channels)

    def apply(self, rule: bytes) -> None:
        """Take a rule. Raises RuleError where it is none."""
        word = rule.lower()
        if word in (b"allkeys", b"~*", b"resetkeys"):
            self._all_keys, self._keys = word != b"resetkeys", {}
        elif word in (b"allchannels", b"&*", b"resetchannels"):
            self._all_channels, self._channels = word != b"resetchannels", {}
        elif word in (b"allcommands", b"+@all"):
            self._commands = [EVERYTHING]
        elif word in (b"nocommands", b"-@all"):
            self._commands = [NOTHING]
        elif rule[:1] in (b"~", b"%"):
            self._add_key(rule)
        elif rule[:1] == b"&":
            if self._all_channels:
                raise RuleError(_ALL_CHANNELS)
            self._channels[_pattern(rule[1:])] = None
        elif rule[:1] in (b"+", b"-"):
            name = _text(rule)
            fault = "" if self._catalogue is None else self._catalogue.fault_of(name)
            if fault:
                raise RuleError(fault)
            self._commands.append(name.lower())
        else:
            raise RuleError(_SYNTAX)

    def _add_key(self, rule: bytes) -> None:
        if self._all_keys:
            raise RuleError(_ALL_KEYS)
        way = ALL
        if rule.startswith(b"%"):
            match = _PERMISSIONS.match(rule)
            if match is None:
                raise RuleError(_SYNTAX)
            letters = match[1].upper()
            way = (READ if b"R" in letters else 0) | (WRITE if b"W" in letters else 0)
        pattern = _pattern(rule.partition(b"~")[2])
        self._keys[pattern] = self._keys.get(pattern, 0) | way


class _Draft:
    """A user that is being changed."""

    def __init__(self, user: User, catalogue: Catalogue | None, *, all_channels: bool) -> None:
        self._catalogue = catalogue
        self._fresh = Selector(all_channels=all_channels)
        self._user = user
        self._root = _Rights(user.root, catalogue)

    def user(self) -> User:
        return msgspec.structs.replace(self._user, root=self._root.selector())

    def apply(self, rule: bytes) -> None:
        """Take a rule. Raises RuleError where it is none."""
        word = rule.lower()
        if not rule:
            return
        if word in (b"on", b"off"):
            self._become(enabled=word == b"on")
        elif word in (b"sanitize-payload", b"skip-sanitize-payload"):
            self._become(sanitizes=word == b"sanitize-payload")
        elif word in (b"nopass", b"resetpass"):
            self._become(nopass=word == b"nopass", passwords=())
        elif rule[:1] in (b">", b"#"):
            self._become(nopass=False, passwords=tuple(dict.fromkeys((*self._user.passwords, _hash_in(rule)))))
        elif rule[:1] in (b"<", b"!"):
            gone = _hash_in(rule)
            if gone not in self._user.passwords:
                raise RuleError(_NOT_THERE)
            self._become(passwords=tuple(each for each in self._user.passwords if each != gone))
        elif rule.startswith(b"(") and rule.endswith(b")"):
            self._become(selectors=(*self._user.selectors, self._selector(rule)))
        elif word == b"clearselectors":
            self._become(selectors=())
        elif word == b"reset":
            self._user = User(sanitizes=True)
            self._root = _Rights(self._fresh, self._catalogue)
        else:
            self._root.apply(rule)

    def _become(self, **fields: object) -> None:
        self._user = msgspec.structs.replace(self._user, **fields)

    def _selector(self, rule: bytes) -> Selector:
        rights = _Rights(self._fresh, self._catalogue)
        rules = split_quoted(rule[1:-1])
        if rules is None:
            raise RuleError(_SYNTAX)
        for each in rules:
            rights.apply(each)
        return rights.selector()


def _hash_in(rule: bytes) -> bytes:
    if rule[:1] in (b">", b"<"):
        return hashed(rule[1:])
    if not _HASH.fullmatch(rule, 1):
        raise RuleError(_NO_HASH)
    return rule[1:]


def _pattern(pattern: bytes) -> bytes:
    """Return a pattern that can stand in a line of rules."""
    if _SPACE.search(pattern):
        raise RuleError(_SYNTAX)
    return pattern


def _text(rule: bytes) -> str:
    return rule.decode("utf-8", "surrogateescape")
