"""The client's end of forwarded waits: sends blocking commands to the primary of their keys, and follows them until they end.

| event | action |
|---|---|
| timeout, CLIENT UNBLOCK, or another node becomes the primary | `CANCEL`; the primary returns the wait or has served it |
| the client disconnects | `ABANDON` |
| the link is lost | the same on the next link to that boot of the node |
| the node has failed | the wait continues at the next primary; a command that may have been running is a lost write |
| no update in time | `ABANDON`; the wait continues, unless the command may have been running: its outcome is then unknown |
"""

from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import DeadlineError, LinkLostError
from hypercache.levels import RAFT, level_of
from hypercache.limits import KIB, MIB
from hypercache.net.peers.handlers import OneWayHandler
from hypercache.net.streams.fragments import transfer_seconds
from hypercache.resp import RequestParser
from hypercache.resp.execution.internal_request import call_here
from hypercache.resp.placement import key_positions, only_slot
from hypercache.resp.replies import bulks
from hypercache.routing._limits import FORWARD_ABANDON_SECONDS, FORWARD_CLIENT_NAME_MAX_BYTES
from hypercache.routing._waits.protocol import ABANDON, BLOCKED, CANCEL, RECOVERY_SECONDS, RELEASE, SERVED, SERVING, send_now
from hypercache.routing.forwarding import CommandTask, _session_flags
from hypercache.routing.pending_batch import collect_replies
from hypercache.wire.messages import EndWaits, StartWait, WaitEnd, WaitUpdate, WaitUpdates

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.execution.blocking import WaitQueues
    from hypercache.resp.execution.waiters import BlockedClient
    from hypercache.ring import View
    from hypercache.routing.router import Ring, Router

CHECK_SECONDS: Final = 0.05
"""The interval of releases, and of checks while a link is lost, a primary is down, or an update is due."""

REQUEST_MAX_BYTES: Final = 60 * KIB
"""A larger request would need fragments, which its `CANCEL` could overtake. It waits at the client's node."""

_UNRELEASED_MAX_BYTES: Final = 1 * MIB
_ENDS_MAX_COUNT: Final = 4096  # per message


class ForwardedWait:
    """The wait of a local client at another node (`hypercache.resp.execution.waiters.WaitElsewhere`)."""

    __slots__ = ("client", "is_blocked", "is_cancelled", "number", "own_keys", "primary", "sent_at", "token")

    def __init__(self, client: BlockedClient, primary: _Primary, token: int, number: int, sent_at: float) -> None:
        self.client, self.primary, self.token, self.sent_at = client, primary, token, sent_at
        self.number = number  # `StartWait.number`; 0 once the first attempt has got nothing
        self.is_blocked = False  # whether the last update is `BLOCKED`
        self.is_cancelled = False
        self.own_keys: tuple[bytes, ...] = ()  # the keys whose invalidations this node makes itself

    def cancel(self) -> None:
        """Have the primary return the wait, unless it has served it."""
        if not self.is_cancelled:
            self.is_cancelled = True
            self.primary.forwarder.end(self.primary, self.token, CANCEL)

    def abandon(self) -> None:
        """End the wait without a reply."""
        self.primary.remove(self)
        self.primary.forwarder.end(self.primary, self.token, ABANDON)


class _Primary:
    """The waits that were sent on one link."""

    def __init__(self, forwarder: WaitForwarder, link: PeerLink) -> None:
        self.forwarder, self.link = forwarder, link
        self.waits: dict[int, ForwardedWait] = {}  # by token
        self.due: dict[int, float] = {}  # by token, the reactor time by which an update must arrive
        self.abandoned: dict[int, None] = {}  # the tokens whose `ABANDON` the primary has not confirmed
        self.ends: list[WaitEnd] = []  # not sent yet
        self.unreleased_bytes = 0
        self.lost_at: float | None = None

    def remove(self, wait: ForwardedWait) -> None:
        """Detach a wait from its client."""
        del self.waits[wait.token]
        self.due.pop(wait.token, None)
        wait.client.waiting.elsewhere.set_wait(wait.client, None)

    def flush(self) -> None:
        """Send the ends."""
        ends, self.ends, self.unreleased_bytes = self.ends, [], 0
        for first in range(0, len(ends) if self.link.connected_now else 0, _ENDS_MAX_COUNT):
            send_now(self.link, EndWaits(tuple(ends[first : first + _ENDS_MAX_COUNT])))


