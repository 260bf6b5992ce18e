"""What a connection remembers between two commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.resp.acl.account import NODE

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.commands.server.transactions import Transaction
    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import KeyspaceLike, StoreLike
    from hypercache.resp.execution.blocking import BlockedClient
    from hypercache.resp.lua.optimistic_run import Draft
    from hypercache.resp.pubsub.channels import Name
    from hypercache.resp.pubsub.tracking import Tracking

REPLY_ON: Final = 0
REPLY_OFF: Final = 1
REPLY_SKIP: Final = 2
REPLY_SKIP_NEXT: Final = 3


class Session:
    """The state of one client connection."""

    __slots__ = (
        "account",
        "address",
        "asked",
        "asker",
        "asking",
        "authenticated",
        "blocked",
        "certified",
        "channels",
        "client_id",
        "closing",
        "clustered",
        "commands",
        "connected_ms",
        "copied_ms",
        "draft",
        "foreign",
        "forwarded",
        "is_disconnected",
        "keyspace",
        "last_command",
        "last_ms",
        "later",
        "library_name",
        "library_version",
        "listens",
        "name",
        "no_evict",
        "no_touch",
        "push",
        "readonly",
        "reply_mode",
        "resp",
        "scripted",
        "seen",
        "server",
        "store",
        "trace",
        "tracking",
        "transaction",
        "waited_ns",
        "watched",
    )

    def __init__(self, client_id: int, keyspace: KeyspaceLike, server: ServerContext, now_ms: int) -> None:
        self.client_id = client_id
        self.keyspace = keyspace
        self.server = server
        # `copied_ms`: when its client last asked for copies of what it had written (WAIT), Unix milliseconds.
        self.connected_ms = self.last_ms = self.copied_ms = now_ms
        # `waited_ns`: for how long a log was asked for leave to run the next commands, in nanoseconds.
        self.commands = self.waited_ns = 0
        self.last_command = "NULL"
        self.address = "?:0"
        self.library_name = b""
        self.library_version = b""
        self.certified = ""  # the user that its client's certificate names; empty for none
        # `closing`: set by a command after whose reply the connection closes; `foreign`: it closes since what it speaks is HTTP.
        self.closing = self.foreign = False
        # `clustered`: it is a client of Redis Cluster, to whom this node is one of such a cluster: it answers of its own slots
        # alone; `forwarded`: its commands come from another node, which takes this one for the primary of their keys: none is sent
        # on; `scripted`: its commands are a script's.
        self.clustered = self.forwarded = self.scripted = False
        self.asked: list[bytes] | None = None  # the request that is being run for its client by itself: its reply may come later
        self.asker: object | None = None  # the link of the node whose client it serves, where it is forwarded; None for none
        # What its commands, which are scripts', make of a store that a log changes; None where they change their store.
        self.draft: Draft | None = None
        self.seen = 0  # the last request for others that began before its last reply left (`hypercache.proxy.reads`)
        self.blocked: BlockedClient | None = None  # what its client waits for; None for nothing
        self.channels: dict[Name, None] = {}  # what its client listens to
        self.listens = [0, 0, 0]  # how many of these are channels, patterns, and channels of one slot
        self.push: Callable[[bytes], None] = lambda _: None  # sends its client what it has not asked for
        self.is_disconnected: Callable[[], bool] = lambda: False  # whether its client has closed, even if that is unread
        # Notes what it reads, for a client that is to hear when that changes; None where nobody is.
        self.tracking: Tracking | None = None
        # Set by a command whose reply comes later, which itself returns None: called once with what takes the reply.
        self.later: Callable[[Callable[[bytes], None]], None] | None = None
        self.reset()

    def trust(self) -> None:
        """Have it be no client's: whoever sends its commands may do everything, or has been asked for its rights."""
        self.account, self.authenticated = NODE, True

    @property
    def is_plain(self) -> bool:
        """Whether its commands are run and answered like anybody's, but for MULTI."""
        plain = self.reply_mode == REPLY_ON and self.trace is None
        return plain and not self.no_touch and not self.only_listens and (self.tracking is None or self.tracking.is_plain)

    @property
    def only_listens(self) -> bool:
        """Whether its client can ask for little: it listens, and could not tell replies from messages."""
        return bool(self.channels) and self.resp == 2

    def reset(self) -> None:
        """Return to the state of a new connection (RESET)."""
        if self.channels:
            self.server.channels.leave_all(self)
        self.server.observed.leave(self)
        self.server.trackers.stop(self)
        store = self.keyspace.by_index(0)
        assert store is not None
        self.store: StoreLike = store
        self.resp = 2  # the protocol version of the replies, 2 or 3
        self.name = b""
        self.account = self.server.users.default
        self.authenticated = self.server.users.is_open  # whether commands other than AUTH, HELLO, QUIT and RESET are served
        self.server.users.introduce(self)
        self.reply_mode = REPLY_ON
        self.no_evict = False
        self.no_touch = False
        self.readonly = False  # READONLY's state: its reads may be served by a replica
        self.asking = False  # the next command was redirected by -ASK
        self.trace: object | None = None  # what the next command belongs to (`hypercache.resp.stats.tracing`)
        self.transaction: Transaction | None = None  # the commands since MULTI
        self.watched: dict[tuple[StoreLike, bytes], bytes] = {}  # what EXEC depends on: what the keys were like
