"""A node's ACL users: authentication, and the user state that Raft replicates.

The default user accepts the passwords from this node's settings unless ACL SETUSER has removed them. Its other passwords, and all
other user state, are the same on all nodes.
"""

from __future__ import annotations

import hmac
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.listeners import Listeners
from hypercache.masking import MASK, has_token, looks_random
from hypercache.resp.acl._audit import LOGIN, LOGIN_FAILED, Audit
from hypercache.resp.acl.account import DEFAULT, GONE, Account
from hypercache.resp.acl.catalogue import Catalogue
from hypercache.resp.acl.log import DenialLog
from hypercache.resp.acl.permissions import AUTH, Permissions, compile_permissions
from hypercache.resp.acl.rules import UNRESTRICTED_USER, Selector, User, changed, hashed, limits_databases
from hypercache.resp.pubsub.channels import CHANNEL, PATTERN, SHARD
from hypercache.resp.replies import OK, error

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import Client, TokenIssuers, UserCommitter, UsersFile
    from hypercache.resp.execution.blocking import BlockedClient
    from hypercache.resp.session import Session

_AS_SET: Final = b"as-set"
"""Prefix of the default user's rules while its only password is the one in each node's settings."""

_REVOKED_MAX_COUNT: Final = 16
_GUESTS_MAX_COUNT: Final = 256
_NAME_CHECKED_BYTES: Final = 1024
PROTECTED_MODE: Final = (
    "DENIED the default user has no password, so only clients on the server's machine may use it. Set resp.password, or log in as "
    "another user"
)
_WRONGPASS: Final = "WRONGPASS invalid username-password pair or user is disabled."
_REFUSED: Final = error(_WRONGPASS)
_SUBSCRIBE: Final = {CHANNEL: b"subscribe", PATTERN: b"psubscribe", SHARD: b"ssubscribe"}


class Change(msgspec.Struct, frozen=True):
    """An atomic change to one or more users."""

    # Users to create or modify: name, expected current rules (None if absent), new rules.
    put: tuple[tuple[str, bytes | None, bytes], ...] = ()
    drop: tuple[str, ...] = ()


class _Default(msgspec.Struct, frozen=True):
    """Replicated state of the default user."""

    user: User = UNRESTRICTED_USER  # excludes the passwords from node settings
    as_set: bool = True  # only the configured password applies; a node without one requires no password
    revoked: tuple[bytes, ...] = ()  # hashes of configured passwords that ACL SETUSER removed

    @classmethod
    def read(cls, rules: bytes) -> _Default:
        words = rules.split(b" ")
        taken = tuple(word[1:] for word in words if word.startswith(b"!"))
        user = changed(User(), [word for word in words if word != _AS_SET and not word.startswith(b"!")], None)
        return cls(user, _AS_SET in words, taken)

    def format(self) -> bytes:
        return b" ".join([*([_AS_SET] if self.as_set else []), *(b"!" + each for each in self.revoked), self.user.format()])

    def at(self, own: tuple[bytes, ...]) -> User:
        """Return the effective user on a node whose configured passwords have the hashes ``own``."""
        user = self.user
        if valid := [each for each in own if each not in self.revoked]:
            passwords = tuple(dict.fromkeys((*(() if self.as_set else user.passwords), *valid)))
            return msgspec.structs.replace(user, nopass=False, passwords=passwords)
        return msgspec.structs.replace(user, nopass=True, passwords=()) if self.as_set else user

    def become(self, before: User, user: User, own: tuple[bytes, ...]) -> _Default:
        """Return the state to replicate after a node changed its effective user from ``before`` to ``user``."""
        if (before.nopass, before.passwords) == (user.nopass, user.passwords):
            passwords = () if self.as_set else self.user.passwords
            kept = msgspec.structs.replace(user, nopass=self.user.nopass, passwords=passwords)
            return msgspec.structs.replace(self, user=kept)
        taken = [each for each in self.revoked if each not in user.passwords]
        removed = [each for each in own if each not in user.passwords]
        taken = [*(each for each in taken if each not in removed), *removed][-_REVOKED_MAX_COUNT:]
        passwords = tuple(each for each in user.passwords if each not in own)
        return _Default(msgspec.structs.replace(user, passwords=passwords), as_set=False, revoked=tuple(taken))


