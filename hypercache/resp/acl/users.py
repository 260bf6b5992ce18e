"""The users of a node: who its clients are, and what the members agree on of them.

The default user has the password of this node's settings, as long as nobody has taken that away by ACL SETUSER; its other
passwords, and all else, are the same at all nodes.
"""

from __future__ import annotations

import hmac
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp.acl.account import DEFAULT, GONE, Account
from hypercache.resp.acl.catalogue import Catalogue
from hypercache.resp.acl.log import Denials
from hypercache.resp.acl.permissions import AUTH, Rights, rights_of
from hypercache.resp.acl.rules import EVERYBODY, Selector, User, changed, hashed
from hypercache.resp.pubsub.channels import PATTERN
from hypercache.resp.replies import OK

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import Client, UserKeeper, UsersFile
    from hypercache.resp.session import Session

_AS_SET: Final = b"as-set"
"""What the default user's rules begin with while its passwords are those of each node's settings."""

_TAKEN_MAX_COUNT: Final = 16
_GUESTS_MAX_COUNT: Final = 256
_WRONG: Final = "WRONGPASS invalid username-password pair or user is disabled."


class Change(msgspec.Struct, frozen=True):
    """What is to become of users, all of it or nothing."""

    # Those that are made or changed: name, the rules that are known now (None for none), the new rules.
    put: tuple[tuple[str, bytes | None, bytes], ...] = ()
    drop: tuple[str, ...] = ()


class _Default(msgspec.Struct, frozen=True):
    """What the members agree on of the default user."""

    user: User = EVERYBODY  # it, without the password of any node's settings
    as_set: bool = True  # whether it has the passwords of the settings alone, or needs none where they have none
    taken: tuple[bytes, ...] = ()  # passwords that it had by settings, and has no more

    @classmethod
    def read(cls, rules: bytes) -> _Default:
        words = rules.split(b" ")
        taken = tuple(word[1:] for word in words if word.startswith(b"!"))
        user = changed(User(), [word for word in words if word != _AS_SET and not word.startswith(b"!")], None)
        return cls(user, _AS_SET in words, taken)

    def shown(self) -> bytes:
        return b" ".join([*([_AS_SET] if self.as_set else []), *(b"!" + each for each in self.taken), self.user.shown()])

    def at(self, own: bytes) -> User:
        """Return the user at a node whose settings have a password (its hash; empty for none)."""
        user = self.user
        if own and own not in self.taken:
            passwords = tuple(dict.fromkeys((*(() if self.as_set else user.passwords), own)))
            return msgspec.structs.replace(user, nopass=False, passwords=passwords)
        return msgspec.structs.replace(user, nopass=True, passwords=()) if self.as_set else user

    def become(self, before: User, user: User, own: bytes) -> _Default:
        """Return what is to be agreed on where a node has changed the user as it is there."""
        if (before.nopass, before.passwords) == (user.nopass, user.passwords):
            passwords = () if self.as_set else self.user.passwords
            kept = msgspec.structs.replace(user, nopass=self.user.nopass, passwords=passwords)
            return msgspec.structs.replace(self, user=kept)
        taken = [each for each in self.taken if each not in user.passwords]
        if own and own not in user.passwords:
            taken = [*(each for each in taken if each != own), own][-_TAKEN_MAX_COUNT:]
        passwords = tuple(each for each in user.passwords if each != own)
        return _Default(msgspec.structs.replace(user, passwords=passwords), as_set=False, taken=tuple(taken))


