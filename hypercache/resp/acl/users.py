"""A member's ACL users: authentication, and the changes that Raft replicates.

A member applies its own users file and passwords on top of the committed users at once, and then commits the difference
(`hypercache.resp.acl.sources`). Every change, whatever its origin, passes `Users._checked` before it is proposed.
"""

import hmac
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from hypercache.errors import CommandError, ConfigurationError
from hypercache.listeners import Listeners
from hypercache.masking import MASK, has_token, looks_random
from hypercache.releases import USER_SOURCES_LEVEL
from hypercache.resp.acl._audit import LOGIN, LOGIN_FAILED, Audit
from hypercache.resp.acl.account import DEFAULT, GONE, Account
from hypercache.resp.acl.catalogue import Catalogue
from hypercache.resp.acl.default_user import DefaultUser
from hypercache.resp.acl.log import DenialLog
from hypercache.resp.acl.permissions import AUTH, Permissions, compile_permissions
from hypercache.resp.acl.rules import UNRESTRICTED_USER, Selector, User, changed, hashed, line_of
from hypercache.resp.acl.sources import PASSWORD, Member, Registry, Source, Sources, UserLines, common_logins, parsed
from hypercache.resp.pubsub.channels import CHANNEL, PATTERN, SHARD
from hypercache.resp.replies import OK, error

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import Client, TokenIssuers, UserCommitter, UsersFile
    from hypercache.resp.execution.blocking import BlockedClient
    from hypercache.resp.session import Session

_NOT_JOINED: Final = "CLUSTERDOWN This member has not joined the cluster yet"
_GUESTS_MAX_COUNT: Final = 256
_NAME_CHECKED_BYTES: Final = 1024
PROTECTED_MODE: Final = (
    "DENIED the default user has no password, so only clients on the server's machine may use it. Set resp.password, or log in as "
    "another user"
)
_WRONGPASS: Final = "WRONGPASS invalid username-password pair or user is disabled."
_REFUSED: Final = error(_WRONGPASS)
_GRANT_ALL: Final = [b"acl", b"setuser", b"default", b"+@all"]
_SUBSCRIBE: Final = {CHANNEL: b"subscribe", PATTERN: b"psubscribe", SHARD: b"ssubscribe"}


class Change(msgspec.Struct, frozen=True):
    """An atomic change to one or more users."""

    # Users to create or modify: name, expected current rules (None if absent), new rules.
    put: tuple[tuple[str, bytes | None, bytes], ...] = ()
    drop: tuple[str, ...] = ()
    sources: tuple[bytes, bytes] | None = None  # the expected and the new record of the users' sources, if that changes


