"""Runs CLIENT commands and ACL LOG on the members that have the clients (`hypercache.resp.contracts.RemoteClients`).

The caller's node has checked the permissions. A request is sent once, because a repeated CLIENT KILL would count no client.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
from twisted.internet.defer import Deferred

from hypercache.cluster.clients._limits import CLIENT_COMMAND_CHECK_SECONDS, CLIENT_COMMAND_MAX_SECONDS
from hypercache.cluster_state._client_ids import id_range, worker_of
from hypercache.cluster_state.state import NodeKind
from hypercache.cluster_state.worker_ids import worker_id
from hypercache.errors import CommandError, HandlerError
from hypercache.limits import SUSPICION_PAUSE_SECONDS
from hypercache.listeners import Listeners
from hypercache.net.peers.function_handler import FunctionHandler
from hypercache.resp.commands.server.client import parse_pause
from hypercache.resp.replies import OK, error
from hypercache.resp.session import internal_session
from hypercache.wire.messages import ClientCommand, ClientCommandReply

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from twisted.internet.interfaces import IDelayedCall, IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster.clients.pause import ClusterPause
    from hypercache.cluster.nodes.members import Member
    from hypercache.cluster_state.state import ControlState
    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp import ServerContext

    Responses = dict[int, ClientCommandReply]


class _Rules(msgspec.Struct, frozen=True):
    """How a command covers the members."""

    needs_all: bool = False  # a member that is marked down fails it too, because that member may only be cut off
    is_optional: bool = False  # members of release 0.7.0 refuse it, and are left out
    pauses: bool = False
    unpauses: bool = False


_COMMANDS: Final = {
    "acl|log": _Rules(is_optional=True),
    "client|kill": _Rules(needs_all=True),
    "client|list": _Rules(),
    "client|pause": _Rules(pauses=True),
    "client|unblock": _Rules(),
    "client|unpause": _Rules(unpauses=True),
}
_STILL_WRITING: Final = "the pause has begun, but earlier writes are still in progress"


class _Query(msgspec.Struct, eq=False):
    """One command on its way to other members."""

    message: ClientCommand
    rules: _Rules
    done: Callable[[Responses, str], None]
    deadline: float
    pending: dict[int, bool]  # the members that have not responded, each with whether the request was sent
    responses: Responses = {}
    unreachable: list[int] = []
    timer: IDelayedCall | None = None


class ClientCommands:
    """Sends this member's requests, and responds to those of others.

    ``members`` returns the other members, and ``has_log_writes`` whether writes to raft stores are in progress here.
    """

    def __init__(
        self,
        server: ServerContext,
        members: Callable[[], list[Member]],
        state: Callable[[], ControlState],
        clock: IReactorTime,
        pause: ClusterPause,
        has_log_writes: Callable[[], bool],
    ) -> None:
        self.targeted: Listeners[[PeerLink, int]] = Listeners()  # called when a member redirects invalidations to a client here
        self._server = server
        self._members = members
        self._state = state
        self._clock = clock
        self._pause = pause
        self._has_log_writes = has_log_writes

    def owners(self, client_ids: Collection[int]) -> list[int]:
        """Return the other members that may have any of these clients."""
        members, committed = self._serving(), self._state().members
        owners: dict[int, None] = {}
        for node_id, member in members.items():
            # A new boot is linked before it is committed.
            if member.link is not None:
                boot = member.link.boot
            elif node_id in committed:
                boot = committed[node_id].boot
            else:
                continue
            own, of_workers = id_range(node_id, boot), id_range(node_id, boot, of_workers=True)
            for client_id in client_ids:
                if client_id in own:
                    owners[node_id] = None
                if client_id in of_workers:
                    owners[worker_id(node_id, worker_of(client_id))] = None
        return [node_id for node_id in owners if node_id in members]

    def run(self, request: list[bytes], client_ids: Collection[int], done: Callable[[list[bytes], str], None]) -> None:
        """Run a command on the members that have the clients, or without ids on all members."""
        entry = self._server.table.resolve(request)
        assert entry is not None
        rules = _COMMANDS[entry.name]
        self._record_pause(rules, request)
        message = ClientCommand(request, list(client_ids), self._pause.state() if rules.pauses or rules.unpauses else None)

        def finished(responses: Responses, failure: str) -> None:
            replies = [each.reply for each in responses.values()]
            if rules.pauses and not failure:
                self._after_writes(partial(done, replies))
            else:
                done(replies, failure)

        self._begin(message, rules, finished)

    def find_target(self, client_id: int, done: Callable[[list[int], str], None]) -> None:
        """Notify a client's member that this one redirects invalidations to it. The outcome is that member, if there is one."""
        message = ClientCommand([], [client_id])
        self._begin(message, _Rules(), lambda responses, failure: done([n for n, each in responses.items() if each.found], failure))

    def _record_pause(self, rules: _Rules, request: list[bytes]) -> None:
        if rules.pauses:
            self._pause.record_pause(*parse_pause(request))
        elif rules.unpauses:
            self._pause.record_unpause()

    def _after_writes(self, done: Callable[[str], None]) -> None:
        """Wait for the scripts and the Raft writes that are in progress. ``done`` gets why that has failed, or an empty text."""
        self._check_writes(set(self._server.scripting.key_locks.tickets), self._clock.seconds() + CLIENT_COMMAND_MAX_SECONDS, done)

    def _check_writes(self, scripts: set[object], deadline: float, done: Callable[[str], None]) -> None:
        server = self._server
        if scripts.isdisjoint(server.scripting.key_locks.tickets) and not (server.scheduler.suspended or self._has_log_writes()):
            done("")
        elif self._clock.seconds() >= deadline:
            done(_STILL_WRITING)
        else:
            self._clock.callLater(CLIENT_COMMAND_CHECK_SECONDS, self._check_writes, scripts, deadline, done)

    def _serving(self) -> dict[int, Member]:
        """Return the members that may have clients which a command can reach."""
        return {each.node_id: each for each in self._members() if _may_have_clients(each)}

    def _begin(self, message: ClientCommand, rules: _Rules, done: Callable[[Responses, str], None]) -> None:
        recipients = self.owners(message.ids) if message.ids else self._serving()
        deadline = self._clock.seconds() + CLIENT_COMMAND_MAX_SECONDS
        self._check(_Query(message, rules, done, deadline, dict.fromkeys(recipients, False)))

    def _check(self, query: _Query) -> None:
        """Send the requests that have a link now, and stop waiting for members that have ended, are down or are late."""
        members, now = self._serving(), self._clock.seconds()
        query.timer = None
        for node_id, is_sent in list(query.pending.items()):
            member = members.get(node_id)
            if member is None or member.is_port_closed or member.has_stopped:
                del query.pending[node_id]
                continue
            # A member that is down gets the request too, because it may return on the same link.
            if not is_sent and member.link is not None and member.link.usable:
                query.pending[node_id] = True
                response = member.link.request(query.message, timeout=CLIENT_COMMAND_MAX_SECONDS)
                response.addCallbacks(partial(self._responded, query, node_id), partial(self._failed, query, node_id))
            if (is_down := self._is_down(member, now)) or now >= query.deadline:
                del query.pending[node_id]
                if query.message.ids or query.rules.needs_all or not is_down:
                    query.unreachable.append(node_id)
        if query.pending:
            query.timer = self._clock.callLater(CLIENT_COMMAND_CHECK_SECONDS, self._check, query)
        else:
            self._finish(query)

    def _is_down(self, member: Member, now: float) -> bool:
        """Return whether the cluster has marked a member down, and it has not returned."""
        committed = self._state().members.get(member.node_id)
        is_silent = member.link is None or member.link.silence(now) > SUSPICION_PAUSE_SECONDS
        return is_silent and (committed is None or not committed.is_alive)

    def _failed(self, query: _Query, node_id: int, failure: Failure) -> None:
        # After any other failure, the later checks show whether the member has died.
        if query.rules.is_optional and isinstance(failure.value, HandlerError):
            self._responded(query, node_id, ClientCommandReply(0, error("ERR earlier release")))

    def _responded(self, query: _Query, node_id: int, response: ClientCommandReply) -> None:
        if query.pending.pop(node_id, None) is None:
            return
        query.responses[node_id] = response
        if query.message.ids and sum(each.found for each in query.responses.values()) >= len(query.message.ids):
            # The ranges of the remaining members only overlap with those of the clients' members.
            query.pending.clear()
            query.unreachable.clear()
        if not query.pending:
            self._finish(query)

    def _finish(self, query: _Query) -> None:
        if query.timer is not None:
            query.timer.cancel()
        names = self._state().format_nodes(*query.unreachable)
        query.done(query.responses, names and f"cannot reach the clients of member {names}")

    # Requests of other members

    def handler(self) -> FunctionHandler:
        """Return the handler for ClientCommand requests."""
        return FunctionHandler(ClientCommand.TYPE, self._respond)

    def _respond(self, context: PeerContext, message: ClientCommand) -> ClientCommandReply | Deferred[ClientCommandReply]:
        if not context.member:
            raise HandlerError("only members may run CLIENT commands")
        server = self._server
        found = [each for each in message.ids if server.clients.get(each) is not None]
        is_current = message.pause is None or self._pause.merge(message.pause)
        if not message.request or not is_current:
            for client_id in found:
                self.targeted(context.link, client_id)
            return ClientCommandReply(len(found), b"")
        entry, store = server.table.resolve(message.request), server.keyspace.by_index(0)
        if entry is None or entry.name not in _COMMANDS or not entry.accepts(len(message.request)):
            raise HandlerError("this command does not concern the clients of other members")
        assert store is not None
        server.keyspace.advance(context.now_ms)
        session = internal_session(server, store, context.now_ms)
        session.current_request, session.forwarded = message.request, True
        rules = _COMMANDS[entry.name]
        try:
            reply = entry.function(session, message.request)
            if message.pause is None:
                # A member of release 0.7.0 sends no state.
                self._record_pause(rules, message.request)
        except CommandError as refusal:
            reply = error(refusal.line)
        if reply is not None and not rules.pauses:
            return ClientCommandReply(len(found), reply)
        response: Deferred[ClientCommandReply] = Deferred()
        if rules.pauses:
            self._after_writes(partial(_confirm_pause, response))
            return response
        assert session.later is not None, "a command without a reply must defer it"
        session.later(lambda late: response.callback(ClientCommandReply(len(found), late)))
        return response


def _confirm_pause(response: Deferred[ClientCommandReply], failure: str) -> None:
    if failure:
        response.errback(HandlerError(failure))
    else:
        response.callback(ClientCommandReply(0, OK))


def _may_have_clients(member: Member) -> bool:
    if member.node_type == NodeKind.STORAGE:
        return False
    return member.link is None or member.link.extended
