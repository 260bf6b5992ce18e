"""Server commands: INFO, CONFIG, COMMAND and TIME."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.releases import USER_SOURCES_LEVEL, describe_level
from hypercache.resp.acl.sources import PASSWORD_NAMES
from hypercache.resp.commands.server.command import COMMAND_SUBCOMMANDS, command_info_command
from hypercache.resp.commands.server.info import info_text
from hypercache.resp.execution.confirmation import confirmed
from hypercache.resp.glob import Glob
from hypercache.resp.metadata.traits import PROBE
from hypercache.resp.replies import OK, bulk, bulks, mapping, text, verbatim
from hypercache.resp.table import command, container

if TYPE_CHECKING:
    from hypercache.resp.session import Session

_GROUP: Final = "server"
_ADMIN: Final = "admin noscript loading stale"


_command = partial(command, group=_GROUP)


@_command(
    "info",
    -1,
    "loading stale",
    "Returns information and statistics about the server.",
    belongs="dangerous",
    syntax="[section...]",
    tips="request_policy:all_shards response_policy:special nondeterministic_output",
    direct="quiet",
    complexity="O(S + N + C) for S stores, N clients, and C commands in the statistics sections",
    traits={PROBE},
)
def info(session: Session, args: list[bytes]) -> bytes:
    """Reply with the default or the named INFO sections."""
    wanted = {arg.lower().decode(errors="replace") for arg in args[1:]} or {"default"}
    return verbatim(session.resp, info_text(session, wanted))


@_command(
    "time",
    1,
    "loading stale fast",
    "Returns the server time.",
    since="2.6.0",
    tips="nondeterministic_output",
    direct="quiet",
    complexity="O(1)",
)
def time(session: Session, args: list[bytes]) -> bytes:
    seconds, microseconds = divmod(session.server.microseconds(), 1_000_000)
    return bulks((b"%d" % seconds, b"%d" % microseconds))


@_command(
    "config|get",
    -3,
    _ADMIN,
    "Returns the effective values of parameters.",
    since="2.0.0",
    syntax="parameter={parameter}...",
    direct="quiet",
    complexity="O(N * P) for N parameters and P patterns",
)
def config_get(session: Session, args: list[bytes]) -> bytes:
    """Reply with the settings whose names match any of the patterns."""
    parameters = session.server.config.parameters.all()
    # A name requested literally is echoed in the client's spelling.
    requested = {arg.lower(): arg for arg in args[2:]}
    if len(args) == 3 and args[2].replace(b"-", b"").isalnum():
        # The common case: a single name without wildcards.
        name = args[2].lower().decode()
        found = [name] if name in parameters else []
    else:
        patterns = [Glob(arg) for arg in requested]
        found = [name for name in parameters if any(pattern.matches(name.encode()) for pattern in patterns)]
    chosen = [(bulk(requested.get(name.encode(), name.encode())), text(parameters[name].read())) for name in sorted(found)]
    return mapping(session.resp, chosen)


@_command(
    "config|set",
    -4,
    _ADMIN,
    "Sets parameters in-flight.",
    since="2.0.0",
    syntax="parameter_value={parameter value}...",
    tips="request_policy:all_nodes response_policy:all_succeeded",
    direct="reload",
    complexity="O(N) for N parameters",
)
def config_set(session: Session, args: list[bytes]) -> bytes | None:
    """Change parameters atomically: the cluster-wide ones on all nodes, and the others on this one."""
    if len(args) % 2:
        raise CommandError("ERR syntax error")
    words = [arg.decode("utf-8", "surrogateescape") for arg in args[2:]]
    pairs = list(zip(words[::2], words[1::2], strict=True))
    passwords = _passwords_in(session, args)
    others = [(name, value) for name, value in pairs if name.lower() not in passwords]
    session.server.config.parameters.set_all(others)
    overrides = session.server.cluster.overrides
    is_shared = overrides is not None and overrides.share([name for name, _ in others])
    if passwords:
        return session.server.users.set_passwords(session, passwords)
    return confirmed(session, OK) if is_shared else OK


def _passwords_in(session: Session, args: list[bytes]) -> dict[str, bytes]:
    """Return the passwords in CONFIG SET by name. Raises CommandError if they cannot be set now."""
    users, passwords = session.server.users, {}
    for word, value in zip(args[2::2], args[3::2], strict=True):
        name = word.lower().decode("utf-8", "replace")
        if name not in PASSWORD_NAMES:
            continue
        failed = f"ERR CONFIG SET failed (possibly related to argument '{name}')"
        if name in passwords:
            raise CommandError(f"{failed} - duplicate parameter")
        if not users.may_set_passwords:
            raise CommandError(f"{failed} - that requires {describe_level(USER_SOURCES_LEVEL)}; use ACL SETUSER default")
        if users.committer is not None and session.current_request is not args:
            raise CommandError(f"{failed} - it waits for the cluster, which a transaction cannot")
        passwords[name] = value
    return passwords


@_command("config|resetstat", 2, _ADMIN, "Resets the server's statistics.", since="2.0.0", complexity="O(N) for N commands")
def config_resetstat(session: Session, args: list[bytes]) -> bytes:
    server = session.server
    server.stats.settle()
    server.table.reset_counters()
    server.stats.commands_processed = server.stats.error_replies = server.stats.protocol_errors = (
        server.scripting.scripts.evicted
    ) = 0
    server.stats.throttled_writes = 0
    server.stats.errors.clear()
    if server.stats.loop is not None:
        server.stats.loop.clear()
    server.users.denials.counts.clear()
    server.clients.reset_counters()
    server.keyspace.defragmenter.reset_counters()
    for store in session.keyspace.all_stores():
        store.hits = store.misses = store.expired = store.expired_copies = store.expired_fields = store.evicted = 0
    return OK


@_command("config|rewrite", 2, _ADMIN, "Persists the configuration to file.", since="2.8.0", complexity="O(1)")
def config_rewrite(session: Session, args: list[bytes]) -> bytes:
    """Refuse: the configuration file, including its comments, belongs to the operator."""
    raise CommandError("ERR The server does not rewrite its configuration file; put the setting into it")


config = container(
    "config",
    "A container for server configuration commands.",
    (config_get, config_set, config_resetstat, config_rewrite),
    flags=_ADMIN,
    group=_GROUP,
    since="2.0.0",
    usage=(
        "GET <pattern>",
        "    Return parameters matching the glob-like <pattern> and their values.",
        "SET <directive> <value>",
        "    Set the configuration <directive> to <value>.",
        "RESETSTAT",
        "    Reset statistics reported by the INFO command.",
    ),
    usage_since="5.0.0",
)


@_command(
    "command",
    -1,
    "loading stale",
    "Returns detailed information about all commands.",
    since="2.8.13",
    belongs="connection",
    subcommands=COMMAND_SUBCOMMANDS,
    tips="nondeterministic_output_order",
    complexity="O(N) for N commands",
)
def command_command(session: Session, args: list[bytes]) -> bytes | None:
    """Reply as COMMAND INFO does for all commands."""
    return command_info_command.function(session, args)