class Users:
    """A node's user registry."""

    def __init__(self, server: ServerContext, password: bytes) -> None:
        self._server = server
        self._password = self._second_password = b""
        self._catalogue: Catalogue | None = None
        self.default = Account(DEFAULT)  # the account of a client that has not authenticated
        self.default.used = True
        self._accounts = {DEFAULT: self.default}
        # Sessions with a change in flight. They get their reply even if the change disconnects them.
        self._changing: set[Session] = set()
        self._guests: dict[tuple[bytes, bytes], Account] = {}
        self.agreed: Mapping[str, bytes] = {}  # committed rules of every user that was ever changed
        self.file: UsersFile | None = None  # ``resp.users_file``, if set
        self.committer: UserCommitter | None = None  # commits changes through Raft; None on a standalone node
        self.settled = True  # whether the users are loaded. Until then, no client is authenticated implicitly.
        self.all_channels = False  # whether new selectors allow all channels (``acl-pubsub-default``)
        self.denials = DenialLog()
        self.audit = Audit(server)
        # Begins to check a name and a password, and reports whether the session is logged in; None without authenticators.
        self.authenticate_externally: Callable[[Session, bytes, bytes, Callable[[bool], None]], None] | None = None
        self.token_issuers: TokenIssuers | None = None  # None without the authenticator ``jwt``
        self.on_change: Listeners[[]] = Listeners()  # called after committed users were applied
        self.password = password

    @property
    def password(self) -> bytes:
        """The default user's password from this node's settings; empty for none."""
        return self._password

    @password.setter
    def password(self, password: bytes) -> None:
        if password and hashed(password) in self._default.revoked:
            raise ValueError("that password was removed from the default user; restore it with ACL SETUSER")
        self._password = password
        self._update(self.default, self._default.at(self._own_hashes))

    @property
    def second_password(self) -> bytes:
        """Another password from this node's settings, which is valid only while there is a `password`; empty for none."""
        return self._second_password

    @second_password.setter
    def second_password(self, password: bytes) -> None:
        if password != self._second_password:
            self._second_password = password
            self._update(self.default, self._default.at(self._own_hashes))

    @property
    def accepts_second_password(self) -> bool:
        """Whether the default user accepts `second_password` in addition to `password`."""
        return any(each in self.default.user.passwords for each in self._own_hashes[1:])

    @property
    def _own_hashes(self) -> tuple[bytes, ...]:
        given = (self._password, self._second_password) if self._password else ()
        return tuple(dict.fromkeys(hashed(each) for each in given if each))

    @property
    def is_open(self) -> bool:
        """Whether clients may run commands without authenticating."""
        return self.default.user.enabled and self.default.user.nopass

    @property
    def catalogue(self) -> Catalogue:
        """The resolver for command rules, built at first use."""
        if self._catalogue is None:
            self._catalogue = Catalogue(self._server.table)
        return self._catalogue

    @property
    def _default(self) -> _Default:
        rules = self.agreed.get(DEFAULT)
        return _Default() if rules is None else _Default.read(rules)

    def _compile(self, name: str, user: User) -> Permissions | None:
        return compile_permissions(name, user, self.catalogue, self._server.keyspace)

    # Lookup and authentication

    def all(self) -> list[tuple[str, User]]:
        """Return all users, sorted by name."""
        return [(name, self._accounts[name].user) for name in sorted(self._accounts, key=str.encode)]

    def get(self, name: bytes) -> Account | None:
        """Return the account with its permissions compiled, or None if there is no such user."""
        account = self._accounts.get(name.decode("utf-8", "replace"))
        if account is not None and not account.used:
            account.used = True
            account.permissions = self._compile(account.name, account.user)
        return account

    def remote_account(self, name: bytes, rules: bytes) -> Account:
        """Return an account for a user sent by another node. This node may not have applied that user yet."""
        account = self._guests.get((name, rules))
        if account is None:
            if len(self._guests) >= _GUESTS_MAX_COUNT:
                self._guests.clear()
            account = self._guests[name, rules] = Account(name.decode("utf-8", "replace"))
            account.user = changed(User(), rules.split(b" "), None)
            account.permissions = self._compile(account.name, account.user)
        return account

    def authenticate(self, session: Session, name: bytes, password: bytes) -> None:
        """Log the session in with a local password. Raises CommandError for an unknown or disabled user or a wrong password."""
        account = self.get(name)
        if account is self.default and self.is_open and session.is_protected:
            self.refuse(session, name, "the user has no password, and the client is on another machine")
            raise CommandError(PROTECTED_MODE)
        if account is None or not _password_matches(account.user, password):
            self.refuse(session, name, "wrong password, or the user does not exist or is disabled")
            raise CommandError(_WRONGPASS)
        self.admit(session, account, "password")

    def may_defer_login(self, session: Session, request: list[bytes]) -> bool:
        """Return whether there are authenticators, and a request can wait for them."""
        return self.authenticate_externally is not None and session.current_request is request

    def login_or_defer(self, session: Session, name: bytes, password: bytes, reply: Callable[[], bytes]) -> bytes | None:
        """Log the session in with a local password and return the ``reply``, or else `defer_login` and return None."""
        account = self._local_account(name, password)
        if account is None:
            self.defer_login(session, name, password, reply)
            return None
        self.admit(session, account, "password")
        return reply()

    def _local_account(self, name: bytes, password: bytes) -> Account | None:
        """Return the account that credentials open without the authenticators, if there is one."""
        account = self.get(name)
        # Clients send a token with the name "default". That user's `nopass` must not let an invalid one pass.
        if account is None or (account is self.default and self.is_open):
            return None
        return account if _password_matches(account.user, password) else None

    def defer_login(self, session: Session, name: bytes, password: bytes, reply: Callable[[], bytes]) -> None:
        """Pass credentials to the authenticators. ``reply`` is called once the session is logged in."""
        begin = self.authenticate_externally
        assert begin is not None
        session.later = lambda done: begin(session, name, password, lambda accepted: done(reply() if accepted else _REFUSED))

    def admit(self, session: Session, account: Account, authenticator: str, subject: str = "") -> None:
        """Log a session in, in place of its previous login."""
        session.end_login()
        previous = session.account
        session.account, session.authenticated, session.subject = account, True, subject
        if self.audit.on_event:
            self.audit.record(session, LOGIN, authenticator=authenticator)
        if account is not previous:
            self.review(session)

    def review(self, session: Session) -> None:
        """Close a connection after its current reply, if it has begun something that its present user may not."""
        if _must_close(session) and (client := self._server.clients.get(session.client_id)) is not None:
            session.stop_listening()
            client.finish()

    def refuse(self, session: Session, name: bytes, reason: str, subject: str = "", user: str | None = None) -> None:
        """Record a failed login. The session keeps its previous one. In the audit log, ``user`` replaces the name."""
        name = MASK.encode() if self.is_secret(name) else name
        self.denials.add(session, AUTH, session.current_request[0] if session.current_request else b"AUTH", name)
        if self.audit.on_event:
            self.audit.record(session, LOGIN_FAILED, user=name if user is None else user, subject=subject, reason=reason)

    def is_secret(self, name: bytes) -> bool:
        """Return whether the name in a login is a token or a local password, which the client has sent in the wrong place."""
        if self.get(name) is not None:
            return False
        if has_token(name) or (self.authenticate_externally is not None and looks_random(name[:_NAME_CHECKED_BYTES])):
            return True
        digest = hashed(name)
        return any(digest in each.user.passwords for each in self._accounts.values())

    def login_by_certificate(self, session: Session, name: str = "") -> None:
        """Log the session in as the user named by its certificate, if that exists. ``name`` defaults to the previous one."""
        session.certified = name or session.certified
        account = self.get(session.certified.encode()) if session.certified else None
        # The default user exists and may do everything without anyone's decision, so a certificate does not replace its password.
        if account is not None and account is not self.default and account.user.enabled:
            self.admit(session, account, "certificate")

    # Changes

    def changed(self, name: str, rules: Sequence[bytes]) -> tuple[str, bytes | None, bytes]:
        """Apply rules to a user and return an entry for `Change.put`. Raises CommandError for an invalid rule."""
        account = self._accounts.get(name)
        before = User(sanitizes=True, root=Selector(all_channels=self.all_channels)) if account is None else account.user
        user = changed(before, rules, self.catalogue, all_channels=self.all_channels)
        # Compiling validates the patterns.
        self._compile(name, user)
        return name, self.agreed.get(name), self._replicated_rules(name, user)

    def _replicated_rules(self, name: str, user: User) -> bytes:
        """Return the rules to replicate for a user, without this node's configured password."""
        return self._default.become(self.default.user, user, self._own_hashes).format() if name == DEFAULT else user.format()

    def replaced(self, users: Mapping[str, User]) -> Change:
        """Return the change that replaces all users with these. The default user is never deleted."""
        put = [(name, self.agreed.get(name), self._replicated_rules(name, user)) for name, user in users.items()]
        return Change(tuple(put), tuple(name for name in self.agreed if name not in users))

    def from_file(self) -> Mapping[str, User]:
        """Return the users in the ACL file, if there is one. Raises ConfigurationError."""
        if self.file is None:
            return {}
        return self.file.read(self.catalogue, all_channels=True) if self.all_channels else self.file.read(self.catalogue)

    def missing(self) -> dict[str, bytes]:
        """Return the rules of users that are in the ACL file but not yet committed."""
        found = self.from_file()
        return {name: self._replicated_rules(name, user) for name, user in found.items() if name not in self.agreed}

    def check_supported(self, change: Change) -> None:
        """Raise CommandError if a change has database rules, and some member could not parse them."""
        refusal = self._server.unsupported.get("DATABASE_RULES")
        if refusal and any(limits_databases(rules) for _, _, rules in change.put):
            raise CommandError(refusal)

    def change(self, session: Session, make: Callable[[], Change], reply: Callable[[], bytes] = lambda: OK) -> bytes | None:
        """Change users on all nodes on behalf of a session.

        The client gets its reply even if the change affects its own user. ``make`` builds the change from the current state and is
        called again after a conflict. Returns None if the reply is deferred through `Session.later`. Raises CommandError for an
        invalid change.
        """
        change = make()
        self.check_supported(change)
        committer = self.committer
        self._changing.add(session)
        if committer is None:
            users = {name: rules for name, rules in self.agreed.items() if name not in change.drop}
            self.take(users | {name: rules for name, _, rules in change.put})
            session.closing = session.closing or _must_close(session)
            self._changing.discard(session)
            return reply()

        def on_reply(done: Callable[[bytes], None], outcome: bytes) -> None:
            self._changing.discard(session)
            done(reply() if outcome == OK else outcome)
            self.review(session)

        session.later = lambda done: committer.change(change, make, partial(on_reply, done))
        return None

    def take(self, agreed: Mapping[str, bytes]) -> None:
        """Apply the committed users. Open connections get the new permissions immediately."""
        before, self.agreed = self.agreed, agreed
        if before is agreed:
            return
        for name in before.keys() - agreed.keys() - {DEFAULT}:
            self._close(self._accounts.pop(name))
        for name, rules in agreed.items():
            if before.get(name) != rules and name != DEFAULT:
                account = self._accounts.setdefault(name, Account(name))
                self._update(account, changed(User(), rules.split(b" "), None))
        if before.get(DEFAULT) != agreed.get(DEFAULT):
            self._update(self.default, self._default.at(self._own_hashes))
        self.on_change()

    def _update(self, account: Account, user: User) -> None:
        """Replace an account's user and update its open connections."""
        account.user = user
        if not account.used:
            return
        account.permissions = None if user.root == UNRESTRICTED_USER.root else self._compile(account.name, user)
        for client in self._server.clients:
            session = client.session
            if session.account is not account:
                continue
            if account is self.default and (self.is_open or not self.settled):
                session.authenticated = self.is_open and (session.authenticated or not session.is_protected)
            client.refresh_session()
            if _must_close(session):
                self._disconnect(client)
            elif account.permissions is not None and session.blocked is not None:
                self._unblock_if_denied(session.blocked, account.permissions)

    def _unblock_if_denied(self, blocked: BlockedClient, permissions: Permissions) -> None:
        denial = permissions.denial(blocked.entry, blocked.request, blocked.session.store.name)
        if denial is not None:
            self.denials.add(blocked.session, denial.reason, denial.name)
            blocked.end(error(denial.line()))

    def _close(self, account: Account) -> None:
        """Close the connections of a deleted user."""
        for client in self._server.clients:
            if client.session.account is not account:
                continue
            if client.session in self._changing:
                client.session.account, client.session.authenticated = GONE, False
                client.refresh_session()
            else:
                # It keeps the account, whose permissions still limit a command in progress, such as a script.
                client.kill()

    def _disconnect(self, client: Client) -> None:
        if client.session not in self._changing:
            client.kill()


