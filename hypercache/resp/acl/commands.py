"""ACL commands. The users are stored in `hypercache.resp.acl.users`."""

import re
import secrets
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError, ConfigurationError
from hypercache.resp.acl.account import DEFAULT, NODE
from hypercache.resp.acl.log import DEFAULT_COUNT
from hypercache.resp.acl.rules import line_of
from hypercache.resp.acl.users import Change
from hypercache.resp.arguments import parse_int
from hypercache.resp.metadata.categories import categories_in
from hypercache.resp.replies import OK, array, bulk, bulks, described, integer, nil, set_of, text
from hypercache.resp.table import Command, CommandFunction, command, container

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.acl.rules import Selector
    from hypercache.resp.acl.sources import Registry
    from hypercache.resp.session import Session

_CHANGE: Final = "hypercache.users"
_ADMIN: Final = "admin noscript loading stale"
_FLAGS: Final = "noscript loading stale"
_BITS_MAX: Final = 4096
_SPACE: Final = re.compile(rb"[\s\0]")


def _subcommand(
    name: str, arity: int, summary: str, flags: str = _ADMIN, since: str = "6.0.0", **more: Any
) -> Callable[[CommandFunction], Command]:
    return command(f"acl|{name}", arity, flags, summary, group="server", since=since, **more)


def _write_subcommand(name: str, summary: str, arity: int = -3, **more: Any) -> Callable[[CommandFunction], Command]:
    """Declare a command that changes users."""
    return command(f"acl|{name}", arity, _ADMIN, summary, group="server", since="6.0.0", **more)


def _check_count(args: list[bytes], max_args: int) -> None:
    if len(args) > max_args:
        subcommand = args[1].decode("utf-8", "surrogateescape")
        raise CommandError(f"ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try ACL HELP.")


@_write_subcommand(
    "setuser",
    "Creates and modifies an ACL user and its rules.",
    syntax="username [rule...]",
    complexity="O(N + C) for N rules and C connections, after a Raft commit",
)
def setuser(session: Session, args: list[bytes]) -> bytes | None:
    """Create or modify a user: ``SETUSER name [rule …]``."""
    if _SPACE.search(args[2]):
        raise CommandError("ERR Usernames can't contain spaces or null characters")
    try:
        name = args[2].decode()
    except UnicodeDecodeError:
        raise CommandError("ERR Usernames must be UTF-8") from None
    users = session.server.users
    return users.change(session, lambda: users.changed(name, args[3:]), names=(name,))


@_write_subcommand(
    "deluser",
    "Deletes ACL users, and terminates their connections.",
    syntax="username...",
    complexity="O(N * C) for N users and C connections, after a Raft commit",
)
def deluser(session: Session, args: list[bytes]) -> bytes | None:
    """Delete users and reply with the number deleted."""
    users = session.server.users
    names = dict.fromkeys(name.decode("utf-8", "replace") for name in args[2:])
    if DEFAULT in names:
        raise CommandError("ERR The 'default' user cannot be removed")
    deleted: list[str] = []

    def make() -> Registry:
        deleted[:] = [name for name in names if name in users.agreed]
        return users.without(deleted)

    return users.change(session, make, lambda: integer(len(deleted)))


@_subcommand(
    "getuser", 3, "Lists the ACL rules of a user.", syntax="username", direct="quiet", complexity="O(N) for N rules of the user"
)
def getuser(session: Session, args: list[bytes]) -> bytes:
    account = session.server.users.get(args[2])
    if account is None:
        return nil(session.resp)
    resp, user = session.resp, account.user
    return described(
        resp,
        {
            "flags": set_of(resp, [bulk(flag) for flag in user.flags()]),
            "passwords": bulks(user.passwords),
            **_selector_fields(user.root),
            "selectors": array([described(resp, _selector_fields(each) | _database_field(each)) for each in user.selectors]),
            **_database_field(user.root),
        },
    )