class Users:
    """A node's user registry."""

    def __init__(self, server: ServerContext, password: bytes) -> None:
        self._server = server
        self._configured: dict[str, bytes] = {}  # the passwords in this member's settings, by `PASSWORD_NAMES`
        self._last_set: dict[str, bytes] = {}  # those of the last CONFIG SET at this member, for CONFIG GET
        self._lines: UserLines | None = None  # the users file as it was last read
        self._member = Member()
        self._committed = self._wanted = Registry()  # without and with this member's own sources
        self._record = b""  # the committed record of the sources; empty if there is none
        self._first_file = Source()  # the users file that this member had applied when the first record arrived
        self._can_record = True  # False below the feature level of that record
        self._applied: Mapping[str, bytes] = {}  # the rules of the accounts
        self._catalogue: Catalogue | None = None
        self.default = Account(DEFAULT)  # the account of a client that has not authenticated
        self.default.used = True
        self._accounts = {DEFAULT: self.default}
        # Sessions with a change in flight. They get their reply even if the change disconnects them.
        self._changing: set[Session] = set()
        self._guests: dict[tuple[bytes, bytes], Account] = {}
        self.file: UsersFile | None = None  # ``resp.users_file``, if set
        self._is_file_refused = False  # whether the last reading of that file has failed
        self.committer: UserCommitter | None = None  # commits changes through Raft; None on a standalone node
        self.are_known = True  # False until a new member has received the users. Until then, it accepts no login.
        self.settled = True  # whether this member has caught up since its start. Until then, a revocation closes connections.
        self.all_channels = False  # whether new selectors allow all channels (``acl-pubsub-default``)
        self.denials = DenialLog()
        self.audit = Audit(server)
        # Begins to check a name and a password, and reports whether the session is logged in; None without authenticators.
        self.authenticate_externally: Callable[[Session, bytes, bytes, Callable[[bool], None]], None] | None = None
        self.token_issuers: TokenIssuers | None = None  # None without the authenticator ``jwt``
        self.on_change: Listeners[[]] = Listeners()  # called after the users or their sources have changed
        self.login_refusal: Callable[[], str] = str  # returns why clients cannot be made to log in now; empty if they can
        self.on_update: Listeners[[Account]] = Listeners()  # called after each change of a user, from any source
        self.on_disconnect: Listeners[[Account]] = Listeners()  # called when a user is deleted, or all its clients are killed
        self.password = password

    # This member's own sources

    @property
    def password(self) -> bytes:
        """The default user's password from this member's settings; empty for none."""
        return self._configured.get(PASSWORD, b"")

    @password.setter
    def password(self, password: bytes) -> None:
        self.configure(PASSWORD, password)

    def configure(self, name: str, password: bytes) -> None:
        """Use a password from this member's settings; empty for none. ``name`` is one of `PASSWORD_NAMES`.

        Raises ValueError if `login_refusal` applies.
        """
        if name == PASSWORD and password and not self.requires_login and (refusal := self.login_refusal()):
            raise ValueError(refusal)
        self._configured[name] = password
        self._refresh()

    def read_file(self) -> None:
        """Use the current content of the users file. Raises ConfigurationError, and then keeps the previous one."""
        self._is_file_refused = True
        lines = self._read_lines()
        if refusal := self._refuse_login(self._wanted.with_file(self._member, lines)):
            raise ConfigurationError(refusal)
        self._lines, self._is_file_refused = lines, False
        self._refresh()

    def _read_lines(self) -> UserLines:
        assert self.file is not None
        return UserLines(self.file.read(self.catalogue, all_channels=self.all_channels))

    def known_password(self, name: str) -> bytes:
        """Return a password for CONFIG GET; empty if there is none, or if this member has only its hash."""
        candidates = (self._last_set.get(name, b""), self._configured.get(name, b""))
        is_waiting = self._wanted.sources.settings.is_waiting(self._member.node_id)
        in_effect = self._own_hashes if is_waiting else (self._wanted.sources.passwords.get(name),)
        return next((each for each in candidates if hashed(each) in in_effect), b"")

    @property
    def differing_settings(self) -> dict[str, str]:
        """The settings in which this member differs from the cluster, each with "waiting", "outdated" or "refused"."""
        sources, own_id = self._wanted.sources, self._member.node_id
        named = {"resp.users_file": sources.file, "resp.password": sources.settings}
        found = {name: "waiting" if each.is_waiting(own_id) else "outdated" for name, each in named.items() if each.differs(own_id)}
        if self._is_file_refused:
            found["resp.users_file"] = "refused"
        return found

    @property
    def accepts_second_password(self) -> bool:
        """Whether the default user accepts a second configured password."""
        return any(each in self.default.user.passwords for each in self._own_hashes[1:])

    @property
    def _configured_hashes(self) -> dict[str, bytes]:
        return {name: hashed(each) for name, each in self._configured.items() if each and self.password}

    @property
    def _own_hashes(self) -> tuple[bytes, ...]:
        return self._wanted.passwords_at(self._member.node_id, self._configured_hashes)

    @property
    def agreed(self) -> Mapping[str, bytes]:
        """The replicated rules of every user that was ever changed, with what this member is about to commit."""
        return self._wanted.users

    @property
    def is_open(self) -> bool:
        """Whether clients may run commands without authenticating."""
        return self.default.user.enabled and self.default.user.nopass

    @property
    def requires_login(self) -> bool:
        """Whether a client without a login lacks some right, and cannot give it to itself."""
        # A new member refuses all clients until it has the users, and needs a link to get them.
        return self._limits_anonymous(self.default.user if self.are_known else self._default_in(self._wanted))

    def _default_in(self, registry: Registry) -> User:
        return registry.default.at(registry.passwords_at(self._member.node_id, self._configured_hashes))

    def _limits_anonymous(self, default: User) -> bool:
        if not (default.enabled and default.nopass):
            return True
        permissions = None if default.root == UNRESTRICTED_USER.root else self._compile(DEFAULT, default)
        if permissions is None:
            return False
        entry = self._server.table.resolve(_GRANT_ALL)
        return entry is None or permissions.denial(entry, _GRANT_ALL) is not None

    def _refuse_login(self, wanted: Registry) -> str:
        """Return `login_refusal` if clients would have to log in with these users, and need not now."""
        return self.login_refusal() if self._limits_anonymous(self._default_in(wanted)) and not self.requires_login else ""

    @property
    def catalogue(self) -> Catalogue:
        """The resolver for command rules, built at first use."""
        if self._catalogue is None:
            self._catalogue = Catalogue(self._server.table)
        return self._catalogue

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
            account.user = parsed(rules)
            account.permissions = self._compile(account.name, account.user)
        return account

    def authenticate(self, session: Session, name: bytes, password: bytes) -> None:
        """Log the session in with a local password. Raises CommandError for an unknown or disabled user or a wrong password."""
        if not self.are_known:
            raise CommandError(_NOT_JOINED)
        account = self.get(name)
        if account is self.default and self.is_open and session.is_protected:
            self.refuse(session, name, "the user has no password, and the client is on another machine")
            raise CommandError(PROTECTED_MODE)
        if account is None or not _password_matches(account.user, password):
            self.refuse(session, name, "wrong password, or the user does not exist or is disabled")
            raise CommandError(_WRONGPASS)
        self.admit(session, account, "password")

    def allows_probes(self, session: Session) -> bool:
        """Return whether this member has not joined yet, and its own settings would let the client in. It has no data then."""
        return not (self.are_known or self.requires_login or session.is_protected)

    def refusal_of(self, session: Session) -> str:
        """Return the error for a command of a client that has not logged in."""
        if not self.are_known:
            return _NOT_JOINED
        return PROTECTED_MODE if session.is_protected and self.is_open else "NOAUTH Authentication required."

    def may_defer_login(self, session: Session, request: list[bytes]) -> bool:
        """Return whether there are authenticators, and a request can wait for them."""
        return self.are_known and self.authenticate_externally is not None and session.current_request is request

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

    def changed(self, name: str, rules: Sequence[bytes]) -> Registry:
        """Return the users after ACL SETUSER. Raises CommandError for an invalid rule."""
        default, own = self._wanted.default, self._own_hashes
        if name == DEFAULT:
            before = default.at(own)
        elif name in self.agreed:
            before = parsed(self.agreed[name])
        else:
            before = User(sanitizes=True, root=Selector(all_channels=self.all_channels))
        user = changed(before, rules, self.catalogue, all_channels=self.all_channels)
        # Compiling validates the patterns.
        self._compile(name, user)
        return replace(self._wanted, users={**self.agreed, name: (default.become(user, own) if name == DEFAULT else user).format()})

    def without(self, names: Collection[str]) -> Registry:
        """Return the users after ACL DELUSER."""
        return replace(self._wanted, users={name: rules for name, rules in self.agreed.items() if name not in names})

    def load(self, session: Session) -> bytes | None:
        """Replace all users with those in the users file, as `change` does. Raises ConfigurationError."""
        lines = self._read_lines()
        return self._adopt(session, lines, lambda: self._wanted.with_loaded_file(self._member, lines))

    def save(self, session: Session) -> bytes | None:
        """Write the users file and make it the cluster's, as `change` does. Raises ConfigurationError."""
        assert self.file is not None
        users = {name: parsed(rules) for name, rules in self.agreed.items() if name != DEFAULT}
        # A copy of a configured password would stay valid after a change of the setting.
        default, own = self._wanted.default.at(self._own_hashes), self._own_hashes
        users[DEFAULT] = replace(default, passwords=tuple(each for each in default.passwords if each not in own))
        self.file.write([line_of(name, users[name]) for name in sorted(users, key=str.encode)])
        lines = self._read_lines()
        return self._adopt(session, lines, lambda: self._wanted.with_saved_file(self._member, lines))

    def _adopt(self, session: Session, lines: UserLines, make: Callable[[], Registry]) -> bytes | None:
        def checked() -> Registry:
            wanted = make()
            self._checked(wanted)
            self._lines = lines
            return wanted

        return self.change(session, checked, names=lines.users)

    def set_passwords(self, session: Session, passwords: Mapping[str, bytes]) -> bytes | None:
        """Override the configured passwords of all members, by `PASSWORD_NAMES`, as `change` does."""
        hashes = {name: each and hashed(each) for name, each in passwords.items()}
        self._last_set |= passwords
        return self.change(session, lambda: self._wanted.with_override(hashes), names=(DEFAULT,))

    @property
    def may_set_passwords(self) -> bool:
        """Whether the cluster has the feature level that `set_passwords` requires."""
        return self._can_record

    @property
    def has_pending_change(self) -> bool:
        """Whether the cluster lacks something of this member's own sources, and this member has caught up."""
        return self.settled and self._difference(self._wanted) != Change()

    def pending_change(self) -> Change:
        """Return what this member's own sources change. Raises CommandError if that is not allowed."""
        return self._checked(self._wanted)

    def _difference(self, wanted: Registry, names: Collection[str] = ()) -> Change:
        """Return the change from the committed state. It also fails if one of ``names`` was changed unnoticed."""
        users, change = self._committed.users, Change()
        if wanted.users is not users:
            put = tuple(
                (name, users.get(name), new) for name, new in wanted.users.items() if new != users.get(name) or name in names
            )
            change = Change(put, tuple(name for name in users if name not in wanted.users))
        recorded = self._committed.sources if self._record else Sources()
        if self._can_record and (wanted.sources != recorded or (DEFAULT in names and self._record)):
            change = replace(change, sources=(self._record, wanted.sources.encode()))
        return change

    def _checked(self, wanted: Registry, names: Collection[str] = ()) -> Change:
        """Return the change that leads to these users. Raises CommandError if it is not allowed."""
        if refusal := self._refuse_login(wanted):
            raise CommandError(f"ERR {refusal}")
        return self._difference(wanted, names)

    def change(
        self, session: Session, make: Callable[[], Registry], reply: Callable[[], bytes] = lambda: OK, names: Collection[str] = ()
    ) -> bytes | None:
        """Change users on all members on behalf of a session.

        The client gets its reply even if the change affects its own user. ``make`` builds the result from the current state, and is
        called again after a conflict, also with a change of the users in ``names``. Returns None if the reply is deferred through
        `Session.later`. Raises CommandError for an invalid change.
        """
        wanted = make()
        change = self._checked(wanted, names)
        committer = self.committer
        if committer is None:
            self._changing.add(session)
            self.take(wanted.users, wanted.sources.encode())
            session.closing = session.closing or _must_close(session)
            self._changing.discard(session)
            return reply()

        def again() -> Change:
            nonlocal wanted
            wanted = make()
            return self._checked(wanted, names)

        def on_reply(done: Callable[[bytes], None], outcome: bytes) -> None:
            if outcome == OK and not self._record:
                self._committed = replace(self._committed, sources=wanted.sources)
                self._refresh()
            self._changing.discard(session)
            done(reply() if outcome == OK else outcome)
            self.review(session)

        def start(done: Callable[[bytes], None]) -> None:
            self._changing.add(session)
            committer.change(change, again, partial(on_reply, done))

        session.later = start
        return None

    # Committed users

    def join(self, committer: UserCommitter, node_id: int, *, is_new: bool, are_known: bool) -> None:
        """Become part of a cluster, before clients connect. ``is_new`` says that this member's data directory was empty."""
        self.committer, self.settled, self.are_known = committer, False, are_known
        self._can_record = self._server.cluster.feature_level() >= USER_SOURCES_LEVEL
        self._member, self._committed = Member(node_id, may_edit=not is_new), Registry()
        self._refresh()

    def take(self, users: Mapping[str, bytes], record: bytes = b"") -> None:
        """Apply the committed users and the record of their sources. Open connections get the new permissions immediately."""
        if record and not self._record:
            # It may be from a member without a file. Applying this member's file again would undo the commands since its start.
            self._first_file = self._committed.sources.file
        # Without a record, a member remembers what it has applied since its start.
        sources = Sources.decode(record) if record and record != self._record else self._committed.sources
        self._committed, self._record = Registry(users, sources), record
        self._refresh()

    def follow(self, users: Mapping[str, bytes], record: bytes, members: Collection[int], *, can_record: bool) -> None:
        """Like `take`, for a member that has caught up with its cluster."""
        member = replace(self._member, cluster=frozenset(members))
        known = (self._committed.users, self._record, self._member, self._can_record)
        if self.settled and (users, record, member, can_record) == known:
            return
        self._member, self._can_record, self.are_known = member, can_record, True
        self.take(users, record)
        if not self.settled:
            self.settled = True
            self._refresh()

    def _refresh(self) -> None:
        """Update the accounts from the committed users and this member's own sources."""
        member, committed = self._member, self._committed.with_first_file(self._first_file)
        self._wanted = wanted = committed.with_settings(member, self._configured_hashes).with_file(member, self._lines)
        if not self._record and wanted.users == self._committed.users:
            self._committed = wanted
        if self.settled and wanted == self._committed:
            self._member = replace(member, may_edit=True)
        before, (self._applied, default) = self._applied, self._effective()
        for name in before.keys() - self._applied.keys():
            self._close(self._accounts.pop(name))
        for name, rules in self._applied.items():
            if before.get(name) != rules:
                self._update(self._accounts.setdefault(name, Account(name)), parsed(rules))
        if default != self.default.user:
            self._update(self.default, default)
        self.on_change()

    def _effective(self) -> tuple[Mapping[str, bytes], User]:
        """Return the rules of the other users at this member, and its default user."""
        if not self.are_known:
            return {}, replace(UNRESTRICTED_USER, enabled=False, nopass=False)
        users, own = {name: rules for name, rules in self.agreed.items() if name != DEFAULT}, self._own_hashes
        default = self._wanted.default.at(own)
        for name in self._wanted.disputed_at(self._member.node_id, self._lines):
            assert self._lines is not None
            line = self._lines.users.get(name)
            if name == DEFAULT:
                default = common_logins(default, (DefaultUser() if line is None else DefaultUser().with_line(line)).at(own))
            elif line is None:
                users.pop(name, None)
            elif name in users:
                users[name] = common_logins(parsed(users[name]), line).format()
        return users, default

    def _update(self, account: Account, user: User) -> None:
        """Replace an account's user and update its open connections."""
        before, account.user = account.user, user
        self.on_update(account)
        if not account.used:
            return
        account.permissions = None if user.root == UNRESTRICTED_USER.root else self._compile(account.name, user)
        for client in self._server.clients:
            session = client.session
            if session.account is not account:
                continue
            if not self.settled and session.authenticated and _ends_logins(before, user):
                # The login was checked against outdated rules. Its commands may be waiting for the cluster.
                self._disconnect(client)
                continue
            if account is self.default and self.is_open and not session.is_protected:
                session.authenticated = True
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
        self.on_disconnect(account)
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


def _ends_logins(before: User, after: User) -> bool:
    """Return whether a changed user refuses a login that it accepted before."""
    return not after.enabled or not (after.nopass or (not before.nopass and set(before.passwords) <= set(after.passwords)))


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
