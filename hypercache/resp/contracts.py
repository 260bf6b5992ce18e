"""Structural types (protocols) for the node services that the RESP engine uses.

The pure packages do not import each other; the node's wiring passes in objects that implement these protocols. A store that is
passed back to its keyspace is typed Any, because the keyspace accepts only its own store class.
"""

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

    from twisted.internet.defer import Deferred

    from hypercache.config.sections import JWTSettings
    from hypercache.listeners import Listeners
    from hypercache.resp.acl.catalogue import Catalogue
    from hypercache.resp.acl.rules import User
    from hypercache.resp.acl.users import Change
    from hypercache.resp.definitions import LimitsRequest, MemberFacts, ShardingFacts, StoreFacts, StoreRequest
    from hypercache.resp.glob import Glob
    from hypercache.resp.session import Session
    from hypercache.resp.stats.histogram import Durations
    from hypercache.resp.table import Command, Shares
    from hypercache.scripting.libraries import Library
    from hypercache.values.tags import TagCursor, Tagged


class Reservation(Protocol):
    """Keeps the clients of all members from writing some keys of a Raft store (`hypercache.raft_stores.reservations`)."""

    def extend(self, keys: Iterable[bytes], then: Callable[[], None]) -> None:
        """Add keys, and call ``then`` once other writes to them have stopped, or if that cannot be achieved."""

    def write(self, resp: int, requests: list[list[bytes]], done: Callable[[Sequence[bytes] | str], None]) -> None:
        """Like `StoreLog.write`, for the holder of the reservation."""

    def release(self) -> None:
        """End the reservation."""


class StoreLog(Protocol):
    """The Raft log of a store. Each ``done`` is called exactly once, after the method that received it has returned."""

    def refuses(self, entry: Command, request: list[bytes]) -> str | None:
        """Return the error text if a data command cannot go through this log, otherwise None."""

    def write(self, resp: int, requests: list[list[bytes]], done: Callable[[Sequence[bytes] | str], None], runs: int = 1) -> None:
        """Apply writes atomically and in order. ``done`` receives one reply per request, or a single error text.

        ``runs`` is the number of connections that the requests come from.
        """

    def read(self, done: Callable[[str | None], None]) -> None:
        """Call ``done`` with None once local reads are linearizable, or with an error text."""

    def reserve(self) -> Reservation | None:
        """Return a new reservation, which must be extended at once and released later; None if none can be made."""

    def wait_for_retries(self, keys: Collection[bytes], start: Callable[[], None]) -> None:
        """Call ``start``, possibly at once, when no member is retrying on these keys (`hypercache.raft_stores.contention`)."""

    def log_mark(self, expires_ms: int) -> bytes | None:
        """Return a mark that holds until a value is written or expires (`hypercache.raft_stores.read_sets`); None without a log."""


class Guard(Protocol):
    """A barrier that delays a store's replies until the disk has the writes."""

    def hold(self, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None]) -> bool:
        """Delay the replies to commands that have just run.

        Returns False if there is nothing to wait for. Otherwise ``done`` is called once, later: with None to send the replies, or
        with an error text that replaces them.
        """


class Source(Protocol):
    """Loads the keys that are missing from a store.

    A source may have the attributes ``needs``, the least `hypercache.resp.table.Needs` for which it fetches a key, and ``origin``
    (`hypercache.core.contracts.OriginLike`). The compiled core then runs the commands whose keys are present without `prepare`.
    """

    def prepare(
        self, store: Any, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None]
    ) -> bool:
        """Fetch the missing keys that commands are about to read.

        Returns False if none is missing. Otherwise ``done`` is called once, later: with None when the commands may run, with
        `hypercache.resp.execution.local_run.MUST_WAIT` if the fetch needs free memory (`Pressure`), or with an error text for the
        commands.
        """