def _selector_fields(selector: Selector) -> dict[str, bytes]:
    return {
        "commands": bulk(selector.format_commands()),
        "keys": bulk(selector.format_keys()),
        "channels": bulk(selector.format_channels()),
    }


def _database_field(selector: Selector) -> dict[str, bytes]:
    """Return Valkey's field for a database rule. Without such a rule, the reply is that of Redis."""
    return {} if selector.databases is None else {"databases": bulk(selector.format_databases() if selector.databases else b"")}


@_subcommand("list", 2, "Dumps the effective rules in ACL file format.", direct="quiet", complexity="O(N) for N rules of all users")
def list_(session: Session, args: list[bytes]) -> bytes:
    return bulks([line_of(name, user) for name, user in session.server.users.all()])


@_subcommand("users", 2, "Lists all ACL users.", direct="quiet", complexity="O(N log N) for N users")
def users(session: Session, args: list[bytes]) -> bytes:
    return array([text(name) for name, _ in session.server.users.all()])


@_subcommand(
    "whoami", 2, "Returns the authenticated username of the current connection.", _FLAGS, direct="quiet", complexity="O(1)"
)
def whoami(session: Session, args: list[bytes]) -> bytes:
    return nil(session.resp) if session.account is NODE else text(session.account.name)


@_subcommand(
    "cat",
    -2,
    "Lists the ACL categories, or the commands inside a category.",
    _FLAGS,
    syntax="[categoryname]",
    direct="quiet",
    complexity="O(N) for N commands",
)
def cat(session: Session, args: list[bytes]) -> bytes:
    """List the categories, or the commands in one category."""
    _check_count(args, 3)
    if len(args) == 2:
        return array([text(category) for category in categories_in(session.server.table)])
    category = args[2].decode("utf-8", "surrogateescape")
    if category.lower() not in categories_in(session.server.table):
        raise CommandError(f"ERR Unknown category '{category[:128]}'")
    table = session.server.table.commands.values()
    entries = [each for entry in table for each in (entry, *entry.subcommands.values())]
    return array([text(each.name) for each in entries if category.lower() in each.categories])


