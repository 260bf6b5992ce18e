"""CLIENT commands."""

from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp import session as modes
from hypercache.resp.arguments import parse_int
from hypercache.resp.commands.server.client_filters import FILTER_SYNTAX, flags_of, matching_clients, whole_user
from hypercache.resp.execution.confirmation import confirmed
from hypercache.resp.execution.import_source import NOT_IMPORTING
from hypercache.resp.metadata.traits import ALLOW_PAUSED, DISCOVERY
from hypercache.resp.pubsub.channels import CHANNEL, PATTERN, SHARD
from hypercache.resp.pubsub.tracking_commands import (
    client_caching,
    client_command,
    client_getredir,
    client_tracking,
    client_trackinginfo,
    redirect_of,
)
from hypercache.resp.replies import OK, ONE, ZERO, bulk, error, integer, nil, request_parts, verbatim
from hypercache.resp.table import container

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import Client
    from hypercache.resp.session import Session

_VISIBLE: Final = bytes(range(0x21, 0x7F))
"""The characters of client and library names."""

_HELP: Final = (
    "CACHING (YES|NO)",
    "    Enable/disable tracking of the keys for next command in OPTIN/OPTOUT modes.",
    "CAPA <capability> [<capability> ...]",
    "    Declare what the client supports. REDIRECT is the only known capability.",
    "GETNAME",
    "    Return the name of the current connection.",
    "GETREDIR",
    "    Return the client ID we are redirecting to when tracking is enabled.",
    "ID",
    "    Return the ID of the current connection.",
    "INFO",
    "    Return information about the current client connection.",
    "KILL <ip:port>",
    "    Kill connection made from <ip:port>.",
    "KILL <filter> <value> [<filter> <value> ...]",
    "    Kill the connections that match all filters. NOT-<filter> negates a filter, except the last three:",
    "    * ID <client-id> [<client-id> ...]",
    "    * ADDR <ip:port>, LADDR <ip:port>, IP <ip>",
    "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
    "    * USER <username>, NAME <name>, LIB-NAME <name>, LIB-VER <version>",
    "    * DB <number>, FLAGS <letters>, CAPA <letters>",
    "    * MAXAGE <seconds>, IDLE <seconds>, SKIPME (YES|NO)",
    "LIST [<filter> <value> ...]",
    "    Return information about the connections that match the filters of KILL.",
    "NO-EVICT (ON|OFF)",
    "    Accepted, but clients are never evicted.",
    "IMPORT-SOURCE (ON|OFF)",
    "    Let this client see expired keys while import-mode is on.",
    "NO-TOUCH (ON|OFF)",
    "    Stop this client's commands from updating LRU/LFU state.",
    "PAUSE <timeout> [WRITE|ALL]",
    "    Suspend all, or just write, clients for <timeout> milliseconds.",
    "REPLY (ON|OFF|SKIP)",
    "    Control the replies sent to the current connection.",
    "SETINFO (LIB-NAME|LIB-VER) <value>",
    "    Name the client library.",
    "SETNAME <name>",
    "    Assign the name <name> to the current connection.",
    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]",
    "         [OPTIN] [OPTOUT] [NOLOOP]",
    "    Control server assisted client side caching.",
    "TRACKINGINFO",
    "    Report tracking status for the current connection.",
    "UNPAUSE",
    "    Stop the current client pause, resuming traffic.",
)
_FLAGS: Final = "noscript loading stale"
_ADMIN: Final = f"admin {_FLAGS}"


def check_name(name: bytes) -> None:
    """Raise CommandError for a client name with spaces, line breaks or other characters that would break CLIENT LIST."""
    if name.strip(_VISIBLE):
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")


def describe(client: Client, asked: Sequence[bytes] = ()) -> str:
    """Return a client's CLIENT LIST line. ``asked`` is the current request if the client describes itself."""
    session = client.session
    now = session.keyspace.now_ms
    conn = client.describe()
    subs = session.listens
    queued_bytes = 0 if session.transaction is None else session.transaction.used_bytes
    return (
        f"id={session.client_id} addr={conn['addr']} laddr={conn['laddr']} fd={conn['fd']} name={session.name.decode()} "
        f"age={(now - session.connected_ms) // 1000} idle={max(0, now - session.last_ms) // 1000} flags={flags_of(session)} "
        f"db={session.keyspace.index_of(session.store)} sub={subs[CHANNEL]} psub={subs[PATTERN]} ssub={subs[SHARD]} "
        f"multi={-1 if session.transaction is None else len(session.transaction.queued)} "
        f"watch={len(session.watched)} qbuf={sum(map(len, request_parts(asked))) if asked else conn['qbuf']} "
        f"qbuf-free=0 argv-mem=0 multi-mem={queued_bytes} rbs=0 rbp=0 obl=0 "
        f"oll={conn['oll']} omem={conn['omem']} tot-mem={conn['tot-mem']} events={conn['events']} cmd={session.last_command} "
        f"user={session.account.name} redir={redirect_of(session)} resp={session.resp} "
        f"lib-name={session.library_name.decode()} lib-ver={session.library_version.decode()} "
        f"capa={session.capabilities} tot-cmds={session.commands}\n"
    )