class WaitForwarder:
    """Sends the waits of local clients to other nodes (`hypercache.resp.execution.waiters.Forwarder`).

    Args:
        link_to: returns the link to a member; None if it is unreachable.
        timeout: for how many seconds the primary may leave a `CANCEL` unanswered.
    """

    def __init__(
        self,
        waiting: WaitQueues,
        router: Router,
        ring: Ring,
        *,
        link_to: Callable[[int], PeerLink | None],
        clock: IReactorTime,
        timeout: float,
    ) -> None:
        self._waiting, self._router, self._ring = waiting, router, ring
        self._link_to, self._clock, self._timeout = link_to, clock, timeout
        self._primaries: dict[PeerLink, _Primary] = {}
        self._tokens = count(1)
        self._check_call: Any = None
        self._flush_call: Any = None
        waiting.elsewhere.forwarder = self

    def handler(self) -> OneWayHandler:
        """Return the handler of WaitUpdates."""
        return OneWayHandler(WaitUpdates, self._on_updates)

    def clients(self) -> list[BlockedClient]:
        """Return the clients that wait at other nodes."""
        return [wait.client for primary in self._primaries.values() for wait in primary.waits.values()]

    # Starting

    def link_for(self, client: BlockedClient) -> PeerLink | None:
        """Return the link to the node at which a client can wait; None if it must wait here."""
        session, view = client.session, self._ring.view
        if level_of(session.store) == RAFT:
            # It has no primary. On a cache node, only its log identifies a raft store.
            return None
        if session.import_source or (client.reads_replica and not self._router.relays):
            return None
        node = self._primary_of(client)
        if not node or node == view.own_id or not self._router.forwards(session):
            return None
        if client.entry.may_write and (client.blocks.undo is None or session.server.admission.write_watch.is_on):
            # Its client may disconnect while the reply is on its way. During an import, this node checks each write.
            return None
        link = None if node in self._router.forwarding.failing_nodes else self._link_to(node)
        return link if link is not None and link.usable else None

    def _primary_of(self, client: BlockedClient) -> int:
        """Return the node that runs a client's command; 0 if there is none, or the command needs several."""
        store: Any = client.session.store
        slot = 0 if self._router.is_unsharded(store) else only_slot(client.entry, client.request)
        return 0 if slot < 0 or not client.store_keys else self._router.primaries(store)[slot]

    def forward(self, client: BlockedClient, link: PeerLink) -> bool:
        """Let a client wait at the other end of a link. Return False, with nothing done, if its request is too large."""
        session, request = client.session, bulks(client.request)
        if len(request) > REQUEST_MAX_BYTES:
            return False
        primary, now = self._primaries.get(link) or self._add_primary(link), self._clock.seconds()
        wait = ForwardedWait(client, primary, next(self._tokens), link.factory.numbers.take(1), now)
        primary.waits[wait.token] = wait
        self._waiting.elsewhere.set_wait(client, wait)
        flags = 0
        if session.tracking is not None:
            flags, wait.own_keys = _session_flags(session, [self._task_of(client)])
        waited = max(0, int((now - client.since) * 1e6)) if client.timeout_reply else 0
        store, name = session.store.name, session.name[:FORWARD_CLIENT_NAME_MAX_BYTES]
        send_now(link, StartWait(session.resp, flags, wait.token, wait.number, waited, store, session.address, name, request))
        return True

    def _task_of(self, client: BlockedClient) -> CommandTask:
        """Return an attempt of a client's command, for the code that handles other forwarded commands."""
        done, deadline = self._waiting.attempt_callback(client), self._clock.seconds() + self._timeout
        sink = collect_replies(1, lambda replies: done(replies[0]), deadline, partial(call_here, client.session))
        return CommandTask(client.entry, client.request, sink, 0)

    # Updates

    def _on_updates(self, link: PeerLink, message: WaitUpdates) -> None:
        primary = self._primaries.get(link)
        if primary is None:
            return
        for update in message.updates:
            wait = primary.waits.get(update.token)
            if wait is None:
                if update.status not in (BLOCKED, SERVING, SERVED):
                    primary.abandoned.pop(update.token, None)
            elif update.status == SERVED:
                self._on_served(wait, update)
            elif update.status == SERVING:
                wait.is_blocked = False
                if update.value:
                    self._expect(primary, wait.token, transfer_seconds(update.value))
            else:
                client = wait.client
                client.timeout_reply = update.reply or client.timeout_reply
                if update.request:
                    client.request = RequestParser().take(update.request)[0]
                if update.status == BLOCKED:
                    wait.is_blocked, wait.number = True, 0
                    client.block()
                else:
                    if update.reply:
                        # Even an attempt that gets nothing may write, for example to create a consumer.
                        _note_write(client, link.node_id, update.value)
                    self._resume(wait)

    def _on_served(self, wait: ForwardedWait, update: WaitUpdate) -> None:
        client, primary = wait.client, wait.primary
        session, node = client.session, primary.link.node_id
        if session.is_disconnected():
            client.cancel()
            return
        primary.remove(wait)
        primary.ends.append(WaitEnd(RELEASE, wait.token))
        primary.unreleased_bytes += len(update.reply)
        if primary.unreleased_bytes > _UNRELEASED_MAX_BYTES:
            primary.flush()
        self._check_soon()
        _note_write(client, node, update.value)
        self._router.wait_served(node, session, client.entry, client.request)
        if (tracking := session.tracking) is not None:
            # The invalidations during the wait have ended the tracking of their keys. They precede the reply, except for the
            # destination of a move, which the command itself has changed.
            keys = [client.request[i] for i in key_positions(client.entry, client.request)]
            tracking.deliver_except([key for key in keys if (session.store, key) not in client.store_keys])
            tracking.sends(session.store, [(client.entry, client.request)])
            if wait.own_keys:
                tracking.wrote(session.store.name, wait.own_keys, surely=True)
        client.tried(update.reply)

    def _resume(self, wait: ForwardedWait) -> None:
        """Continue a wait that has had no effect."""
        wait.primary.remove(wait)
        self._waiting.returned(wait.client, wait.primary.link)

    # Ending

    def end(self, primary: _Primary, token: int, action: int) -> None:
        """Send a `WaitEnd`. The first of a reactor iteration goes at once, to precede as many pushes as possible."""
        if action == CANCEL:
            self._expect(primary, token)
        elif action == ABANDON:
            primary.abandoned[token] = None
        primary.ends.append(WaitEnd(action, token))
        if self._flush_call is None:
            self._flush_call = self._clock.callLater(0, self._flush)
            primary.flush()

    def _flush(self) -> None:
        self._flush_call = None
        for primary in list(self._primaries.values()):
            primary.flush()

    def _expect(self, primary: _Primary, token: int, more_seconds: float = 0.0) -> None:
        due = self._clock.seconds() + self._timeout + more_seconds
        primary.due[token] = max(due, primary.due.get(token, due))
        self._check_soon()

    def moved(self) -> None:
        """Take back the waits whose keys have another primary."""
        for primary in list(self._primaries.values()):
            for wait in [each for each in primary.waits.values() if self._primary_of(each.client) != primary.link.node_id]:
                wait.cancel()
        self._check_soon(0.0)

    # Lost links and failed primaries

    def _add_primary(self, link: PeerLink) -> _Primary:
        primary = self._primaries[link] = _Primary(self, link)

        def on_lost(_: None) -> None:
            primary.lost_at = self._clock.seconds()
            self._check_soon(0.0)

        link.when_lost().addCallback(on_lost)
        return primary

    def _check_soon(self, seconds: float = CHECK_SECONDS) -> None:
        if self._check_call is not None and not seconds:
            self._check_call.reset(0)
        elif self._check_call is None and self._primaries:
            self._check_call = self._clock.callLater(seconds, self._check)

    def _check(self) -> None:
        self._check_call = None
        now = self._clock.seconds()
        for primary in list(self._primaries.values()):
            self._check_primary(primary, now)
            primary.flush()
            lost_at = primary.lost_at
            if lost_at is not None and not primary.waits and (not primary.abandoned or now > lost_at + RECOVERY_SECONDS):
                del self._primaries[primary.link]
            elif primary.due or lost_at is not None:
                self._check_soon()

    def _check_primary(self, primary: _Primary, now: float) -> None:
        link, is_lost = primary.link, primary.lost_at is not None
        successor = self._link_to(link.node_id) if is_lost else None
        if successor is not None and not successor.usable:
            successor = None
        is_replaced = _is_down(self._ring.view, link.node_id) or (successor is not None and successor.boot != link.boot)
        # A node that shuts down in order still returns its waits.
        is_silent = is_lost or now - link.last_received >= FORWARD_ABANDON_SECONDS
        if successor is not None and successor.boot == link.boot:
            self._move(primary, self._primaries.get(successor) or self._add_primary(successor))
        elif is_silent and (is_replaced or link.node_id in self._ring.suspects):
            self._fail_over(primary, is_replaced=is_replaced)
        if now < link.busy_until:
            return
        overdue = now - self._router.grace_period()
        for token in [token for token, due in primary.due.items() if due <= overdue]:
            if token in primary.waits:
                self._give_up(primary.waits[token])

    def _move(self, old: _Primary, new: _Primary) -> None:
        """Settle the waits of a lost link on its successor. The primary has returned those that it had not served."""
        waits, abandoned, old.waits, old.abandoned, old.due = old.waits, old.abandoned, {}, {}, {}
        new.waits.update(waits)
        for token in abandoned:
            self.end(new, token, ABANDON)
        for wait in waits.values():
            wait.primary, wait.is_cancelled = new, False
            wait.cancel()

    def _fail_over(self, primary: _Primary, *, is_replaced: bool) -> None:
        """Continue the waits of a failed node elsewhere. If only this node suspects it, it may have to put data back later."""
        link = primary.link
        if is_replaced:
            primary.abandoned.clear()
        while primary.waits:
            wait = next(iter(primary.waits.values()))
            self.end(primary, wait.token, RELEASE if is_replaced else ABANDON)
            if wait.is_blocked or not wait.client.entry.may_write:
                self._resume(wait)
            else:
                self._lose(wait, LinkLostError(f"the link to {link.address} was lost, or the node is down"))

    def _give_up(self, wait: ForwardedWait) -> None:
        """End a wait whose primary neither responds nor fails over."""
        client = wait.client
        self.end(wait.primary, wait.token, ABANDON)
        if not client.entry.may_write or wait.is_blocked:
            self._resume(wait)
        else:
            self._lose(wait, DeadlineError("it has not reported on a blocked client"))

    def _lose(self, wait: ForwardedWait, failure: LinkLostError | DeadlineError) -> None:
        """Handle a write that may have run. A first attempt is resent like any write, if the failover has lost it."""
        client, node, forwarding = wait.client, wait.primary.link.node_id, self._router.forwarding
        wait.primary.remove(wait)
        client.trying = True
        client.session.writes.wrote(client.session.store.name, node)
        tasks = [self._task_of(client)]
        if wait.number and isinstance(failure, LinkLostError):
            forwarding.note_lost(node, wait.number, wait.sent_at, client.session, tasks)
        forwarding.handle_response(node, client.session, tasks, failure)


def _note_write(client: BlockedClient, node: int, position: int) -> None:
    """Record for a later WAIT that a client's command has run at a node."""
    if client.entry.may_write:
        client.session.writes.wrote(client.session.store.name, node)
        client.session.writes.ended_at(client.session.store.name, node, position)


def _is_down(view: View, node: int) -> bool:
    """Return whether a view excludes a node. A node that refuses to serve hides all others, which says nothing about them."""
    up = view.live | view.syncing
    return bool(up) and node not in up