class Pressure(Protocol):
    """Backpressure for a store: delays commands until earlier writes have been stored elsewhere."""

    def admits(self, store: Any, entry: Command) -> bool:
        """Return True if a command may run now."""

    def wait(
        self, store: Any, entry: Command, size: int, until: float, done: Callable[[str | None], None], *, fetches: bool
    ) -> None:
        """Queue a command until there is capacity.

        ``size`` is the number of waiting bytes. ``fetches`` means that missing keys need memory too. ``done`` is called once,
        later: with None when the command may proceed, with `hypercache.resp.execution.local_run.NOT_YET` at the time ``until``
        (reactor clock, 0 for never), or with an error text.
        """


class Throttle(Protocol):
    """Delays the writes to certain keys, in stores of any level. Implemented by `hypercache.store_plugins.throttle`."""

    def delay(self, session: Any, entry: Command, request: list[bytes]) -> Callable[[Callable[[str | None], None]], None] | None:
        """Return the function that starts a command's wait; None if it may run now.

        The function's argument is called once, later: with None to try the command again, or with an error text.
        """


class StoreSnapshot(Protocol):
    """A store's keys at one instant. Implemented by `hypercache.store.rdb_snapshot.RdbSnapshot`."""

    @property
    def is_finished(self) -> bool:
        """Whether all entries have been read."""

    @property
    def held_bytes(self) -> int:
        """The memory that only this snapshot needs."""

    def read(self, size: int, timer: Callable[[], float]) -> tuple[int, bytes]:
        """Return a number of keys, and up to ``size`` further bytes of their RDB entries, within a time slice."""


