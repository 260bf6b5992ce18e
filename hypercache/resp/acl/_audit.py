"""Builds the events of the audit log, and passes them to its subscribers."""

import re
from datetime import UTC, datetime
from functools import cached_property
from itertools import accumulate, takewhile
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from hypercache.listeners import Listeners
from hypercache.masking import MASK, masked, without_tokens
from hypercache.resp._client_identity import ClientIdentity, identify
from hypercache.resp.acl.account import DEFAULT
from hypercache.resp.metadata.traits import AUDITED, SKIP_AUDIT

if TYPE_CHECKING:
    from collections.abc import Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

LOGIN: Final = "login"
LOGIN_FAILED: Final = "login-failed"
EXPIRED: Final = "expired"
DENIED: Final = "denied"
COMMAND: Final = "command"
RELOAD: Final = "reload"
DROPPED: Final = "dropped"
CHANGES: Final = (COMMAND, RELOAD)
"""The administrative events, which others must not displace."""

OK: Final = "ok"
FAILED: Final = "failed"
DISCARDED: Final = "discarded"
UNKNOWN: Final = "unknown"
PENDING: Final = "pending"

_TEXT_MAX_COUNT: Final = 256
"""The characters of a name or a reason that are kept."""

_RULE_MAX_COUNT: Final = 8192
"""The same for a rule of ACL SETUSER."""

_ARGUMENTS_MAX_BYTES: Final = 256 * 1024
REDACTED: Final = MASK
_ERROR_CODE: Final = re.compile(rb"-([A-Z]{1,20})\b")
_MAY_HAVE_RUN: Final = re.compile(
    rb"-(UNKNOWN|IOERR|ERR internal error|TRYAGAIN the flush is incomplete|.*may (not be durable|still take effect))"
)

_PERMISSION: Final = re.compile(
    rb"[-+~%&(].*|db=.*|(|on|off|nopass|nocommands|clearselectors|(skip-)?sanitize-payload"
    rb"|reset(|pass|keys|channels|dbs)|all(keys|channels|commands|dbs))\)?",
    re.IGNORECASE | re.DOTALL,
)
"""The rules of ACL SETUSER that are shown. Anything else may be a mistyped password."""

_PASSWORD: Final = re.compile(rb"(?:^|[\s(])[<>#!]")
_NONE: Final = slice(0)
_FIRST: Final = slice(1)
_SHOWN: Final = {
    "config|set": slice(0, None, 2),
    **dict.fromkeys(("function|load", "function|restore"), _NONE),
    **dict.fromkeys(("client|pause", "migrate", "replicaof", "slaveof", "swapdb"), slice(3)),
    **dict.fromkeys(("acl|deluser", "client|kill", "hypercache.node", "hypercache.remote", "hypercache.store"), slice(None)),
}
"""The arguments that hold no secret and no value, by command or container. For other commands, that is only the first."""


