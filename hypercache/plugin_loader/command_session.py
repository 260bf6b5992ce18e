"""The session of a plug-in's asynchronous command, and the commands that it calls."""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, succeed

from hypercache.errors import CommandError
from hypercache.plugin_loader._limits import NESTED_REQUESTS_MAX_COUNT
from hypercache.plugin_loader.stores import RestrictedStore
from hypercache.resp.execution.call import OUT_OF_MEMORY, call
from hypercache.resp.execution.internal_request import runs_locally
from hypercache.resp.execution.nested_request import NestedRequest, nested_session
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import error
from hypercache.resp.shares import CommandSession

if TYPE_CHECKING:
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command


class AsyncSession(CommandSession):
    """The session of one run. It is not the client's, because the run outlasts a call, and its store must stay read-only.

    Attributes:
        outer: the session that the request came from.
        target: the store behind the read-only view.
        may_wait: False in a transaction or a script.
        has_written: whether it has called a write.
    """

    __slots__ = ("_calls", "has_written", "may_wait", "outer", "target")

    def __init__(self, outer: Session, entry: Command, request: list[bytes], *, may_wait: bool) -> None:
        super().__init__(0, outer.keyspace, outer.server, outer.last_ms)
        self.outer, self.entry, self.request, self.may_wait = outer, entry, request, may_wait
        self.target = outer.store
        refusal = f"ERR plug-in command '{entry.name}' is asynchronous, so it can write only through call"
        view: Any = RestrictedStore(self.target, refusal, outer.server, entry, request)
        self.store, self.owned, self.has_written = view, None, False
        script = outer.server.scripting.running if outer.scripted else None
        client = outer if script is None else script.caller
        self.draft = outer.draft if script is None else script.draft
        self.account, self.authenticated, self.client_id = client.account, True, client.client_id
        self.resp, self.writes, self.address, self.name = outer.resp, client.writes, client.address, client.name
        self.library_name, self.subject, self.find_client = client.library_name, client.subject, client.find_client
        self.scripted, self.import_source, self.nesting = outer.scripted, outer.import_source, outer.nesting
        self._calls: set[Deferred[bytes]] = set()  # those without a reply

    def call(self, request: list[bytes]) -> Deferred[bytes]:
        """Implement `hypercache.resp.shares.call`."""
        name, entry = self.entry.name, self.server.table.resolve(request)
        if entry is None or entry.touches_session or entry.between_nodes:
            called = request[0].decode(errors="replace") if entry is None else entry.name
            raise CommandError(f"ERR plug-in command '{name}' cannot call '{called}': it is not a data command")
        if self.nesting >= NESTED_REQUESTS_MAX_COUNT:
            raise CommandError(f"ERR plug-in command '{name}' cannot call '{entry.name}': calls are nested too deeply")
        if "write" in entry.flags:
            if "write" not in self.entry.flags:
                raise CommandError(f"ERR plug-in command '{name}' cannot call '{entry.name}': it lacks the flag write")
            self.has_written = True
        if not self.may_wait:
            return succeed(self._call_at_once(entry, request))

        def cancel(_: object) -> None:
            self._calls.discard(reply)
            nested.cancel()

        def done(encoded: bytes) -> None:
            self._calls.discard(reply)
            reply.callback(encoded)

        reply: Deferred[bytes] = Deferred(cancel)
        nested = NestedRequest(nested_session(self, self.target), self.server.table, done)
        self._calls.add(reply)
        nested.start(request)
        return reply

    def end(self) -> None:
        """Cancel the calls that the command has not waited for."""
        for reply in tuple(self._calls):
            reply.cancel()
            reply.addErrback(lambda _: None)

    def _call_at_once(self, entry: Command, request: list[bytes]) -> bytes:
        """Run a command as a part of the client's transaction or script."""
        outer = self.outer
        if not entry.accepts(len(request)):
            return error(f"ERR wrong number of arguments for '{entry.name}' command")
        refusal = f"ERR plug-in command '{self.entry.name}' cannot call '{entry.name}' in a transaction or a script"
        if entry.runs_script or entry.answers_later:
            raise CommandError(refusal)
        if self.draft is None and not (runs_locally(outer) or self._declares_keys_of(entry, request)):
            raise CommandError(f"{refusal}: on this store it can use only the keys that it declares")
        permissions = self.account.permissions
        denial = None if permissions is None else permissions.denial(entry, request, self.target.name)
        if denial is not None:
            self.server.users.denials.add(self, denial.reason, denial.name, context="lua" if self.scripted else "multi")
            return error(denial.line())
        if entry.denies_oom and self.draft is None and not self.keyspace.has_room(self.target):
            return error(OUT_OF_MEMORY)
        reply = call_within(outer, self.draft, entry, request)
        return error(refusal) if reply is None else reply

    def _declares_keys_of(self, entry: Command, request: list[bytes]) -> bool:
        keys = {request[i] for i in key_positions(entry, request)}
        declared = {self.request[i] for i in key_positions(self.entry, self.request)}
        return bool(keys) and keys <= declared and not (entry.reaches is not None and entry.reaches(request))


def call_within(session: Session, draft: Any, entry: Command, request: list[bytes]) -> bytes | None:
    """Run a command as a part of the one that a session is running. Return None if its reply would come later."""
    store = session.store
    try:
        reply: bytes | None = call(session, entry, request) if draft is None else draft.call(session, entry, request)
    finally:
        session.store, session.later = store, None
    return reply
