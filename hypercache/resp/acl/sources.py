"""How the members' users files and configured passwords become those of the cluster (docs/guide/users.md).

The cluster records, for each of the two sources, the version that it has applied, and the version that each member has reported.
A member's version is applied if the member had the cluster's version before, or if no other member has a different one. Otherwise
it waits. So an unchanged version changes nothing, and neither does a stale one on a new member.

Only the entries that differ between two versions are applied. A change by a command therefore lasts until its entry changes.
"""

import hashlib
from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Final

import msgspec
from msgspec.structs import replace

from hypercache.resp.acl.account import DEFAULT
from hypercache.resp.acl.default_user import DefaultUser
from hypercache.resp.acl.rules import User, changed

PASSWORD: Final = "requirepass"  # noqa: S105 - a name
SECOND_PASSWORD: Final = "requirepass-second"  # noqa: S105
PASSWORD_NAMES: Final = (PASSWORD, SECOND_PASSWORD)

_DIGEST_BYTES: Final = 12
_RETIRED_MAX_COUNT: Final = 16
"""Older passwords are forgotten. Only a new member that is configured with one would accept it."""


def _digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:_DIGEST_BYTES]


def _version_of(entries: Mapping[str, bytes]) -> bytes:
    return _digest(msgspec.msgpack.encode(sorted(entries.items())))


class Report(msgspec.Struct, frozen=True, array_like=True):
    """The version of a source that one member has."""

    version: bytes
    is_waiting: bool  # whether the cluster has not applied it


class Source(msgspec.Struct, frozen=True):
    """The record of the users file, or of the configured passwords."""

    version: bytes = b""  # of the applied entries; empty before the first
    entries: dict[str, bytes] = {}  # a digest of each user's line, or the hash of each password, by name
    reports: dict[int, Report] = {}  # by node id, for the members that have this source

    def reported(self, member: Member, version: bytes, entries: Mapping[str, bytes], *, forced: bool = False) -> Source:
        """Return the record after a member has reported its version, which is empty if it lacks this source."""
        own = self.reports.get(member.node_id)
        others = {node_id: each for node_id, each in self.reports.items() if node_id != member.node_id and member.knows(node_id)}
        if not version:
            return self if own is None else replace(self, reports=others)
        if own == Report(version, is_waiting=False) and not forced:
            return self
        is_edit = member.may_edit and own is not None and own.version == self.version
        if forced or is_edit or version == self.version or all(each.version == version for each in others.values()):
            return Source(version, dict(entries), others | {member.node_id: Report(version, is_waiting=False)})
        return replace(self, reports=others | {member.node_id: Report(version, is_waiting=True)})

    def is_waiting(self, node_id: int) -> bool:
        """Return whether a member has a version that the cluster has not applied."""
        return node_id in self.reports and self.reports[node_id].is_waiting

    def differs(self, node_id: int) -> bool:
        """Return whether a member has another version than the cluster."""
        return node_id in self.reports and self.reports[node_id].version != self.version


class Sources(msgspec.Struct, frozen=True):
    """The users' sources, as the cluster state records them. The field names are stored, and must never change."""

    file: Source = Source()
    settings: Source = Source()
    passwords: dict[str, bytes] = {}  # the hashes in effect, from the settings or CONFIG SET, by `PASSWORD_NAMES`
    is_overridden: bool = False  # whether CONFIG SET has changed them last
    retired: tuple[bytes, ...] = ()  # the hashes of replaced passwords, oldest first

    @classmethod
    def decode(cls, data: bytes) -> Sources:
        """Parse the result of `encode`."""
        return msgspec.msgpack.decode(data, type=cls)

    def encode(self) -> bytes:
        """Return the form in the cluster state."""
        return msgspec.msgpack.encode(self)


class Member(msgspec.Struct, frozen=True):
    """The member that reports its sources."""

    node_id: int = 0
    may_edit: bool = True  # False after a start with an empty data directory, when a report under its id is not its own
    cluster: frozenset[int] | None = None  # the ids of all members; None if they are not known

    def knows(self, node_id: int) -> bool:
        """Return whether a node may still be a member."""
        return self.cluster is None or node_id in self.cluster


class UserLines:
    """The users in one reading of a users file."""

    def __init__(self, users: Mapping[str, User]) -> None:
        self.users = users
        self.entries = {name: _digest(user.format()) for name, user in users.items()}

    @cached_property
    def version(self) -> bytes:
        """Identifies the users, regardless of their order and of comments."""
        return _version_of(self.entries)


