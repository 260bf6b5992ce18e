"""Follows a client's administrative commands from their arrival to their outcome, for the audit log."""

from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.resp._client_identity import ClientIdentity, identity_of
from hypercache.resp.acl._audit import DISCARDED, PENDING, UNKNOWN, AuditEvent, outcome_of
from hypercache.resp.acl.account import NODE
from hypercache.resp.commands.server.transactions import selected_store
from hypercache.resp.metadata.traits import RUNS_TRANSACTION
from hypercache.resp.replies import QUEUED, error
from hypercache.resp.reply_scanner import elements, split_all_replies

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.session import Session

_PENDING_SECONDS: Final = 1.0
"""A command without an outcome after this long is reported as pending, so that a crash cannot hide it."""


class _Received(msgspec.Struct):
    """An administrative command without an outcome."""

    event: AuditEvent
    client: ClientIdentity
    is_reported: bool = False  # whether it has been reported as pending


class _Unanswered(msgspec.Struct):
    """An administrative command, or an EXEC that runs some."""

    request: list[bytes]  # keeps its id unique
    commands: dict[int, _Received]  # by their index in the transaction
    is_exec: bool = False


class AuditedCommands:
    """The administrative commands of one session. Each is reported once with its outcome."""

    __slots__ = ("_audit", "_names", "_queued", "_session", "_timer", "_unanswered")

    def __init__(self, session: Session) -> None:
        self._session = session
        self._audit = session.server.users.audit
        self._names = self._audit.command_names
        self._unanswered: dict[int, _Unanswered] = {}  # by the id of the request
        self._queued: dict[int, _Received] = {}  # by their index in the open transaction
        self._timer: Any = None

    def execute(self, execute: Callable[[list[bytes]], bytes | None], request: list[bytes]) -> bytes | None:
        """Call the engine's function for a request, and note the result."""
        self.receive(request)
        reply = execute(request)
        if self._unanswered or self._queued:
            if reply is None:
                self._watch()
            else:
                self._answer(request, reply)
        return reply

    def receive(self, request: list[bytes]) -> None:
        """Note a request if it is administrative and the client may run it. One that has to wait may be passed again."""
        session = self._session
        entry = session.server.table.resolve(request)
        if entry is None or not (entry.name in self._names or self._queued) or id(request) in self._unanswered:
            return
        if RUNS_TRANSACTION in entry.traits:
            self._unanswered[id(request)], self._queued = _Unanswered(request, self._queued, is_exec=True), {}
            return
        if entry.name not in self._names or not entry.accepts(len(request)) or not session.authenticated:
            return
        permissions, store = session.account.permissions, selected_store(session)
        has_client = session.account is not NODE or session.find_client is not None
        if has_client and (permissions is None or permissions.denial(entry, request, store) is None):
            event = self._audit.command_event(entry, request, store, "" if session.transaction is None else "multi")
            self._unanswered[id(request)] = _Unanswered(request, {0: _Received(event, identity_of(session))})

    def settle(self, requests: Sequence[list[bytes]], replies: Sequence[bytes] | bytes) -> None:
        """Note the deferred replies to the leading requests."""
        if self._unanswered or self._queued:
            for request, reply in zip(
                requests, split_all_replies(replies) if isinstance(replies, bytes) else replies, strict=False
            ):
                self._answer(request, reply)

    def close(self, begun: Sequence[list[bytes]]) -> None:
        """Report the commands that get no reply. Those that have ``begun`` may still take effect."""
        ids = set(map(id, begun))
        unanswered, self._unanswered = self._unanswered, {}
        for key, each in unanswered.items():
            for received in each.commands.values():
                self._report(received, outcome=UNKNOWN if key in ids else DISCARDED)
        self._discard()
        self._watch()

    def _answer(self, request: list[bytes], reply: bytes) -> None:
        session, found = self._session, self._unanswered.pop(id(request), None)
        if not isinstance(reply, bytes):
            reply = b"".join(reply)
        if not reply and session.withheld_error:
            reply = error(session.withheld_error)
        if found is not None and found.is_exec:
            self._answer_exec(found.commands, reply)
        elif found is not None and session.transaction is not None and reply == QUEUED:
            self._queued[len(session.transaction.queued) - 1] = found.commands[0]
        elif found is not None:
            self._report(found.commands[0], **outcome_of(reply))
        if session.transaction is None or session.transaction.broken:
            self._discard()
        self._watch()

    def _answer_exec(self, commands: dict[int, _Received], reply: bytes) -> None:
        replies = elements(reply) if reply.startswith(b"*") and not reply.startswith(b"*-") else None
        for index, received in commands.items():
            if replies is not None:
                fields = outcome_of(replies[index])
            else:
                fields = outcome_of(reply)
                if fields["outcome"] != UNKNOWN:
                    fields["outcome"] = DISCARDED
            self._report(received, **fields)

    def _discard(self) -> None:
        queued, self._queued = self._queued, {}
        for received in queued.values():
            self._report(received, outcome=DISCARDED)

    def _watch(self) -> None:
        """Keep the timer running exactly while a command waits."""
        if self._unanswered and self._timer is None and self._audit.clock is not None:
            self._timer = self._audit.clock.callLater(_PENDING_SECONDS, self._report_pending)
        elif not self._unanswered and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _report_pending(self) -> None:
        self._timer = None
        for each in self._unanswered.values():
            for received in each.commands.values():
                if not received.is_reported:
                    received.is_reported = True
                    self._report(received, outcome=PENDING)

    def _report(self, received: _Received, **fields: str) -> None:
        self._audit.report(self._session, received.event, received.client, **fields)
