"""Per-connection state."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.core._compiled import ReplyDependencies
from hypercache.resp.acl.account import NODE
from hypercache.resp.client_writes import ClientWrites

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.defer import Deferred

    from hypercache.config import Settings
    from hypercache.resp._client_identity import ClientIdentity
    from hypercache.resp.commands.server._gathering import LateReplies
    from hypercache.resp.commands.server.transactions import Transaction
    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import KeyspaceLike, StoreLike
    from hypercache.resp.execution._reserved import Reservation
    from hypercache.resp.execution.blocking import BlockedClient
    from hypercache.resp.external_replicas import Handshake
    from hypercache.resp.lua.optimistic_run import Draft
    from hypercache.resp.pubsub.channels import Name
    from hypercache.resp.pubsub.tracking import Tracking

REPLY_ON: Final = 0
REPLY_OFF: Final = 1
REPLY_SKIP: Final = 2
REPLY_SKIP_NEXT: Final = 3


class Session:
    """The state of one client connection, passed to every command function."""

    __slots__ = (
        "account",
        "address",
        "asking",
        "authenticated",
        "await_deliveries",
        "blocked",
        "cancel_expiry",
        "capabilities",
        "certified",
        "channels",
        "client_id",
        "closing",
        "clustered",
        "commands",
        "connected_ms",
        "copied_ms",
        "current_request",
        "dependencies",
        "draft",
        "find_client",
        "foreign",
        "forwarded",
        "has_given_up",
        "has_left",
        "held_requests",
        "held_until",
        "hold_output",
        "holds",
        "import_source",
        "interruption",
        "is_disconnected",
        "is_finishing",
        "is_protected",
        "keyspace",
        "last_command",
        "last_ms",
        "late_replies",
        "later",
        "library_name",
        "library_version",
        "listens",
        "mapped_number",
        "metadata_flush",
        "name",
        "nesting",
        "no_evict",
        "no_touch",
        "origin_link",
        "push",
        "readonly",
        "replica",
        "reply_mode",
        "reservation",
        "resp",
        "scripted",
        "server",
        "store",
        "subject",
        "synced_ms",
        "trace",
        "tracking",
        "transaction",
        "waited_ns",
        "watched",
        "withheld_error",
        "writes",
    )

    def __init__(self, client_id: int, keyspace: KeyspaceLike, server: ServerContext, now_ms: int) -> None:
        self.client_id = client_id
        self.keyspace = keyspace
        self.server = server
        self.connected_ms = self.last_ms = now_ms
        copies = server.cluster.copies
        self.writes = ClientWrites(None if copies is None else copies.written)
        self.dependencies = ReplyDependencies()  # what its replies wait for (`hypercache.resp.execution.dependencies`)
        # The `FailureHistory.now_ms` of the client's last WAIT and WAITAOF on `writes.store`.
        self.copied_ms = self.synced_ms = self.writes.began_ms
        # `waited_ns`: how long the next commands waited for the Raft log's read barrier.
        self.commands = self.waited_ns = 0
        self.last_command = "NULL"
        self.address = "?:0"
        self.is_protected = False  # the client is on another machine, and cannot log in as a default user without a password
        self.library_name: bytes = b""  # from CLIENT SETINFO; empty in a command that another node or a proxy has forwarded
        self.library_version: bytes = b""
        self.capabilities = ""  # one letter for each capability from CLIENT CAPA
        self.certified = ""  # the user named by the client certificate; empty for none
        self.subject = ""  # who has logged in, according to an authenticator (`hypercache.access.Login`)
        self.cancel_expiry: Callable[[], None] | None = None  # None if the login does not expire
        # `closing`: close the connection after the current reply. `foreign`: it closes because the peer speaks HTTP.
        # `is_finishing`: it closes once the commands in progress have their replies. No further command starts or blocks.
        self.closing = self.foreign = self.is_finishing = False
        self.reservation: Reservation | None = None  # set while the connection is beyond ``maxclients``
        self.withheld_error = ""  # the error in place of which the connection closes (`hypercache.resp.execution.failover`)
        # `clustered`: a Redis Cluster client, for which this node serves only its own slots.
        # `forwarded`: the commands come from a node that considers this one their primary, so they are never forwarded again.
        # `scripted`: the commands come from a script.
        self.clustered = self.forwarded = self.scripted = False
        self.nesting = 0  # the depth, if the commands come from a plug-in's command
        self.current_request: list[bytes] | None = None  # the client's current top-level request; only its reply may be deferred
        self.origin_link: object | None = None  # for a forwarded session, the link to the originating node
        # Reports the client of the current command, or None if that is unknown. None if the session has its client's identity.
        self.find_client: Callable[[Callable[[ClientIdentity | None], None]], None] | None = None
        # Returns the error for the further steps of forwarded commands, if their sender may have given them up; otherwise empty.
        self.interruption: Callable[[], str] = str
        self.held_requests: Sequence[list[bytes]] = ()  # the received requests, while the first one waits for its turn to run
        self.held_until = 0.0  # the reactor time at which throttled forwarded commands go back to their sender; 0 if none waited
        # For scripts on a Raft store, the draft that receives their writes; None if commands change the store directly.
        self.draft: Draft | None = None
        self.blocked: BlockedClient | None = None  # set while the client is blocked on keys
        self.channels: dict[Name, None] = {}  # Pub/Sub subscriptions
        self.listens = [0, 0, 0]  # subscription counts: channels, patterns and shard channels
        self.push: Callable[[bytes], None] = lambda _: None  # sends an out-of-band message to the client
        self.is_disconnected: Callable[[], bool] = lambda: False  # whether the client has closed, even if EOF is unread
        # The client has closed while a command was blocked. Its commands still run, but the blocking ones take nothing.
        self.has_left = False
        self.has_given_up = False  # it has closed while its commands were delayed, so no further one runs. Implies `has_left`
        # Holds back all further output until the returned function is called; None if the session has no connection of its own.
        self.hold_output: Callable[[], Callable[[], None]] | None = None
        self.holds = 0  # how many of those functions have not been called yet
        # Holds back all further output until the notifications after a `Channels.sent_count` have reached the other nodes.
        self.await_deliveries: Callable[[int], object] = id
        # Without `hold_output`, what the reply to the current transaction waits for after a flush in it.
        self.metadata_flush: Deferred[bytes] | None = None
        self.late_replies: LateReplies | None = None  # set during a transaction whose commands may concern other members
        self.replica: Handshake | None = None  # set by REPLCONF, PSYNC and SYNC
        # CLIENT TRACKING state; None if tracking is off.
        self.tracking: Tracking | None = None
        # To defer its reply, a command sets this and returns None. The engine calls it once, with a callback that takes the reply.
        self.later: Callable[[Callable[[bytes], None]], None] | None = None
        self.reset()

    def trust(self) -> None:
        """Make this an internal session without ACL checks. The sender is privileged or has checked the permissions."""
        self.account, self.authenticated = NODE, True

    def note_delay(self) -> None:
        """Note that something other than its own commands has delayed the client. If it has closed, refuse the remaining ones.

        It may have timed out and sent later writes to another node, which these commands would overwrite.
        """
        if not self.has_given_up and self.is_disconnected():
            self.has_given_up = self.has_left = True
            if (client := self.server.clients.get(self.client_id)) is not None:
                client.refresh_session()

    def end_login(self) -> None:
        """Forget the expiry that an authenticator has given. The subject stays, because a command may still be running."""
        if self.cancel_expiry is not None:
            self.cancel_expiry()
        self.cancel_expiry = None

    def use_database(self, number: int, store: StoreLike) -> None:
        """Select the store of a database number. ``number`` is -1 if the client named the store."""
        self.store: StoreLike = store  # the selected store, with the members of `Store`
        self.mapped_number = number if number in self.keyspace.mapped else -1  # the number, if it is mapped to a named store

    @property
    def is_plain(self) -> bool:
        """Whether the session has no mode, apart from MULTI, that changes how commands run or reply."""
        return self._has_default_modes and (self.tracking is None or self.tracking.is_plain)

    @property
    def has_only_tracked_reads(self) -> bool:
        """Whether the only difference from a plain session is that the keys of its reads may have to be tracked."""
        return self._has_default_modes and self.tracking is not None and self.tracking.only_records_reads

    @property
    def may_subscribe_plainly(self) -> bool:
        """Whether subscription commands need nothing but their function."""
        plain = self.reply_mode == REPLY_ON and self.trace is None and self.reservation is None
        return plain and self.tracking is None and self.transaction is None

    @property
    def _has_default_modes(self) -> bool:
        plain = self.reply_mode == REPLY_ON and self.trace is None and not self.holds and not self.import_source
        plain = plain and self.reservation is None and not self.has_left
        watch = self.server.admission.write_watch
        return plain and not self.no_touch and not (self.channels and self.resp == 2) and not (watch.is_on and watch.covers(self))

    @property
    def is_replica(self) -> bool:
        """Whether the connection carries the replication stream of an external replica."""
        return self.replica is not None and self.replica.is_attached

    @property
    def in_subscriber_mode(self) -> bool:
        """Whether the client is in RESP2 subscriber mode, which allows only a few commands."""
        return bool(self.channels) and self.resp == 2

    def stop_listening(self) -> None:
        """End the subscriptions, MONITOR and tracking. Messages that were already published are delivered."""
        if self.channels:
            self.server.channels.leave_all(self)
        self.server.monitor.leave(self)
        self.server.trackers.stop(self)

    def reset(self) -> None:
        """Return to the state of a new connection (RESET)."""
        self.stop_listening()
        store = self.keyspace.by_index(0)
        assert store is not None
        self.use_database(0, store)
        self.resp = 2  # the protocol version of the replies, 2 or 3
        self.name: bytes = b""
        self.end_login()
        self.account, self.subject = self.server.users.default, ""
        # Whether commands other than AUTH, HELLO, QUIT and RESET are allowed.
        self.authenticated = self.server.users.is_open and not self.is_protected
        self.reply_mode = REPLY_ON
        self.no_evict = False
        self.no_touch = False
        self.import_source = False  # set by CLIENT IMPORT-SOURCE: it sees expired keys
        self.readonly = False  # set by READONLY: a replica may serve its reads
        self.asking = False  # the next command was redirected by -ASK
        self.trace: object | None = None  # the trace for the next command (`hypercache.resp.stats.tracing`)
        self.transaction: Transaction | None = None  # the commands queued since MULTI
        self.watched: dict[tuple[StoreLike, bytes], bytes] = {}  # watched keys with their version marks at the time of WATCH
        self.server.users.login_by_certificate(self)

    @property
    def settings(self) -> Settings:
        """The settings with which the node started. Reloads and CONFIG SET do not change them."""
        return self.server.config.settings


def internal_session(server: ServerContext, store: StoreLike, now_ms: int) -> Session:
    """Return a session for the node's own commands on a store. It has no connection and no ACL checks."""
    session = Session(0, server.keyspace, server, now_ms)
    session.trust()
    session.store = store
    return session