class Registry(msgspec.Struct, frozen=True):
    """The users of a cluster, and the record of their sources."""

    users: Mapping[str, bytes] = {}  # replicated rules by name
    sources: Sources = Sources()

    @property
    def default(self) -> DefaultUser:
        """The default user."""
        return DefaultUser.read(self.users.get(DEFAULT))

    def rules_of(self, name: str, user: User) -> bytes:
        """Return the rules to replicate for a line of a users file."""
        # The file may have a copy of a configured password that was replaced since.
        return self.default.with_line(user).without(self.sources.retired).format() if name == DEFAULT else user.format()

    def with_file(self, member: Member, lines: UserLines | None) -> Registry:
        """Return the result of a member's users file, or of its lack."""
        before = self.sources.file
        after = before.reported(member, b"", {}) if lines is None else before.reported(member, lines.version, lines.entries)
        users = self.users
        if lines is not None and after.version != before.version:
            edited = [name for name, digest in after.entries.items() if digest != before.entries.get(name)]
            users = {name: rules for name, rules in users.items() if name in after.entries or name not in before.entries}
            users |= {name: self.rules_of(name, lines.users[name]) for name in edited}
        return Registry(users, replace(self.sources, file=after))

    def with_first_file(self, file: Source) -> Registry:
        """Return the result of a file that a member has applied before there was a record. A recorded file takes precedence."""
        return self if self.sources.file.version else Registry(self.users, replace(self.sources, file=file))

    def with_loaded_file(self, member: Member, lines: UserLines) -> Registry:
        """Return the result of ACL LOAD."""
        users = {name: self.rules_of(name, user) for name, user in lines.users.items()}
        return Registry(users, self.with_saved_file(member, lines).sources)

    def with_saved_file(self, member: Member, lines: UserLines) -> Registry:
        """Return the result of ACL SAVE, which makes a member's file that of the cluster, and changes no user."""
        file = self.sources.file.reported(member, lines.version, lines.entries, forced=True)
        return Registry(self.users, replace(self.sources, file=file))

    def with_settings(self, member: Member, hashes: Mapping[str, bytes]) -> Registry:
        """Return the result of a member's configured passwords."""
        before = self.sources.settings
        after = before.reported(member, _version_of(hashes) if hashes else b"", hashes)
        if member.node_id in before.reports and not after.reports:
            # The last member has given up its password. A users file may have taken it over, so no copy is removed.
            return Registry(self.users, replace(self.sources, settings=Source(), passwords={}, is_overridden=False))
        recorded = Registry(self.users, replace(self.sources, settings=after))
        if self.sources.is_overridden and not (before.version or member.may_edit):
            # A new member does not undo CONFIG SET, even if it is the first with a configured password.
            return recorded
        edited = {name: after.entries.get(name, b"") for name in PASSWORD_NAMES}
        edited = {name: digest for name, digest in edited.items() if digest != before.entries.get(name, b"")}
        return recorded._with_passwords(edited, is_overridden=self.sources.is_overridden and PASSWORD not in edited)

    def with_override(self, hashes: Mapping[str, bytes]) -> Registry:
        """Return the result of CONFIG SET. An empty hash removes a password."""
        default = self.default.requiring(tuple(hashes.values()), only=PASSWORD in hashes)
        return self._with_default(default)._with_passwords(hashes, is_overridden=True)

    def _with_passwords(self, edited: Mapping[str, bytes], *, is_overridden: bool) -> Registry:
        passwords = {name: digest for name, digest in {**self.sources.passwords, **edited}.items() if digest}
        replaced = tuple(each for each in self.sources.passwords.values() if each not in passwords.values())
        retired = (*(each for each in self.sources.retired if each not in passwords.values()), *replaced)[-_RETIRED_MAX_COUNT:]
        sources = replace(self.sources, passwords=passwords, is_overridden=is_overridden, retired=retired)
        return Registry(self._with_default(self.default.without(replaced)).users, sources)

    def _with_default(self, default: DefaultUser) -> Registry:
        return self if default == self.default else Registry({**self.users, DEFAULT: default.format()}, self.sources)

    def passwords_at(self, node_id: int, hashes: Mapping[str, bytes]) -> tuple[bytes, ...]:
        """Return the configured passwords that are in effect at a member whose settings have these ``hashes``."""
        sources = self.sources
        if sources.settings.is_waiting(node_id) and not sources.is_overridden:
            own = tuple(each for each in _valid(hashes) if each not in sources.retired)
            return own or _valid(sources.passwords)
        return _valid(sources.passwords)

    def disputed_at(self, node_id: int, lines: UserLines | None) -> Collection[str]:
        """Return the users whose lines differ between a member's waiting file and the cluster's."""
        file = self.sources.file
        if lines is None or not file.is_waiting(node_id):
            return ()
        return {name for name, _ in file.entries.items() ^ lines.entries.items()}


def _valid(hashes: Mapping[str, bytes]) -> tuple[bytes, ...]:
    """Return the hashes in order. A second password counts only if there is a first one."""
    return tuple(dict.fromkeys(hashes[name] for name in PASSWORD_NAMES if name in hashes)) if PASSWORD in hashes else ()


def parsed(rules: bytes) -> User:
    """Return the user with these replicated rules, other than the default user."""
    return changed(User(), rules.split(b" "), None)


def common_logins(user: User, other: User) -> User:
    """Return a user with only the passwords that both accept. It is off if their permissions differ."""
    is_enabled = user.enabled and other.enabled and (user.root, user.selectors) == (other.root, other.selectors)
    passwords = (
        other.passwords if user.nopass else tuple(each for each in user.passwords if other.nopass or each in other.passwords)
    )
    return replace(user, enabled=is_enabled, nopass=user.nopass and other.nopass, passwords=passwords)