class Users:
    """The users of a node."""

    def __init__(self, server: ServerContext, password: bytes) -> None:
        self._server = server
        self._password = self._own = b""
        self._catalogue: Catalogue | None = None
        self.default = Account(DEFAULT)  # who a client is before it says who it is
        self.default.used = True
        self._accounts = {DEFAULT: self.default}
        # Sessions that have asked for a change, and get their reply whatever it does to them.
        self._asking: set[Session] = set()
        self._guests: dict[tuple[bytes, bytes], Account] = {}
        self.agreed: Mapping[str, bytes] = {}  # the rules of each user that was ever changed, as the members agree on them
        self.file: UsersFile | None = None  # that of the settings (``resp.users_file``); None for none
        self.keeper: UserKeeper | None = None  # has changes agreed on; None where this node is by itself
        self.settled = True  # whether this node knows the users. Until it does, nobody counts as let in who had to say nothing.
        self.all_channels = False  # whether new rights are for all channels (``acl-pubsub-default``)
        self.denials = Denials()
        self.password = password

    @property
    def password(self) -> bytes:
        """The default user's password by the settings of this node; empty for none."""
        return self._password

    @password.setter
    def password(self, password: bytes) -> None:
        own = hashed(password) if password else b""
        if own in self._default.taken:
            raise ValueError("ACL SETUSER has taken that password from the default user; it can give it back")
        self._password, self._own = password, own
        self._become(self.default, self._default.at(own))

    @property
    def is_open(self) -> bool:
        """Whether a client need not say who it is."""
        return self.default.user.enabled and self.default.user.nopass

    @property
    def catalogue(self) -> Catalogue:
        """The commands, as rules name them."""
        if self._catalogue is None:
            self._catalogue = Catalogue(self._server.table)
        return self._catalogue

    @property
    def _default(self) -> _Default:
        rules = self.agreed.get(DEFAULT)
        return _Default() if rules is None else _Default.read(rules)

    # Who there is

    def all(self) -> list[tuple[str, User]]:
        """Return all users by name, in that order."""
        return [(name, self._accounts[name].user) for name in sorted(self._accounts, key=str.encode)]

    def get(self, name: bytes) -> Account | None:
        """Return a user, with its rights; None where there is none of that name."""
        account = self._accounts.get(name.decode("utf-8", "replace"))
        if account is not None and not account.used:
            account.used = True
            account.rights = rights_of(account.user, self.catalogue)
        return account

    def guest(self, name: bytes, rules: bytes) -> Account:
        """Return a user of another node's, which this one may not have heard of yet."""
        account = self._guests.get((name, rules))
        if account is None:
            if len(self._guests) >= _GUESTS_MAX_COUNT:
                self._guests.clear()
            account = self._guests[name, rules] = Account(name.decode("utf-8", "replace"))
            account.user = changed(User(), rules.split(b" "), None)
            account.rights = rights_of(account.user, self.catalogue)
        return account

    def authenticate(self, session: Session, name: bytes, password: bytes) -> None:
        """Have a session be a user's. Raises CommandError where that user has another password, or is none."""
        account = self.get(name)
        if account is None or not _fits(account.user, password):
            command = session.asked[0] if session.asked else b"AUTH"
            self.denials.add(session, AUTH, command, name)
            raise CommandError(_WRONG)
        session.account, session.authenticated = account, True

    def introduce(self, session: Session, name: str = "") -> None:
        """Log a session in as the user that its certificate names, if there is one. Without ``name`` it is the one named before."""
        session.certified = name or session.certified
        account = self.get(session.certified.encode()) if session.certified else None
        if account is not None and account.user.enabled:
            session.account, session.authenticated = account, True

    # Changes

    def changed(self, name: str, rules: Sequence[bytes]) -> tuple[str, bytes | None, bytes]:
        """Return what rules make of a user, for a `Change`. Raises CommandError where one of them is none."""
        account = self._accounts.get(name)
        before = User(root=Selector(all_channels=self.all_channels)) if account is None else account.user
        user = changed(before, rules, self.catalogue, all_channels=self.all_channels)
        # Patterns are looked at there.
        rights_of(user, self.catalogue)
        return name, self.agreed.get(name), self._agreeable(name, user)

    def _agreeable(self, name: str, user: User) -> bytes:
        """Return what is to be agreed on of a user, without the password of this node's settings."""
        return self._default.become(self.default.user, user, self._own).shown() if name == DEFAULT else user.shown()

    def replaced(self, users: Mapping[str, User]) -> Change:
        """Return the change that leaves these users alone, and the default one."""
        put = [(name, self.agreed.get(name), self._agreeable(name, user)) for name, user in users.items()]
        return Change(tuple(put), tuple(name for name in self.agreed if name not in users))

    def missing(self) -> dict[str, bytes]:
        """Return the rules of the users that the file has and nobody has agreed on."""
        found = {} if self.file is None else self.file.read(self.catalogue)
        return {name: self._agreeable(name, user) for name, user in found.items() if name not in self.agreed}

    def change(self, session: Session, make: Callable[[], Change], reply: Callable[[], bytes] = lambda: OK) -> bytes | None:
        """Change users for a session, on all nodes.

        The session's client gets its reply even if the change affects it. ``make`` returns the change by the present state; it is
        called again after a conflicting change. Returns None if the reply comes by `Session.later`. Raises CommandError for an
        invalid change.
        """
        change = make()
        keeper = self.keeper
        self._asking.add(session)
        if keeper is None:
            users = {name: rules for name, rules in self.agreed.items() if name not in change.drop}
            self.take(users | {name: rules for name, _, rules in change.put})
            session.closing = session.closing or session.account is GONE
            self._asking.discard(session)
            return reply()

        def answered(done: Callable[[bytes], None], outcome: bytes) -> None:
            self._asking.discard(session)
            done(reply() if outcome == OK else outcome)
            client = self._server.clients.get(session.client_id)
            if session.account is GONE and client is not None:
                client.finish()

        session.later = lambda done: keeper.change(change, make, partial(answered, done))
        return None

    def take(self, agreed: Mapping[str, bytes]) -> None:
        """Take what the members agree on; open connections have the rights that their users have from now on."""
        before, self.agreed = self.agreed, agreed
        if before is agreed:
            return
        for name in before.keys() - agreed.keys() - {DEFAULT}:
            self._close(self._accounts.pop(name))
        for name, rules in agreed.items():
            if before.get(name) != rules and name != DEFAULT:
                account = self._accounts.setdefault(name, Account(name))
                self._become(account, changed(User(), rules.split(b" "), None))
        if before.get(DEFAULT) != agreed.get(DEFAULT):
            self._become(self.default, self._default.at(self._own))

    def _become(self, account: Account, user: User) -> None:
        """Have a user be another one, for its open connections, too."""
        account.user = user
        if not account.used:
            return
        account.rights = None if user.root == EVERYBODY.root else rights_of(user, self.catalogue)
        for client in self._server.clients:
            session = client.session
            if session.account is not account:
                continue
            if account is self.default and (self.is_open or not self.settled):
                session.authenticated = self.is_open
            client.look_again()
            if account.rights is not None and not _may_listen(session, account.rights):
                self._end(client)

    def _close(self, account: Account) -> None:
        """End the connections of a user that is gone."""
        for client in self._server.clients:
            if client.session.account is account:
                client.session.account, client.session.authenticated = GONE, False
                client.look_again()
                self._end(client)

    def _end(self, client: Client) -> None:
        if client.session not in self._asking:
            client.kill()


def _may_listen(session: Session, rights: Rights) -> bool:
    return all(rights.hears(name, is_pattern=kind == PATTERN) for kind, name in session.channels)


def _fits(user: User, password: bytes) -> bool:
    if not user.enabled:
        return False
    given = hashed(password)
    # All are compared, so that nobody learns from the time which was close.
    return user.nopass or sum([hmac.compare_digest(given, each) for each in user.passwords]) > 0