class AuditEvent(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One line of the audit log (docs/reference/audit-log.md). Fields that do not apply are empty.

    Attributes:
        time: in ISO 8601, with milliseconds, in UTC.
        node: the name of the node or proxy that reports the event.
        event: the kind of event, such as ``login``, ``denied`` or ``command``.
        address: the client's ``host:port``.
        client: the client's id in CLIENT LIST.
        user: the ACL user.
        subject: the person or service behind the user, such as the ``sub`` of a token.
        authenticator: what has accepted a login: an authenticator's name, ``password`` or ``certificate``.
        command: the name of an administrative command.
        arguments: the command's arguments without secrets and values, or the names of reloaded settings.
        store: the store of a command that writes.
        object: the command, key, channel or database that was denied.
        context: ``multi``, ``lua`` or ``dashboard``, if the command came from there.
        reason: why a login, a command or a reload was refused.
        count: the number of events that this one stands for, if events were merged or dropped.
    """

    time: str
    node: str
    event: str
    address: str = ""
    client: int = 0
    user: str = ""
    subject: str = ""
    authenticator: str = ""
    command: str = ""
    arguments: tuple[str, ...] = ()
    store: str = ""
    object: str = ""
    context: str = ""
    reason: str = ""
    count: int = 0
    until: str = ""
    outcome: str = ""
    error: str = ""
    omitted: int = 0
    via: str = ""


def is_audited(entry: Command) -> bool:
    """Return whether a command is administrative."""
    is_admin = "admin" in entry.categories and SKIP_AUDIT not in entry.traits
    return is_admin or bool(entry.flushes) or AUDITED in entry.traits or _changes_definitions(entry)


def _changes_definitions(entry: Command) -> bool:
    """Return whether a command is like FT.CREATE. Its first argument is a name."""
    return entry.cluster_wide and "write" in entry.flags


def shown(text: bytes | str, limit: int = _TEXT_MAX_COUNT) -> str:
    """Return a user's text with a limited length, without tokens, and with escapes for what is not Unicode."""
    start = text[: 4 * limit]
    encoded = start if isinstance(start, bytes) else start.encode(errors="backslashreplace")
    clean = without_tokens(encoded).decode(errors="backslashreplace")
    return clean if len(clean) <= limit else f"{clean[:limit]}…"


def outcome_of(reply: bytes) -> dict[str, str]:
    """Return the fields for a command's reply. Of an error, only the code is kept, because the text may quote a secret."""
    if not reply.startswith(b"-"):
        return {"outcome": OK}
    code = _ERROR_CODE.match(reply)
    return {"outcome": UNKNOWN if _MAY_HAVE_RUN.match(reply) else FAILED, "error": code[1].decode() if code else "ERR"}


class Audit:
    """The source of a process's audit events. Without subscribers it builds none."""

    def __init__(self, server: ServerContext) -> None:
        self._server = server
        self.node = ""  # the name of the process
        self.clock: IReactorTime | None = None  # without it, no command is reported as pending
        self.on_event: Listeners[[AuditEvent]] = Listeners()
        self.dropped = 0  # the events that the audit file lacks

    @cached_property
    def command_names(self) -> frozenset[str]:
        """The commands that are reported if a client sends them. An internal command may carry an administrative one."""
        entries = (each for entry in self._server.table.commands.values() for each in (entry, *entry.subcommands.values()))
        return frozenset(each.name for each in entries if is_audited(each) or each.between_nodes)

    def is_user(self, name: str) -> bool:
        """Return whether an ACL user exists."""
        return name == DEFAULT or name in self._server.users.agreed

    def event(self, kind: str, **fields: Any) -> AuditEvent:
        """Return an event with the current time."""
        now = datetime.fromtimestamp(self._server.microseconds() / 1e6, UTC)
        return AuditEvent(time=now.isoformat(timespec="milliseconds"), node=self.node, event=kind, **fields)

    def command_event(self, entry: Command, request: list[bytes], store: str, context: str) -> AuditEvent:
        """Return the event of an administrative command, without its client and its outcome."""
        arguments, omitted = _arguments(entry, request)
        store = shown(store) if "write" in entry.flags else ""
        return self.event(COMMAND, command=entry.name, arguments=arguments, omitted=omitted, store=store, context=context)

    def record(self, session: Session, kind: str, **texts: bytes | str) -> None:
        """Report an event of a session. ``texts`` are further fields, or replace those of its login."""
        if self.on_event:
            self.report(session, self.event(kind), None, **texts)

    def report(self, session: Session, event: AuditEvent, known: ClientIdentity | None = None, /, **texts: bytes | str) -> None:
        """Like `record`, for an event that has been built. ``known`` is the session's identity at the time of the event."""

        def complete(client: ClientIdentity) -> None:
            address = client.address.removeprefix("?:0")
            given = {"address": address, "user": client.user, "subject": client.subject, "via": client.member, **texts}
            self.on_event(replace(event, client=client.client_id, **{name: shown(text) for name, text in given.items()}))

        identify(session, complete, known)

    def record_reload(self, applied: Sequence[str], refused: Sequence[str]) -> None:
        """Report the names of the settings that a reload has changed, and of those that it could not change."""
        for names, outcome in ((applied, OK), (refused, FAILED)):
            if names:
                self.on_event(self.event(RELOAD, arguments=tuple(names), outcome=outcome))

    def record_invalid_reload(self) -> None:
        """Report a reload whose settings are invalid. The error is left out, because it may quote a value."""
        self.on_event(self.event(RELOAD, reason="the settings are invalid", outcome=FAILED))


def _arguments(entry: Command, request: Sequence[bytes]) -> tuple[tuple[str, ...], int]:
    """Return the arguments to show, and how many in their middle are left out. The last rules of a user decide, so they stay."""
    container, _, subcommand = entry.name.partition("|")
    given, has_rules = request[2 if subcommand else 1 :], entry.name == "acl|setuser"
    if entry.name == "config|set" and len(request) % 2:
        # Names and values are not where they belong.
        return (), 0
    if not has_rules:
        default = _FIRST if (entry.built_in or _changes_definitions(entry)) and not entry.between_nodes else _NONE
        given = given[_SHOWN.get(entry.name) or _SHOWN.get(container, default)]
    head = _fitting(given)
    tail = _fitting(given[len(head) :][::-1])[::-1]
    kept = [*head, *tail]
    texts = [*map(_name, kept[:1]), *map(_rule if has_rules else _name, kept[1:])]
    return tuple(texts), len(given) - len(kept)


def _fitting(arguments: Sequence[bytes]) -> Sequence[bytes]:
    """Return the leading arguments that fit into half of `_ARGUMENTS_MAX_BYTES`. Each takes 3 more bytes in JSON."""
    sizes = accumulate(min(len(each), _RULE_MAX_COUNT) + 3 for each in arguments)
    return arguments[: sum(1 for _ in takewhile(lambda size: size <= _ARGUMENTS_MAX_BYTES // 2, sizes))]


def _rule(rule: bytes) -> str:
    if not _PERMISSION.fullmatch(rule) or _PASSWORD.search(rule):
        return REDACTED
    if len(rule) <= _RULE_MAX_COUNT:
        return shown(rule, _RULE_MAX_COUNT)
    # A selector has its own rules. Its end is shown from a space on, so that it cannot begin within a token.
    half = _RULE_MAX_COUNT // 2
    return f"{shown(rule, half)} {shown(rule[-half:].partition(b' ')[2], half)}"


def _name(argument: bytes) -> str:
    """Return an argument that should be a name. With wrong quotes it is several arguments, of which one may be a secret."""
    return (
        REDACTED
        if _PASSWORD.search(argument) or len(argument.split(None, 1)) > 1
        else shown(masked(argument.decode(errors="replace")))
    )