@_subcommand(
    "genpass",
    -2,
    "Generates a pseudorandom, secure password that can be used to identify ACL users.",
    _FLAGS,
    syntax="[#bits]",
    direct="quiet",
    complexity="O(1)",
)
def genpass(session: Session, args: list[bytes]) -> bytes:
    """Generate a password: ``GENPASS [bits]``."""
    _check_count(args, 3)
    bits = parse_int(args[2]) if len(args) == 3 else 256
    if not 0 < bits <= _BITS_MAX:
        raise CommandError(
            f"ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {_BITS_MAX}"
        )
    digits = (bits + 3) // 4
    # The node's own RNG is reproducible, so it is unsuitable for passwords.
    return bulk(secrets.token_hex((digits + 1) // 2)[:digits].encode())


@_subcommand(
    "log",
    -2,
    "Lists recent security events generated due to ACL rules.",
    syntax="[operation=(#count|RESET)]",
    direct="quiet",
    complexity="O(N) for N returned entries",
)
def log(session: Session, args: list[bytes]) -> bytes:
    """List this node's recent ACL denials: ``LOG [count|RESET]``."""
    _check_count(args, 3)
    denials = session.server.users.denials
    if len(args) == 3 and args[2].upper() == b"RESET":
        denials.clear()
        return OK
    count = parse_int(args[2]) if len(args) == 3 else DEFAULT_COUNT
    return denials.format(session, max(0, count))


@_subcommand(
    "dryrun",
    -4,
    "Simulates the execution of a command by a user, without executing the command.",
    since="7.0.0",
    syntax="username command [arg...]",
    direct="quiet",
    complexity="O(N * P) for N keys and P patterns of the user",
)
def dryrun(session: Session, args: list[bytes]) -> bytes:
    """Check whether a user may run a command: ``DRYRUN name command [argument …]``."""
    server, request = session.server, args[3:]
    account = server.users.get(args[2])
    if account is None:
        raise CommandError(f"ERR User '{args[2].decode('utf-8', 'surrogateescape')}' not found")
    entry = server.table.resolve(request)
    if entry is None:
        raise CommandError(f"ERR Command '{request[0].decode('utf-8', 'surrogateescape')}' not found")
    if not entry.accepts(len(request)):
        raise CommandError(f"ERR wrong number of arguments for '{entry.name}' command")
    denial = None if account.permissions is None else account.permissions.denial(entry, request, session.store.name)
    refusal = "" if denial is None else denial.dry()
    return text(refusal) if refusal else OK


_NO_FILE: Final = (
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command "
    "and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis "
    "configuration."
)


@_write_subcommand(
    "load",
    "Reloads the rules from the configured ACL file.",
    2,
    complexity="O(N + C) for N rules and C connections, after a Raft commit",
)
def load(session: Session, args: list[bytes]) -> bytes | None:
    """Replace the users on all nodes with those in this node's ACL file."""
    users = session.server.users
    if users.file is None:
        raise CommandError(_NO_FILE)
    try:
        return users.load(session)
    except ConfigurationError as error:
        raise CommandError(f"ERR {error}; the users were not changed") from None


@_subcommand(
    "save",
    2,
    "Saves the effective ACL rules in the configured ACL file.",
    complexity="O(N) for N rules of all users, and a Raft commit",
)
def save(session: Session, args: list[bytes]) -> bytes | None:
    """Write the users to this node's ACL file."""
    users = session.server.users
    if users.file is None:
        raise CommandError(_NO_FILE)
    try:
        return users.save(session)
    except ConfigurationError as error:
        raise CommandError(f"ERR {error}") from None


def change_request(change: Change) -> list[bytes]:
    """Build the request that asks another node to commit a user change."""
    return [_CHANGE.encode(), msgspec.msgpack.encode(change)]


_command = partial(command, group="server")


@_command(
    _CHANGE,
    2,
    _ADMIN,
    "Commits a user change for another node.",
    between_nodes=True,
    cluster_wide=True,
)
def change_users(session: Session, args: list[bytes]) -> None:
    """Commit a user change through Raft, unless a conflicting change was committed first."""
    committer = session.server.users.committer
    if committer is None:
        raise CommandError("ERR this node is not in the Raft group, which stores the users")
    try:
        change = msgspec.msgpack.decode(args[1], type=Change)
    except msgspec.MsgspecError, UnicodeDecodeError:
        raise CommandError("ERR malformed user change") from None
    session.later = partial(committer.change, change, _raise_stale)


def _raise_stale() -> Change:
    raise CommandError("STALE a conflicting user change was committed first")


acl = container(
    "acl",
    "A container for Access List Control commands.",
    (setuser, deluser, getuser, list_, users, whoami, cat, genpass, log, dryrun, load, save),
    group="server",
    since="6.0.0",
    cluster_wide=True,
    usage=(
        "CAT [<category>]",
        "    List all commands that belong to <category>, or all command categories",
        "    when no category is specified.",
        "DELUSER <username> [<username> ...]",
        "    Delete a list of users.",
        "DRYRUN <username> <command> [<arg> ...]",
        "    Returns whether the user can execute the given command without executing the command.",
        "GETUSER <username>",
        "    Get the user's details.",
        "GENPASS [<bits>]",
        "    Generate a secure 256-bit user password. The optional `bits` argument can",
        "    be used to specify a different size.",
        "LIST",
        "    Show users details in config file format.",
        "LOAD",
        "    Reload users from the ACL file.",
        "LOG [<count> | RESET]",
        "    Show the ACL log entries.",
        "SAVE",
        "    Save the current config to the ACL file.",
        "SETUSER <username> <attribute> [<attribute> ...]",
        "    Create or modify a user with the specified attributes.",
        "USERS",
        "    List all the registered usernames.",
        "WHOAMI",
        "    Return the current connection username.",
    ),
)
