"""ACL users and selectors, and the parser for ACL SETUSER rules. Syntax and error texts follow Redis and Valkey."""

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
_PERMISSIONS: Final = re.compile(rb"%(R|W|RW|WR)(?:~|\Z)", re.IGNORECASE)

_NUMBER: Final = re.compile(rb"[+-]?[0-9]+")
_DATABASE_MAX: Final = (1 << 31) - 1
_NUMBER_MAX_BYTES: Final = 20

_SYNTAX: Final = "Syntax error"
_DATABASE_RANGE: Final = "The provided database ID is out of range"
_ALL_KEYS: Final = (
    "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. "
    "Try 'resetkeys' to start with an empty list of patterns"
)
_ALL_CHANNELS: Final = (
    "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. "
    "Try 'resetchannels' to start with an empty list of channels"
)
_NOT_FOUND: Final = "The password you are trying to remove from the user does not exist"
_INVALID_HASH: Final = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"


class RuleError(Exception):
    """An invalid rule. The message is Redis' error text."""


class Selector(msgspec.Struct, frozen=True):
    """A set of command, key, channel and database permissions that must match together."""

    commands: tuple[str, ...] = (NOTHING,)  # rules in order; the first is ``+@all`` or ``-@all``
    keys: tuple[tuple[bytes, int], ...] = ()  # key patterns, each with its permission bits (`READ`, `WRITE`)
    channels: tuple[bytes, ...] = ()
    all_keys: bool = False  # full access to every key
    all_channels: bool = False
    databases: tuple[int, ...] | None = None  # the allowed database numbers in order; None for all stores

    def format_keys(self) -> bytes:
        """Format the key rules."""
        return b"~*" if self.all_keys else b" ".join(_PREFIXES[mode] + pattern for pattern, mode in self.keys)

    def format_channels(self) -> bytes:
        """Format the channel rules."""
        return b"&*" if self.all_channels else b" ".join(b"&" + pattern for pattern in self.channels)

    def format_commands(self) -> bytes:
        """Format the command rules."""
        return " ".join(self.commands).encode()

    def format_databases(self) -> bytes:
        """Format the database rule. ``alldbs`` is left out, because Redis refuses it."""
        if self.databases is None:
            return b""
        return b"db=" + b",".join(b"%d" % number for number in self.databases) if self.databases else b"resetdbs"

    def format(self) -> bytes:
        """Format all rules as in ACL LIST."""
        channels = self.format_channels() if self.all_channels else b"resetchannels " + self.format_channels()
        parts = (self.format_keys(), channels.rstrip(), self.format_databases(), self.format_commands())
        return b" ".join(part for part in parts if part)


class User(msgspec.Struct, frozen=True):
    """An immutable ACL user."""

    enabled: bool = False
    nopass: bool = False  # any password is accepted
    sanitizes: bool | None = None  # the ``sanitize-payload`` flag, None if unset. RESTORE payloads are always validated.
    passwords: tuple[bytes, ...] = ()  # hex SHA-256 of each valid password
    root: Selector = Selector()  # the root selector
    selectors: tuple[Selector, ...] = ()

    def flags(self) -> list[bytes]:
        """Return the flag names as in ACL GETUSER."""
        flags = [b"on" if self.enabled else b"off"]
        if self.nopass:
            flags.append(b"nopass")
        if self.sanitizes is not None:
            flags.append(b"sanitize-payload" if self.sanitizes else b"skip-sanitize-payload")
        return flags

    def format(self) -> bytes:
        """Format the rules as in ACL LIST. Parsing them yields the same user."""
        passwords = [b"#" + each for each in self.passwords]
        return b" ".join([*self.flags(), *passwords, self.root.format(), *(b"(%b)" % each.format() for each in self.selectors)])


UNRESTRICTED_USER: Final = User(enabled=True, nopass=True, root=Selector(commands=(EVERYTHING,), all_keys=True, all_channels=True))
"""The initial state of the default user."""


def line_of(name: str, user: User) -> bytes:
    """Format a user as a line of an ACL file."""
    return b"user %b %b" % (name.encode(), user.format())


def hashed(password: bytes) -> bytes:
    """Return the stored form of a password: its hex SHA-256."""
    return hashlib.sha256(password).hexdigest().encode()


def changed(user: User, rules: Sequence[bytes], catalogue: Catalogue | None, *, all_channels: bool = False) -> User:
    """Apply ACL SETUSER rules to a user and return the new user.

    Without a ``catalogue``, rules for unknown commands are kept, because another node has validated them. ``all_channels`` grants
    new selectors all channels (``acl-pubsub-default``). Raises CommandError with Redis' text for an invalid rule.
    """
    draft = _UserBuilder(user, catalogue, all_channels=all_channels)
    for rule in _merge_selectors(rules):
        try:
            draft.apply(rule)
        except RuleError as error:
            raise CommandError(f"ERR Error in ACL SETUSER modifier '{_text(rule)}': {error}") from None
    return draft.user()


def _merge_selectors(rules: Iterable[bytes]) -> list[bytes]:
    """Rejoin selectors that were split into arguments at spaces. Raises CommandError for an unclosed selector."""
    merged: list[bytes] = []
    unclosed: list[bytes] = []
    for rule in rules:
        if not unclosed and rule.startswith(b"(") and not rule.endswith(b")"):
            unclosed = [rule]
        elif unclosed:
            unclosed.append(rule)
            if rule.endswith(b")"):
                merged.append(b" ".join(unclosed))
                unclosed = []
        else:
            merged.append(rule)
    if unclosed:
        raise CommandError(f"ERR Unmatched parenthesis in acl selector starting at '{_text(unclosed[0])}'.")
    return merged