def _must_close(session: Session) -> bool:
    """Return whether a client's user was deleted, or could not send one of the requests that are still in effect."""
    if session.account is GONE:
        return True
    if session.authenticated and session.account.permissions is None:
        return False
    return not all(_may_send(session, request) for request in _standing_requests(session))


def _standing_requests(session: Session) -> Iterator[list[bytes]]:
    """Yield the requests through which a client gets data without a further permission check."""
    for kind, name in session.channels:
        yield [_SUBSCRIBE[kind], name]
    if session in session.server.monitor.monitors:
        yield [b"monitor"]
    if session.tracking is not None:
        yield [b"client", b"tracking", b"on"]
    if session.import_source:
        yield [b"client", b"import-source", b"on"]
    if session.is_replica and not _may_send(session, [b"sync"]):
        # Both commands give the same data.
        yield [b"psync", b"?", b"-1"]


def _may_send(session: Session, request: list[bytes]) -> bool:
    entry, permissions = session.server.table.resolve(request), session.account.permissions
    if entry is None:
        return False
    if not session.authenticated:
        return session.server.sentinel.is_public(entry, request)
    return permissions is None or permissions.denial(entry, request, session.store.name) is None


def _password_matches(user: User, password: bytes) -> bool:
    if not user.enabled:
        return False
    given, matches = hashed(password), user.nopass
    # Compare all hashes, so that timing does not reveal which one matched.
    for each in user.passwords:
        matches |= hmac.compare_digest(given, each)
    return matches
