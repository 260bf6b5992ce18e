"""Builds the events of the audit log, and passes them to its subscribers."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.listeners import Listeners
from hypercache.masking import masked
from hypercache.resp.acl.account import NODE
from hypercache.resp.commands.server.transactions import selected_store
from hypercache.resp.metadata.traits import AUDITED, SKIP_AUDIT

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

LOGIN: Final = "login"
LOGIN_FAILED: Final = "login-failed"
EXPIRED: Final = "expired"
DENIED: Final = "denied"
COMMAND: Final = "command"
DROPPED: Final = "dropped"

_TEXT_MAX_COUNT: Final = 256
"""The characters of a name or a reason that are kept."""

_ARGUMENTS_MAX_COUNT: Final = 32
REDACTED: Final = "(redacted)"
_TOKEN: Final = re.compile(r"eyJ[\w-]{10}\S*")
"""A JSON Web Token, which a client may send in the wrong place."""

_PERMISSION: Final = re.compile(
    rb"[-+~%&(].*|db=.*|on|off|nopass|nocommands|clearselectors|reset(|pass|keys|channels|dbs)|all(keys|channels|commands|dbs)",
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
    """One line of the audit log. docs/guide/authentication.md describes the fields. Those that do not apply are empty."""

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


def is_audited(entry: Command) -> bool:
    """Return whether a command is administrative."""
    is_admin = "admin" in entry.categories and SKIP_AUDIT not in entry.traits
    return is_admin or bool(entry.flushes) or AUDITED in entry.traits or _changes_definitions(entry)


def _changes_definitions(entry: Command) -> bool:
    """Return whether a command is like FT.CREATE. Its first argument is a name."""
    return entry.cluster_wide and "write" in entry.flags


def shown(text: bytes | str) -> str:
    """Return a user's text with a limited length, without tokens, and with escapes for what is not Unicode."""
    start = text[: 4 * _TEXT_MAX_COUNT]
    encoded = start if isinstance(start, bytes) else start.encode(errors="backslashreplace")
    clean = _TOKEN.sub(REDACTED, encoded.decode(errors="backslashreplace"))
    return clean if len(clean) <= _TEXT_MAX_COUNT else f"{clean[:_TEXT_MAX_COUNT]}…"


class Audit:
    """The source of a process's audit events. Without subscribers it builds none."""

    def __init__(self, server: ServerContext) -> None:
        self._server = server
        self.node = ""  # the name of the process
        self.on_event: Listeners[[AuditEvent]] = Listeners()
        self.dropped = 0  # the events that the audit file lacks

    def event(self, kind: str, **fields: Any) -> AuditEvent:
        """Return an event with the current time."""
        now = datetime.fromtimestamp(self._server.microseconds() / 1e6, UTC)
        return AuditEvent(time=now.isoformat(timespec="milliseconds"), node=self.node, event=kind, **fields)

    def record(self, session: Session, kind: str, **texts: bytes | str | tuple[str, ...]) -> None:
        """Report an event of a session. ``texts`` are further fields, or replace those of its login."""
        if not self.on_event:
            return
        user = session.account.name if session.authenticated else ""
        texts = {"address": session.address.removeprefix("?:0"), "user": user, "subject": session.subject, **texts}
        fields = {name: text if isinstance(text, tuple) else shown(text) for name, text in texts.items()}
        self.on_event(self.event(kind, client=session.client_id, **fields))

    def receiver_for(self, session: Session) -> Callable[[list[bytes]], None]:
        """Return the function that reports those requests of a client that are administrative, and that it may run."""
        last: list[bytes] | None = None  # a request that has to wait is passed again

        def receive(request: list[bytes]) -> None:
            nonlocal last
            entry = self._server.table.resolve(request)
            # An internal command may carry an administrative one.
            if (
                entry is None
                or not (is_audited(entry) or entry.between_nodes)
                or request is last
                or not entry.accepts(len(request))
            ):
                return
            last, permissions, store = request, session.account.permissions, selected_store(session)
            is_permitted = permissions is None or permissions.denial(entry, request, store) is None
            if session.authenticated and is_permitted and session.account is not NODE:
                self.command(session, entry, request, store, "" if session.transaction is None else "multi")

        return receive

    def command(self, session: Session, entry: Command, request: list[bytes], store: str, context: str) -> None:
        """Report an administrative command that is about to run, or to be queued."""
        store = store if "write" in entry.flags else ""
        self.record(session, COMMAND, command=entry.name, arguments=_arguments(entry, request), store=store, context=context)


def _arguments(entry: Command, request: Sequence[bytes]) -> tuple[str, ...]:
    container, _, subcommand = entry.name.partition("|")
    given = request[2 if subcommand else 1 :][:_ARGUMENTS_MAX_COUNT]
    if entry.name == "acl|setuser":
        rules = (shown(rule) if _PERMISSION.fullmatch(rule) and not _PASSWORD.search(rule) else REDACTED for rule in given[1:])
        return _name(given[0]), *rules
    if entry.name == "config|set" and len(request) % 2:
        # Names and values are not where they belong.
        return ()
    default = _FIRST if (entry.built_in or _changes_definitions(entry)) and not entry.between_nodes else _NONE
    return tuple(map(_name, given[_SHOWN.get(entry.name) or _SHOWN.get(container, default)]))


def _name(argument: bytes) -> str:
    """Return an argument that should be a name. With wrong quotes it is several arguments, of which one may be a secret."""
    return (
        REDACTED
        if _PASSWORD.search(argument) or len(argument.split(None, 1)) > 1
        else shown(masked(argument.decode(errors="replace")))
    )