class _SelectorBuilder:
    """Mutable builder for a `Selector`."""

    def __init__(self, selector: Selector, catalogue: Catalogue | None) -> None:
        self._catalogue = catalogue
        self._commands = list(selector.commands)
        self._keys = dict(selector.keys)
        self._channels = dict.fromkeys(selector.channels)
        self._all_keys, self._all_channels = selector.all_keys, selector.all_channels
        self._databases = selector.databases

    def selector(self) -> Selector:
        keys, channels = tuple(self._keys.items()), tuple(self._channels)
        return Selector(tuple(self._commands), keys, channels, self._all_keys, self._all_channels, self._databases)

    def apply(self, rule: bytes) -> None:
        """Apply one rule. Raises RuleError if it is invalid."""
        word = rule.lower()
        if word in (b"allkeys", b"~*", b"resetkeys"):
            self._all_keys, self._keys = word != b"resetkeys", {}
        elif word in (b"allchannels", b"&*", b"resetchannels"):
            self._all_channels, self._channels = word != b"resetchannels", {}
        elif word in (b"alldbs", b"resetdbs"):
            self._databases = None if word == b"alldbs" else ()
        elif word.startswith(b"db="):
            self._databases = tuple(sorted({_database_number(each) for each in rule[3:].split(b",")}))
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
            self._add_command(_text(rule))
        else:
            raise RuleError(_SYNTAX)

    def _add_command(self, rule: str) -> None:
        """Append a command rule. It replaces earlier rules for the same name and for its subcommands."""
        error = "" if self._catalogue is None else self._catalogue.rule_error(rule)
        if error:
            raise RuleError(error)
        prefix = f"{rule[1:].lower()}|"
        self._commands = [*(each for each in self._commands if not f"{each[1:]}|".startswith(prefix)), rule.lower()]

    def _add_key(self, rule: bytes) -> None:
        if self._all_keys:
            raise RuleError(_ALL_KEYS)
        mode = ALL
        if rule.startswith(b"%"):
            match = _PERMISSIONS.match(rule)
            if match is None:
                raise RuleError(_SYNTAX)
            letters = match[1].upper()
            mode = (READ if b"R" in letters else 0) | (WRITE if b"W" in letters else 0)
        pattern = _pattern(rule.partition(b"~")[2])
        self._keys[pattern] = self._keys.get(pattern, 0) | mode


class _UserBuilder:
    """Mutable builder for a `User`."""

    def __init__(self, user: User, catalogue: Catalogue | None, *, all_channels: bool) -> None:
        self._catalogue = catalogue
        self._empty_selector = Selector(all_channels=all_channels)
        self._user = user
        self._root = _SelectorBuilder(user.root, catalogue)

    def user(self) -> User:
        return msgspec.structs.replace(self._user, root=self._root.selector())

    def apply(self, rule: bytes) -> None:
        """Apply one rule. Raises RuleError if it is invalid."""
        word = rule.lower()
        if not rule:
            return
        if word in (b"on", b"off"):
            self._update(enabled=word == b"on")
        elif word in (b"sanitize-payload", b"skip-sanitize-payload"):
            self._update(sanitizes=word == b"sanitize-payload")
        elif word in (b"nopass", b"resetpass"):
            self._update(nopass=word == b"nopass", passwords=())
        elif rule[:1] in (b">", b"#"):
            self._update(nopass=False, passwords=tuple(dict.fromkeys((*self._user.passwords, _password_hash(rule)))))
        elif rule[:1] in (b"<", b"!"):
            removed = _password_hash(rule)
            if removed not in self._user.passwords:
                raise RuleError(_NOT_FOUND)
            self._update(passwords=tuple(each for each in self._user.passwords if each != removed))
        elif rule.startswith(b"(") and rule.endswith(b")"):
            self._update(selectors=(*self._user.selectors, self._selector(rule)))
        elif word == b"clearselectors":
            self._update(selectors=())
        elif word == b"reset":
            self._user = User(sanitizes=True)
            self._root = _SelectorBuilder(self._empty_selector, self._catalogue)
        else:
            self._root.apply(rule)

    def _update(self, **fields: object) -> None:
        self._user = msgspec.structs.replace(self._user, **fields)

    def _selector(self, rule: bytes) -> Selector:
        rights = _SelectorBuilder(self._empty_selector, self._catalogue)
        rules = split_quoted(rule[1:-1])
        if rules is None:
            raise RuleError(_SYNTAX)
        for each in rules:
            rights.apply(each)
        return rights.selector()


def _password_hash(rule: bytes) -> bytes:
    if rule[:1] in (b">", b"<"):
        return hashed(rule[1:])
    if not _HASH.fullmatch(rule, 1):
        raise RuleError(_INVALID_HASH)
    return rule[1:]


def _database_number(digits: bytes) -> int:
    if not _NUMBER.fullmatch(digits):
        raise RuleError(_SYNTAX)
    if len(digits) > _NUMBER_MAX_BYTES or not 0 <= int(digits) <= _DATABASE_MAX:
        raise RuleError(_DATABASE_RANGE)
    return int(digits)


def _pattern(pattern: bytes) -> bytes:
    """Validate a pattern: whitespace or NUL would corrupt a line of rules."""
    if _SPACE.search(pattern):
        raise RuleError(_SYNTAX)
    return pattern


def _text(rule: bytes) -> str:
    return rule.decode("utf-8", "surrogateescape")