@client_command("id", 2, "Returns the unique client ID of the connection.", "5.0.0", direct="quiet", complexity="O(1)")
def client_id(session: Session, args: list[bytes]) -> bytes:
    return integer(session.client_id)


@client_command("getname", 2, "Returns the name of the connection.", "2.6.9", direct="quiet", complexity="O(1)")
def client_getname(session: Session, args: list[bytes]) -> bytes:
    return bulk(session.name) if session.name else nil(session.resp)


@client_command(
    "setname",
    3,
    "Sets the connection name.",
    "2.6.9",
    syntax="connection-name",
    direct="quiet",
    complexity="O(1)",
    traits={DISCOVERY},
)
def client_setname(session: Session, args: list[bytes]) -> bytes:
    check_name(args[2])
    session.name = args[2]
    return OK


@client_command(
    "setinfo",
    4,
    "Sets information specific to the client or connection.",
    "7.2.0",
    syntax="attr=(LIB-NAME:libname|LIB-VER:libver)",
    direct="quiet",
    complexity="O(1)",
    traits={DISCOVERY},
)
def client_setinfo(session: Session, args: list[bytes]) -> bytes:
    attribute = args[2].upper()
    if args[3].strip(_VISIBLE):
        raise CommandError(f"ERR {args[2].decode(errors='replace').lower()} cannot contain spaces, newlines or special characters.")
    if attribute == b"LIB-NAME":
        session.library_name = args[3]
    elif attribute == b"LIB-VER":
        session.library_version = args[3]
    else:
        raise CommandError(f"ERR Unrecognized option '{args[2].decode(errors='replace')}'")
    return OK


@client_command(
    "capa", -3, "Declares capabilities of the client.", "8.0.0", syntax="capability...", complexity="O(1)", direct="quiet"
)
def client_capa(session: Session, args: list[bytes]) -> bytes:
    """Record capabilities. Unknown ones are ignored, so that newer clients can connect."""
    if b"redirect" in map(bytes.lower, args[2:]):
        session.capabilities = "r"
    return OK


@client_command(
    "info",
    2,
    "Returns information about the connection.",
    "6.2.0",
    tips="nondeterministic_output",
    direct="reload",
    complexity="O(1)",
)
def client_info(session: Session, args: list[bytes]) -> bytes:
    client = session.server.clients.get(session.client_id)
    return verbatim(session.resp, describe(client, args) if client is not None and client.session is session else "")


@client_command(
    "list",
    -2,
    "Lists open connections.",
    flags=_ADMIN,
    syntax=FILTER_SYNTAX,
    tips="nondeterministic_output",
    direct="reload",
    complexity="O(N) for N connections, or for N given IDs",
)
def client_list(session: Session, args: list[bytes]) -> bytes:
    chosen = matching_clients(session, args[2:], kills=False)
    lines = [describe(client, args if client.session is session else ()) for client in chosen]
    return verbatim(session.resp, "".join(lines))


@client_command(
    "kill",
    -3,
    "Terminates open connections.",
    flags=_ADMIN,
    syntax=f"filter=(ip:port|new-format={{{FILTER_SYNTAX}}})",
    complexity="O(N) for N connections, or for N given IDs",
)
def client_kill(session: Session, args: list[bytes]) -> bytes | None:
    """Close connections by address or by filters."""
    if len(args) == 3:
        address = args[2].decode(errors="replace")
        matches = [client for client in session.server.clients if client.describe()["addr"] == address]
        if not matches:
            raise CommandError("ERR No such client")
        return _kill(session, matches, OK)
    matches = matching_clients(session, args[2:], kills=True)
    if (account := whole_user(session, args[2:])) is not None:
        session.server.users.on_disconnect(account)
    return _kill(session, matches, integer(len(matches)))


def _kill(session: Session, clients: list[Client], reply: bytes) -> bytes | None:
    """Close clients. The reply waits until no node counts their subscriptions."""
    has_subscribers = any(client.session.channels for client in clients)
    for client in clients:
        if client.session is session:
            session.closing = True
        else:
            client.kill()
    return confirmed(session, reply) if has_subscribers else reply


@client_command(
    "pause",
    -3,
    "Suspends commands processing.",
    "3.0.0",
    _ADMIN,
    syntax="#timeout [mode=(WRITE|ALL)]",
    complexity="O(1)",
    traits={ALLOW_PAUSED},
)
def client_pause(session: Session, args: list[bytes]) -> bytes:
    """Pause all commands, or only writes, for a number of milliseconds."""
    timeout_ms, writes_only = parse_pause(args)
    session.server.admission.pause(session.keyspace.now_ms, timeout_ms, writes_only=writes_only)
    return OK