class Router(Protocol):
    """Routes commands to the nodes that own their keys. Implemented by `hypercache.routing.router.Router`."""

    relays: bool  # True if data commands never run locally (a proxy)

    @property
    def ownership_inputs(self) -> Any:
        """The state that `owned` depends on (`hypercache.routing.router.Router.ownership_inputs`)."""

    def assignment_fingerprint(self, store: Any) -> int:
        """Return a number that is equal on nodes with the same slot assignment."""

    def is_unsharded(self, store: Any) -> bool:
        """Return whether all slots of a store have the same primary by design."""

    def waiting_of(self, store: Any) -> Sequence[int] | None:
        """Return a per-slot mask of slots that the ring assigns to this node but that it cannot serve yet, or None."""

    def refusal(self, store: Any, slot: int) -> str:
        """Return the error for a slot that waits for holders that are down; empty for any other."""

    def owned(self, store: Any) -> Sequence[int] | None:
        """Return a per-slot mask with 1 for slots whose commands run locally, or None if all do."""

    def replica_slots(self, store: Any) -> bytes | None:
        """Return a per-slot mask of the slots of which this node is a replica in sync, or None."""

    def primaries(self, store: Any) -> Sequence[int]:
        """Return the primary of each slot of a store; 0 for a slot without one."""

    def primary_nodes(self, store: Any) -> set[int]:
        """Return the distinct `primaries`."""

    def lacks_primary(self, session: Session) -> bool:
        """Return whether a client's store is unsharded, and this node neither knows its primary nor expects to soon."""

    @property
    def has_peers(self) -> bool:
        """Whether other nodes hold data."""

    def count_of(self, store: Any) -> int:
        """Return a store's replica count."""

    @property
    def is_cut_off(self) -> bool:
        """Whether this node is cut off from the majority, and so refuses the ``quorum`` and ``async`` stores."""

    @property
    def holds_all(self) -> bool:
        """Whether this node is a replica of every slot of the stores with the default replica count."""

    def flush_all(
        self, session: Session, request: list[bytes], call: Callable[[Command, list[bytes]], bytes], done: Callable[[bytes], None]
    ) -> None:
        """Run FLUSHALL on all nodes. ``call`` runs a command locally, and ``done`` gets the reply."""

    def run_on_primaries(
        self,
        session: Session,
        entry: Command,
        shares: Shares,
        call: Callable[[Command, list[bytes]], bytes],
        done: Callable[[bytes], None],
    ) -> None:
        """Run the scatter-gather steps of a command. ``call`` runs a command locally, and ``done`` gets the reply."""

    def run_on_others(
        self, session: Session, entry: Command, request: list[bytes], done: Callable[[list[bytes]], None], only: int = 0
    ) -> None:
        """Run a store-independent command on all other nodes, or on ``only`` (`hypercache.routing.scatter_gather`)."""

    def elsewhere(self, session: Session, entry: Command, request: list[bytes]) -> str:
        """Return the error text that redirects a cluster client to a command's keys, or "" if they are local."""

    def screen_bundles(self) -> None:
        """Keep the commands of clients that have just given up from being sent with their bundles."""

    def run_on_any(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Run a store-independent command on any node. Used by proxies."""

    def run(
        self,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        call: Callable[[Command, list[bytes]], bytes],
        done: Callable[[list[bytes] | bytes], None],
    ) -> list[bytes] | bytes | None:
        """Run one connection's commands on the nodes that own their keys, preserving the order per key.

        ``call`` runs one command locally and returns its reply. Returns one reply per command, or all replies joined if none is an
        error. Returns None if the replies are deferred; ``done`` then receives them, never before this method has returned.
        """


class StorePlugins(Protocol):
    """The state that plug-ins keep for each store. Implemented by `hypercache.store_plugins.host.StorePlugins`."""

    def state_of(self, store: str, plugin: str) -> Any:
        """Return a plug-in's state for a store. Raises CommandError if it has none."""

    def backlog_seconds(self) -> float:
        """Return the estimated time that the slowest subscription needs to catch up."""


class LoopStats(Protocol):
    """The cycles of the event loop. Implemented by `hypercache.net.reactor._loop_monitor.LoopMonitor`."""

    def durations(self) -> Durations:
        """Return their histogram."""

    def clear(self) -> None:
        """Forget them."""


class Barrier(Protocol):
    """Waits for the other nodes and proxies. Implemented by `hypercache.cluster.clients.barrier.ClusterBarrier`."""

    @property
    def has_peers(self) -> bool:
        """Whether there is any member to wait for."""

    def wait(self, done: Callable[[], None], *, version: int = 0, near_caches: bool = False) -> None:
        """Call ``done`` later, once the live members have handled all messages sent so far. It never fails.

        They also have this ``version`` of the cluster state. With ``near_caches``, proxies also have the invalidations that any
        node has sent.
        """

    def wait_for_importers(self, done: Callable[[], None]) -> None:
        """Like `wait`. The members also wait for the last commands of the importers that they have disconnected."""


class ClusterReports(Protocol):
    """Gathers the reports of all members."""

    def collect_report(self, done: Callable[[dict[str, Any] | None], None]) -> None:
        """Call ``done`` with the data of ``/cluster``, or with None if there is none."""


class OtherWorkers(Protocol):
    """The other workers of a proxy. Implemented by `hypercache.roles.workers.others.Others`.

    Each ``done`` gets the outcome, and why it is incomplete; that text is empty if all workers have responded.
    """

    def run(self, request: list[bytes], done: Callable[[list[bytes], str], None]) -> None:
        """Run a command on each of them without ACL checks. The outcome is their replies in RESP2."""

    def configure(self, arguments: list[bytes], done: Callable[[list[bytes], str], None]) -> None:
        """Apply the arguments of CONFIG SET to all processes of the proxy, including future ones."""

    def reset_stats(self, done: Callable[[list[bytes], str], None]) -> None:
        """Run CONFIG RESETSTAT on each of them, and on the proxy's totals."""


class RemoteClients(Protocol):
    """The clients of other members. Implemented by `hypercache.cluster.clients._client_commands.ClientCommands`.

    Each ``done`` gets the outcome and why it is incomplete, possibly at once. That text is empty if it is complete.
    """

    def owners(self, client_ids: Collection[int]) -> list[int]:
        """Return the other members that may have any of these clients."""

    def run(self, request: list[bytes], client_ids: Collection[int], done: Callable[[list[bytes], str], None]) -> None:
        """Run a command without ACL checks on the members that have the clients, or without ids on all.

        The outcome is their replies in RESP2.
        """

    def find_target(self, client_id: int, done: Callable[[list[int], str], None]) -> None:
        """Notify a client's member that this one redirects invalidations to it. The outcome is that member, if there is one."""


class Overrides(Protocol):
    """The cluster-wide values from CONFIG SET. Implemented by `hypercache.cluster.clients.overrides.ClusterOverrides`."""

    def all(self) -> Mapping[str, str]:
        """Return the values by parameter name."""

    def share(self, names: Iterable[str]) -> bool:
        """Send this node's values of these parameters to all others. Return False if none is cluster-wide."""

    def reset(self, names: Iterable[str]) -> int:
        """Return every node to its own settings, and return how many values that removes. Raises CommandError."""

    def reconfigured(self, name: str, text: str | None) -> None:
        """Record that a reload has changed a parameter. ``text`` is its new setting, or None for the default."""


class NamedStores(Protocol):
    """Manages the cluster's named stores."""

    def create(self, request: StoreRequest, done: Callable[[bytes], None]) -> None:
        """Create a store. ``done`` is called later with the reply."""

    def drop(self, name: str, done: Callable[[bytes], None]) -> None:
        """Drop a store. ``done`` is called later with the reply."""

    def set_level(self, name: str, level: str, done: Callable[[bytes], None]) -> None:
        """Change a store's level. ``done`` is called later with the reply, once the live members have applied it."""

    def set_limits(self, request: LimitsRequest, done: Callable[[bytes], None]) -> None:
        """Change a store's limits. ``done`` is called later with the reply, once the live members have applied them."""

    def database_limits(self, name: str) -> StoreRequest | None:
        """Return the limits of a numbered store; None if it was never given any."""

    def set_sharding(self, name: str, mode: str, done: Callable[[bytes], None]) -> None:
        """Choose whether a store is sharded. ``done`` is called later with the reply, possibly before the switch has ended."""

    def sharding_of(self, name: str) -> ShardingFacts | None:
        """Return how a store is sharded; None if it does not exist or has level ``raft``."""

    def await_switch(self, name: str, done: Callable[[bytes], None]) -> None:
        """Call ``done``, now or later, with OK once no switch of a store's sharding is due, or with an error after a timeout."""

    def map(self, number: int, name: str, done: Callable[[bytes], None]) -> None:
        """Map a database number to a store, or remove its mapping if ``name`` is empty. ``done`` is called later with the reply."""

    def recover(self, name: str, done: Callable[[bytes], None]) -> None:
        """End a store's wait for its holders, or the report of its loss. ``done`` is called later with the reply."""

    def find(self, name: str, done: Callable[[bytes | None], None]) -> None:
        """Catch up with the cluster's store definitions. ``done`` is called later with None or an error reply."""

    def all(self) -> Iterable[StoreFacts]:
        """Return all stores, ordered by name."""


class Libraries(Protocol):
    """The cluster's function libraries."""

    def all(self) -> Mapping[str, Library]:
        """Return the libraries by name. The same object is returned until they change."""

    def change(
        self,
        done: Callable[[bytes], None],
        *,
        add: Sequence[Library] = (),
        drop: Sequence[str] = (),
        clear: bool = False,
        replace: bool = False,
        of_all: bool = False,
    ) -> None:
        """Add and drop libraries atomically. ``done`` is called later with the reply.

        The libraries in ``drop``, or all with ``clear``, are dropped first. ``replace`` allows overwriting a library of the same
        name. ``of_all`` means that the client sends the command to every node, as cluster clients do: a change that another node
        has just made then counts as success.
        """


class Metadata(Protocol):
    """The cluster metadata of store plug-ins. Each change fails with CommandError, or fires once all live members have it."""

    on_change: Listeners[[str, str]]  # called with the store and the plug-in whose entries have changed

    def entries(self, store: str, plugin: str) -> Mapping[bytes, bytes]: ...
    def owners(self) -> list[tuple[str, str]]: ...
    def compare_and_set(
        self, store: str, plugin: str, name: bytes, expected: bytes | None, value: bytes | None
    ) -> Deferred[bool]: ...
    def flushable_stores(self) -> set[str]: ...
    def flush(self, stores: Sequence[str]) -> Deferred[bool]: ...


class UserCommitter(Protocol):
    """Commits ACL user changes through Raft."""

    def change(self, change: Change, again: Callable[[], Change], done: Callable[[bytes], None]) -> None:
        """Commit a change. ``done`` is called later with the reply.

        After a conflicting change, ``again`` is called to rebuild the change from the current state. It may raise CommandError.
        """


class TokenIssuers(Protocol):
    """The issuers of the authenticator ``jwt``."""

    def configure(self, settings: JWTSettings) -> None:
        """Apply reloaded settings. Raises ConfigurationError."""

    def not_ready_reason(self) -> str:
        """Return which issuer has had no keys since the start; empty if there is none."""

    def stats(self) -> dict[str, dict[str, Any]]:
        """Return the state of each issuer, by its section."""


class UsersFile(Protocol):
    """An ACL file in Redis' format."""

    def read(self, catalogue: Catalogue, *, all_channels: bool = False) -> Mapping[str, User]:
        """Return the users by name. ``all_channels`` is ``acl-pubsub-default``. Raises ConfigurationError."""

    def write(self, lines: Iterable[bytes]) -> None:
        """Replace the file's content with these lines. Raises ConfigurationError."""


class ClusterMembers(Protocol):
    """Manages cluster membership."""

    def all(self) -> Iterable[MemberFacts]:
        """Return all members, ordered by ID."""

    def remove(self, node_id: int, done: Callable[[bytes], None]) -> None:
        """Permanently remove a member (0 for this node). ``done`` is called later with the reply."""

    def transfer(self, node_id: int, done: Callable[[bytes], None]) -> None:
        """Transfer leadership to another voter. ``done`` is called later with the reply."""

    def weigh(self, node_id: int, vnodes: int, done: Callable[[bytes], None]) -> None:
        """Set a member's weight; 0 drains it. ``done`` is called later with the reply."""

    def raise_feature_level(self, done: Callable[[bytes], None]) -> None:
        """Raise the feature level to the lowest that a member supports. ``done`` is called later with the reply."""

    def recover(self, done: Callable[[bytes], None], *, is_dry_run: bool) -> None:
        """Make this node the start of a new majority. ``done`` is called later with the reply."""


class FillLeasesLike(Protocol):
    """The fill leases of a store. Implemented by `hypercache.store.fill_leases.FillLeases`."""

    def get(self, key: bytes) -> object | None: ...
    def grant(self, key: bytes, token: bytes, on_end: Callable[[], None]) -> object: ...
    def is_held(self, key: bytes, token: bytes) -> bool: ...
    def discard(self, key: bytes) -> None: ...
    def invalidate_tags(self, tags: Iterable[bytes]) -> None: ...
    def predates(self, key: bytes, tags: Iterable[bytes]) -> bool: ...


class StoreLike(Protocol):
    """A named store. Implemented by `hypercache.store.Store`.

    Values are typed as ``bytes``, which most commands expect. Values of other types (`hypercache.values`) are objects.
    """

    name: str
    level: str
    table: Any
    dirty: Any
    awaited: Any
    events: Any
    log: StoreLog | None
    guard: Guard | None
    source: Source | None
    pressure: Pressure | None
    now_ms: int
    maxmemory: int
    hits: int
    misses: int
    expired: int
    expired_copies: int
    expired_fields: int
    evicted: int
    exchanges: int
    importing: bool
    shows_expired: bool
    floor: int
    local_flushes: int
    write_refusal: str

    @property
    def expiry_ms(self) -> int: ...
    @property
    def policy(self) -> Any: ...
    def __len__(self) -> int: ...
    @property
    def stamp(self) -> int: ...
    @property
    def leases(self) -> FillLeasesLike: ...
    @property
    def volatile(self) -> int: ...
    @property
    def has_vectors(self) -> bool: ...
    def get(self, key: bytes) -> bytes | None: ...
    def peek(self, key: bytes) -> bytes | None: ...
    def stored(self, key: bytes) -> Any: ...
    def unshared(self, key: bytes, value: Any) -> Any: ...
    def revert(self, key: bytes) -> None: ...
    def contains(self, key: bytes) -> bool: ...
    def touch(self, key: bytes) -> bool: ...
    def put(self, key: bytes, value: bytes | Tagged, deadline: int = 0) -> None: ...
    def tags(self, key: bytes) -> bytes: ...
    def set_tags(self, key: bytes, tag_list: bytes) -> None: ...
    def hand_over_tags(self, source: bytes, target: bytes) -> None: ...
    def note_move(self, key: bytes, target: Any, new_key: bytes) -> None: ...
    def tag_cursor(self) -> TagCursor: ...
    def scan_tags(
        self, wanted: Sequence[bytes], cursor: TagCursor, count: int, owned: Sequence[int] | None
    ) -> tuple[TagCursor, list[bytes]]: ...
    def invalidate_unloaded(self, tags: Iterable[bytes]) -> None: ...
    def plugin_bytes(self) -> int: ...
    def tag_stats(self) -> tuple[int, int, int]: ...
    def own(self, key: bytes) -> Any: ...
    def current(self, key: bytes, value: Any, *, modifies: bool = False, named: Sequence[bytes] | None = None) -> Any: ...
    def replace(self, key: bytes, value: Any, by: Sequence[bytes] | None = None) -> None: ...
    def patch(self, key: bytes, at: int, piece: bytes, by: Sequence[bytes]) -> int: ...
    def delete(self, key: bytes) -> bool: ...
    def would_overwrite(self, key: bytes) -> bool: ...
    def supersede(self, key: bytes, stamp: int) -> None: ...
    def set_deadline(self, key: bytes, deadline: int) -> bool: ...
    def deadline(self, key: bytes) -> int | None: ...
    def mark(self, key: bytes) -> bytes: ...
    def is_unchanged(self, key: bytes, mark: bytes) -> bool: ...
    def content_mark(self, key: bytes) -> bytes: ...
    def is_large(self, key: bytes) -> bool: ...
    def unchanged_until(self, key: bytes) -> int: ...
    def idle_seconds(self, key: bytes) -> int | None: ...
    def frequency(self, key: bytes) -> int | None: ...
    def held(self, key: bytes) -> tuple[Any, int, int] | None: ...
    def set_use(self, key: bytes, *, idle_seconds: int | None, frequency: int | None) -> None: ...
    def memory_of(self, key: bytes) -> int | None: ...
    def frozen_bytes(self) -> int: ...
    def average_ttl_ms(self) -> int: ...
    def keys(self) -> Iterator[bytes]: ...
    def scan(self, cursor: int, count: int, pattern: Glob | None = None) -> tuple[int, list[bytes]]: ...
    def count_in_slot(self, slot: int) -> int: ...
    def volatile_in_slot(self, slot: int) -> int: ...
    def count_among(self, owned: Sequence[int]) -> int: ...
    def keys_in_slot(self, slot: int, count: int) -> list[bytes]: ...
    def open_snapshot(self, owned: bytes, now_ms: int) -> StoreSnapshot: ...
    def share_snapshots_of(self, other: Any) -> None: ...
    def prepare_freeze(self) -> bool: ...
    def is_being_saved(self) -> bool: ...
    def dump_slot(self, slot: int) -> tuple[bytes, int]: ...
    def random_key(self, owned: Sequence[int] | None = None) -> bytes | None: ...
    def load(self, key: bytes, value: Any, deadline: int) -> None: ...
    def blank(self, now_ms: int) -> StoreLike: ...
    def flush(self) -> None: ...
    def apply_flush(self, stamp: int) -> None: ...
    def next_stamp(self) -> int: ...
    def observe(self, stamp: int) -> None: ...
    def exchange(self, other: Any) -> None: ...
    def release_one(self) -> bool: ...
    def used_bytes(self) -> int: ...
    def pin(self, keys: Iterable[bytes]) -> None: ...
    def unpin(self, keys: Iterable[bytes]) -> None: ...


class DefragmenterLike(Protocol):
    """`hypercache.store.defragmenter.Defragmenter`, as commands see it."""

    def purge(self) -> None: ...
    def memory_fields(self) -> Mapping[str, str | int | float]: ...
    def stats_fields(self) -> Mapping[str, int]: ...
    def reset_counters(self) -> None: ...


class KeyspaceLike(Protocol):
    """All stores of a node. Implemented by `hypercache.store.Keyspace`."""

    now_ms: int
    maxmemory: int
    databases: int
    mapped: Mapping[int, str]
    alone: bool
    expires_actively: bool
    importing: bool
    has_read_only: bool
    peak_bytes: int
    events: Any
    before_advance: Listeners[[]]
    level_of: Callable[[str], str]

    @property
    def policy(self) -> Any: ...
    @property
    def defragmenter(self) -> DefragmenterLike: ...
    def advance(self, now_ms: int) -> None: ...
    def map_databases(self, mapped: Mapping[int, str], missing_log: Callable[[str], Any]) -> None: ...
    def is_replaced(self, store: Any) -> bool: ...
    def by_index(self, index: int) -> StoreLike | None: ...
    def by_name(self, name: str, *, create: bool = False) -> StoreLike | None: ...
    def named(self, name: str) -> StoreLike | None: ...
    def index_of(self, store: Any) -> int: ...
    def numbers_of(self, name: str) -> list[int]: ...
    def all_stores(self) -> Iterable[StoreLike]: ...
    def flush_undefined(self, stamp: int = 0) -> None: ...
    def refuse_writes(self, refusal_of: Callable[[str], str] | None) -> Sequence[StoreLike]: ...
    def flush_refusal(self) -> str: ...
    @property
    def configured_maxmemory(self) -> int: ...
    def used_bytes(self) -> int: ...
    def operation_log_bytes(self) -> int: ...
    def keep_expired(self, *, kept: bool) -> None: ...
    def make_room(self, store: Any) -> bool: ...
    def has_room(self, store: Any) -> bool: ...


class Client(Protocol):
    """A RESP client connection, as used by CLIENT LIST and CLIENT KILL."""

    @property
    def session(self) -> Session: ...
    @property
    def is_stalled(self) -> bool: ...
    def describe(self) -> dict[str, str | int]:
        """Return the connection-level fields of CLIENT LIST: addresses, file descriptor and buffer sizes."""

    def kill(self) -> None:
        """Like `finish`, but within a time limit, and commands no longer see the client. Not for the caller's own connection."""

    def abort(self) -> None:
        """Close the connection immediately, and discard its unsent replies."""

    def finish(self) -> None:
        """Start no further command, and close the connection once those that have begun have their replies."""

    def refresh_session(self) -> None:
        """Refresh cached session state after its permissions or its store were changed from outside."""


class Clients(Protocol):
    """All RESP client connections of a node."""

    accepted: int
    rejected: int
    cut: int

    @property
    def bytes_in(self) -> int: ...
    @property
    def bytes_out(self) -> int: ...
    @property
    def paused(self) -> int: ...
    @property
    def evicted(self) -> int: ...
    def limit_memory(self) -> None:
        """Apply ``maxmemory-clients`` now."""

    def collect(self, session: Session, size: int) -> None:
        """Count replies that wait for the rest of a client's batch. This closes a client for which they are too large."""

    def __iter__(self) -> Iterator[Client]: ...
    def __len__(self) -> int: ...
    def get(self, client_id: int) -> Client | None: ...
    def reset_counters(self) -> None: ...
