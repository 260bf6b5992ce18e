"""Connection commands: PING, ECHO, HELLO, AUTH, SELECT, QUIT and RESET."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.limits import STORE_NAME_MAX_BYTES
from hypercache.resp.acl.account import DEFAULT
from hypercache.resp.arguments import is_integer, parse_int
from hypercache.resp.commands.server.client import check_name
from hypercache.resp.commands.server.role import modules_reply
from hypercache.resp.execution.confirmation import confirmed
from hypercache.resp.metadata.traits import (
    ALLOW_PAUSED,
    ALLOW_SUBSCRIBED,
    DISCOVERY,
    JOINS_BATCH,
    PROBE,
    RUNS_IN_MULTI,
    SELECTS_STORE,
    SKIP_SLOWLOG,
)
from hypercache.resp.replies import OK, PONG, bulk, bulks, error, integer, mapping, simple
from hypercache.resp.table import command
from hypercache.version import REDIS_VERSION

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session

_GROUP = "connection"
_VERSIONS: Final = {b"2": 2, b"3": 3}


def _greetings(version: int, mode: bytes, role: bytes) -> tuple[bytes, bytes]:
    """Return the parts of the HELLO reply before the client ID, and between it and the modules."""
    about: list[tuple[bytes, bytes | int]] = [
        (b"server", b"redis"),
        (b"version", REDIS_VERSION.encode()),
        (b"proto", version),
        (b"id", b""),
    ]
    about += [(b"mode", mode), (b"role", role)]
    pairs = [(bulk(name), integer(value) if isinstance(value, int) else bulk(value)) for name, value in about]
    before, _, after = mapping(version, [*pairs, (bulk(b"modules"), b"")]).partition(bulk(b""))
    return before, after


_GREETINGS: Final = {
    (version, clustered, is_master): _greetings(
        version, b"cluster" if clustered else b"standalone", b"master" if is_master else b"replica"
    )
    for version in (2, 3)
    for clustered in (False, True)
    for is_master in (False, True)
}


_command = partial(command, group=_GROUP)


@_command(
    "ping",
    -1,
    "fast",
    "Returns the server's liveliness response.",
    syntax="[message]",
    tips="request_policy:all_shards response_policy:all_succeeded",
    complexity="O(1)",
    traits={ALLOW_SUBSCRIBED, DISCOVERY, PROBE},
)
def ping(session: Session, args: list[bytes]) -> bytes:
    """Reply with PONG, or echo the argument."""
    if len(args) > 2:
        raise CommandError("ERR wrong number of arguments for 'ping' command")
    if session.in_subscriber_mode:
        return bulks([b"pong", args[1] if len(args) == 2 else b""])
    return bulk(args[1]) if len(args) == 2 else PONG


@_command("echo", 2, "fast", "Returns the given string.", syntax="message", direct="quiet", complexity="O(1)")
def echo(session: Session, args: list[bytes]) -> bytes:
    return bulk(args[1])


@_command(
    "auth",
    -2,
    "noscript loading stale fast no_auth allow_busy",
    "Authenticates the connection.",
    syntax="[username] password",
    direct="reload",
    complexity="O(N) for N passwords of the user",
    traits={ALLOW_PAUSED, SKIP_SLOWLOG},
)
def auth(session: Session, args: list[bytes]) -> bytes | None:
    """Authenticate: ``AUTH [username] password``."""
    if len(args) > 3:
        raise CommandError("ERR syntax error")
    users, name = session.server.users, args[1] if len(args) == 3 else DEFAULT.encode()
    if users.may_defer_login(session, args):
        return users.login_or_defer(session, name, args[-1], lambda: OK)
    if len(args) == 2 and users.default.user.nopass:
        raise CommandError(
            "ERR AUTH <password> called without any password configured for the default user. "
            "Are you sure your configuration is correct?"
        )
    users.authenticate(session, name, args[-1])
    return OK


@_command(
    "hello",
    -1,
    "noscript loading stale fast no_auth allow_busy",
    "Handshakes with the server.",
    since="6.0.0",
    syntax="[arguments={#protover [AUTH:username_password={username password}] [SETNAME:clientname]}]",
    direct="reload",
    complexity="O(1)",
)
def hello(session: Session, args: list[bytes]) -> bytes | None:
    """Choose the protocol version: ``HELLO [2|3 [AUTH user password] [SETNAME name]]``."""
    version = session.resp
    credentials: tuple[bytes, bytes] | None = None
    name: bytes | None = None
    if len(args) > 1:
        version = _VERSIONS.get(args[1]) or parse_int(args[1], "Protocol version is not an integer or out of range")
        if version not in (2, 3):
            raise CommandError("NOPROTO unsupported protocol version")
    i = 2
    while i < len(args):
        option = args[i].upper()
        remaining = len(args) - 1 - i
        if option == b"AUTH" and remaining >= 2:
            credentials = (args[i + 1], args[i + 2])
            i += 3
        elif option == b"SETNAME" and remaining >= 1:
            name = args[i + 1]
            check_name(name)
            i += 2
        else:
            option_name = args[i].decode("utf-8", "surrogateescape")
            raise CommandError(f"ERR Syntax error in HELLO option '{option_name}'")
    if credentials is not None:
        users = session.server.users
        if users.may_defer_login(session, args):
            return users.login_or_defer(session, *credentials, partial(_greet, session, version, name))
        users.authenticate(session, *credentials)
    if session.server.users.allows_probes(session):
        return _greet(session, version, name)
    if not session.server.users.are_known:
        raise CommandError(session.server.users.refusal_of(session))
    if not session.authenticated and session.server.sentinel.requires_auth:
        raise CommandError(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> "
            "option can be used to authenticate the client and select the RESP protocol version at the same time"
        )
    return _greet(session, version, name)


def _greet(session: Session, version: int, name: bytes | None) -> bytes:
    if name is not None:
        session.name = name
    session.resp = version
    # Pre-encoded: every client starts with HELLO, and short-lived pools send it often.
    greeting, rest = _GREETINGS[version, session.clustered, session.server.sentinel.master_of(session) is None]
    return greeting + integer(session.client_id) + rest + modules_reply(session)


@_command(
    "select",
    2,
    "loading stale fast",
    "Changes the selected database.",
    syntax="#index",
    direct="reload",
    databases=lambda request: request[1:],
    complexity="O(1)",
    traits={JOINS_BATCH, SELECTS_STORE},
)
def select(session: Session, args: list[bytes]) -> bytes | None:
    stores, name = session.server.cluster.stores, args[1]
    number = -1
    if stores is None or is_integer(name):
        number = parse_int(name)
        if stores is None or number not in session.keyspace.mapped:
            store = session.keyspace.by_index(number)
            if store is None:
                raise CommandError("ERR DB index is out of range")
            session.use_database(number, store)
            return OK
        name = session.keyspace.mapped[number].encode()
    if len(name) > STORE_NAME_MAX_BYTES:
        raise CommandError("ERR no such store")
    store_name = name.decode("utf-8", "replace")
    if _select_named(session, store_name, number):
        return OK

    def find_store(done: Callable[[bytes], None]) -> None:
        # Another node may have created the store before this node applied that change.
        stores.find(
            store_name,
            lambda failed: done(
                failed or (OK if _select_named(session, store_name, number) else error(f"ERR no such store '{store_name}'"))
            ),
        )

    session.later = find_store
    return None


def _select_named(session: Session, name: str, number: int) -> bool:
    keyspace = session.keyspace
    store = keyspace.named(name)
    if store is None and name in (f"db{index}" for index in range(1, keyspace.databases)):
        # A numbered store is created on first use.
        store = keyspace.by_name(name, create=True)
    if store is None:
        return False
    session.use_database(number, store)
    return True


@_command(
    "quit",
    -1,
    "noscript loading stale fast no_auth allow_busy",
    "Closes the connection.",
    complexity="O(1)",
    traits={ALLOW_SUBSCRIBED, RUNS_IN_MULTI},
)
def quit_(session: Session, args: list[bytes]) -> bytes:
    _unsubscribe(session)
    session.closing = True
    return OK


@_command(
    "reset",
    1,
    "noscript loading stale fast no_auth allow_busy",
    "Resets the connection.",
    since="6.2.0",
    complexity="O(N) for N subscriptions and watched keys",
    traits={ALLOW_SUBSCRIBED, RUNS_IN_MULTI},
)
def reset(session: Session, args: list[bytes]) -> bytes:
    _unsubscribe(session)
    session.reset()
    # A replica's stream continues.
    session.server.users.review(session)
    return simple(b"RESET")


def _unsubscribe(session: Session) -> None:
    """End all subscriptions, and hold the reply until no node counts them."""
    if session.channels:
        session.server.channels.leave_all(session)
        confirmed(session, b"")