def parse_pause(args: list[bytes]) -> tuple[int, bool]:
    """Return the milliseconds of a CLIENT PAUSE, and whether it affects only writes. Raises CommandError."""
    timeout = parse_int(args[2], "timeout is not an integer or out of range")
    if timeout < 0:
        raise CommandError("ERR timeout is negative")
    mode = args[3].upper() if len(args) == 4 else b"ALL"
    if len(args) > 4:
        raise CommandError("ERR syntax error")
    if mode not in (b"WRITE", b"ALL"):
        raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    return timeout, mode == b"WRITE"


@client_command(
    "unpause", 2, "Resumes processing commands from paused clients.", "6.2.0", _ADMIN, complexity="O(1)", traits={ALLOW_PAUSED}
)
def client_unpause(session: Session, args: list[bytes]) -> bytes:
    session.server.admission.pause_until_ms = 0
    return OK


@client_command(
    "reply", 3, "Instructs the server whether to reply to commands.", "3.2.0", syntax="on_off_skip=(ON|OFF|SKIP)", complexity="O(1)"
)
def client_reply(session: Session, args: list[bytes]) -> bytes:
    mode = args[2].lower()
    if mode == b"on":
        session.reply_mode = modes.REPLY_ON
    elif mode == b"off":
        session.reply_mode = modes.REPLY_OFF
    elif mode == b"skip":
        if session.reply_mode != modes.REPLY_OFF:
            session.reply_mode = modes.REPLY_SKIP_NEXT
    else:
        raise CommandError("ERR syntax error")
    return OK


def _switch(argument: bytes) -> bool:
    if argument.lower() not in (b"on", b"off"):
        raise CommandError("ERR syntax error")
    return argument.lower() == b"on"


@client_command(
    "no-evict",
    3,
    "Sets the client eviction mode of the connection.",
    "7.0.0",
    _ADMIN,
    syntax="enabled=(ON|OFF)",
    direct="quiet",
    complexity="O(1)",
)
def client_no_evict(session: Session, args: list[bytes]) -> bytes:
    """Record the flag. Clients are never evicted for memory anyway."""
    session.no_evict = _switch(args[2])
    return OK


@client_command(
    "no-touch",
    3,
    "Controls whether commands sent by the client affect the LRU/LFU of accessed keys.",
    "7.2.0",
    syntax="enabled=(ON|OFF)",
    complexity="O(1)",
)
def client_no_touch(session: Session, args: list[bytes]) -> bytes:
    session.no_touch = _switch(args[2])
    return OK


@client_command(
    "import-source",
    3,
    "Marks the client as an importer, which sees expired keys in import mode.",
    "8.1.0",
    syntax="enabled=(ON|OFF)",
    complexity="O(1)",
)
def client_import_source(session: Session, args: list[bytes]) -> bytes:
    if not session.keyspace.importing and args[2].upper() != b"OFF":
        raise CommandError(NOT_IMPORTING)
    session.import_source = _switch(args[2])
    return OK


@client_command(
    "unblock",
    -3,
    "Unblocks a client blocked by a blocking command from a different connection.",
    "5.0.0",
    _ADMIN,
    syntax="#client-id [timeout_error=(TIMEOUT|ERROR)]",
    complexity="O(1)",
)
def client_unblock(session: Session, args: list[bytes]) -> bytes | None:
    """Unblock a client with a timeout reply or an error. Replies with 1 if it was blocked."""
    number = parse_int(args[2])
    if len(args) > 4 or (len(args) == 4 and args[3].upper() not in (b"TIMEOUT", b"ERROR")):
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    client = session.server.clients.get(number)
    waiter = None if client is None else client.session.blocked
    if waiter is None:
        return ZERO
    by_error = len(args) == 4 and args[3].upper() == b"ERROR"
    reply = error("UNBLOCKED client unblocked via CLIENT UNBLOCK") if by_error else b""

    def start(done: Callable[[bytes], None]) -> None:
        waiter.unblock(reply, lambda is_unblocked: done(ONE if is_unblocked else ZERO))

    if waiter.trying:
        # Only the primary of its keys knows whether it has been served.
        if session.late_replies is not None:
            return session.late_replies.add(start)
        if session.current_request is args:
            session.later = start
            return None
    if session.current_request is args:
        waiter.end(reply)
    else:
        # Neither that client nor the log may see half of a transaction.
        waiter.end_after_command(reply)
    return ONE


client = container(
    "client",
    "A container for client connection commands.",
    (
        client_id,
        client_getname,
        client_setname,
        client_setinfo,
        client_capa,
        client_info,
        client_list,
        client_kill,
        client_pause,
        client_unpause,
        client_reply,
        client_no_evict,
        client_no_touch,
        client_import_source,
        client_caching,
        client_getredir,
        client_trackinginfo,
        client_tracking,
        client_unblock,
    ),
    flags=_FLAGS,
    group="connection",
    since="2.4.0",
    usage=_HELP,
    usage_since="5.0.0",
    usage_flags=_FLAGS,
)
