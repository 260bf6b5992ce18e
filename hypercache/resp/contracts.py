"""What the RESP engine needs of the node, as structural types.

The pure packages do not import each other; whoever wires a node hands in objects of these shapes. A store that is handed back to
its keyspace is typed Any: the keyspace takes its own kind of store alone.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from hypercache.resp.acl.catalogue import Catalogue
    from hypercache.resp.acl.rules import User
    from hypercache.resp.acl.users import Change
    from hypercache.resp.definitions import MemberFacts, StoreFacts, StoreRequest
    from hypercache.resp.glob import Glob
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command
    from hypercache.scripting.libraries import Library


class StoreLog(Protocol):
    """What the commands of a logged store go through. Each ``done`` is called once, after the call that took it has returned."""

    def refuses(self, entry: Command, request: list[bytes]) -> str | None:
        """Return the error line where a command on data may not go through this log, else None."""

    def write(self, resp: int, requests: list[list[bytes]], done: Callable[[Sequence[bytes] | str], None], runs: int = 1) -> None:
        """Apply writes in their order, with nothing in between. ``done`` gets a reply for each, or one error line.

        They are those of ``runs`` connections.
        """

    def read(self, done: Callable[[str | None], None]) -> None:
        """Call ``done`` when reads of the store are linearizable: with None, or the error line that answers them."""


class Guard(Protocol):
    """What the replies of a store's commands wait for: a majority of the replicas, a disk."""

    def hold(self, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None]) -> bool:
        """Hold the replies to commands that have just been run.

        Returns False if there is nothing to wait for. Else ``done`` is called once, later: with None to send the replies, or with
        the error line that replaces them.
        """


class Source(Protocol):
    """Where a store's missing keys come from."""

    def prepare(
        self, store: Any, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None]
    ) -> bool:
        """Fetch the keys that commands are about to read and the store lacks.

        Returns False if none is missing. Else ``done`` is called once, later: with None when the commands may run, with
        `hypercache.resp.execution.local_run.MUST_WAIT` if that needs room (`Pressure`), or with the error line that answers them.
        """


class Pressure(Protocol):
    """What a store's commands wait for before they run: that what was written before them is kept elsewhere, too."""

    def admits(self, store: Any, entry: Command) -> bool:
        """Say whether a command may run now."""

    def wait(
        self, store: Any, entry: Command, size: int, until: float, done: Callable[[str | None], None], *, fetches: bool
    ) -> None:
        """Have a command wait for room.

        ``size`` is the number of waiting bytes. ``fetches`` says that missing keys need room, too. ``done`` is called once, later:
        with None when the command may go on, with `hypercache.resp.execution.local_run.NOT_YET` at ``until`` (the reactor's clock,
        0 for
        never), or with the error line that answers it.
        """


class Router(Protocol):
    """Which node runs what; `hypercache.routing.router.Router` is the one."""

    relays: bool  # whether no command on data ever runs here

    @property
    def decisive(self) -> Any:
        """What `owned` depends on (`hypercache.routing.router.Router.decisive`)."""

    def division(self, store: Any) -> int:
        """Return what nodes that divide a store's slots alike have in common (`hypercache.routing.router.Router.division`)."""

    def unserved(self, store: Any) -> Sequence[int] | None:
        """Return 1 for each slot of the store that is this node's by the ring, and is not served now; None where there is none."""

    def refusal(self, store: Any, slot: int) -> str:
        """Return the error line for a slot that is not served and will not be by itself; empty where it may be soon."""

    def owned(self, store: Any) -> Sequence[int] | None:
        """Return 1 for each slot of the store whose commands run here, else 0; None where all do."""

    @property
    def ask_others(self) -> Callable[[Any, Command, list[bytes], Callable[[list[bytes]], None]], None]:
        """Have every other node run a command that is about no store (`routing.scatter_gather.Everywhere.ask_others`)."""

    def elsewhere(self, session: Session, entry: Command, request: list[bytes]) -> str:
        """Return the error line that sends a client of Redis Cluster to where a command's keys are; empty where they are here."""

    def ask_any(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Have any node run a command that is about no store: for who relays."""

    def run(
        self,
        session: Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        call: Callable[[Command, list[bytes]], bytes],
        done: Callable[[list[bytes] | bytes], None],
    ) -> list[bytes] | bytes | None:
        """Run commands of one connection where their keys are, those on the same key in order.

        ``call`` runs one here and returns its reply. Returns a reply for each, or all of them joined if none is an error. Returns
        None if they come later: then ``done`` gets them, never before this has returned.
        """


class NamedStores(Protocol):
    """The stores that the cluster has defined."""

    def create(self, request: StoreRequest, done: Callable[[bytes], None]) -> None:
        """Have a store made; ``done`` is called later, with the reply."""

    def drop(self, name: str, done: Callable[[bytes], None]) -> None:
        """Have a store dropped; ``done`` is called later, with the reply."""

    def recover(self, name: str, done: Callable[[bytes], None]) -> None:
        """Have what is left of a store taken for all of it; ``done`` is called later, with the reply."""

    def find(self, name: str, done: Callable[[bytes | None], None]) -> None:
        """Bring this node in sync with the cluster; ``done`` is called later, with None, or an error reply where that failed."""

    def all(self) -> Iterable[StoreFacts]:
        """Return what is defined, by name."""


class Libraries(Protocol):
    """The libraries of functions that the cluster has."""

    def all(self) -> Mapping[str, Library]:
        """Return them by name: the same object for as long as none has changed."""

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
        """Add and drop libraries, all or nothing; ``done`` is called later, with the reply.

        Those in ``drop``, or all with ``clear``, are dropped first. ``replace`` allows a new one to replace its namesake.
        ``of_all`` says that the client asks every node, as those of Redis Cluster do: a change that another node has just made
        counts as success.
        """


class UserKeeper(Protocol):
    """Who has changes of users agreed on by all members."""

    def change(self, change: Change, again: Callable[[], Change], done: Callable[[bytes], None]) -> None:
        """Change users; ``done`` is called later, with the reply.

        After a conflicting change ``again`` is called. It returns the change by the present state, or raises CommandError.
        """


class UsersFile(Protocol):
    """A file of users in Redis' format."""

    def read(self, catalogue: Catalogue) -> Mapping[str, User]:
        """Return the users by name. Raises ConfigurationError."""

    def requires_login(self) -> bool:
        """Return whether the file turns the default user off or gives it a password. Raises ConfigurationError."""

    def write(self, lines: Iterable[bytes]) -> None:
        """Have it hold these lines. Raises ConfigurationError."""


class ClusterMembers(Protocol):
    """The members of the cluster."""

    def all(self) -> Iterable[MemberFacts]:
        """Return who is a member, by id."""

    def remove(self, node_id: int, done: Callable[[bytes], None]) -> None:
        """Have a member (0: this node) leave for good; ``done`` is called later, with the reply."""

    def transfer(self, node_id: int, done: Callable[[bytes], None]) -> None:
        """Hand the leadership to another voter; ``done`` is called later, with the reply."""

    def weigh(self, node_id: int, vnodes: int, done: Callable[[bytes], None]) -> None:
        """Give a member a weight, 0 to drain it; ``done`` is called later, with the reply."""


class StoreLike(Protocol):
    """A named store; `hypercache.store.Store` is the one.

    Values are typed as strings, which nearly all commands want; those of other types (`hypercache.values`) are objects.
    """

    name: str
    level: str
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
    evicted: int

    def __len__(self) -> int: ...
    @property
    def volatile(self) -> int: ...
    def get(self, key: bytes) -> bytes | None: ...
    def peek(self, key: bytes) -> bytes | None: ...
    def contains(self, key: bytes) -> bool: ...
    def touch(self, key: bytes) -> bool: ...
    def put(self, key: bytes, value: bytes, deadline: int = 0) -> None: ...
    def own(self, key: bytes) -> Any: ...
    def current(self, key: bytes, value: Any) -> Any: ...
    def replace(self, key: bytes, value: Any, by: Sequence[bytes] | None = None) -> None: ...
    def patch(self, key: bytes, at: int, piece: bytes, by: Sequence[bytes]) -> int: ...
    def delete(self, key: bytes) -> bool: ...
    def set_deadline(self, key: bytes, deadline: int) -> bool: ...
    def deadline(self, key: bytes) -> int | None: ...
    def mark(self, key: bytes) -> bytes: ...
    def content_mark(self, key: bytes) -> bytes: ...
    def idle_seconds(self, key: bytes) -> int | None: ...
    def frequency(self, key: bytes) -> int | None: ...
    def held(self, key: bytes) -> tuple[Any, int, int] | None: ...
    def set_use(self, key: bytes, *, idle_seconds: int | None, frequency: int | None) -> None: ...
    def memory_of(self, key: bytes) -> int | None: ...
    def average_ttl_ms(self) -> int: ...
    def keys(self) -> Iterator[bytes]: ...
    def scan(self, cursor: int, count: int, pattern: Glob | None = None) -> tuple[int, list[bytes]]: ...
    def count_in_slot(self, slot: int) -> int: ...
    def volatile_in_slot(self, slot: int) -> int: ...
    def count_among(self, owned: Sequence[int]) -> int: ...
    def keys_in_slot(self, slot: int, count: int) -> list[bytes]: ...
    def random_key(self, owned: Sequence[int] | None = None) -> bytes | None: ...
    def blank(self, now_ms: int) -> StoreLike: ...
    def flush(self) -> None: ...
    def apply_flush(self, stamp: int) -> None: ...
    def next_stamp(self) -> int: ...
    def exchange(self, other: Any) -> None: ...
    def release_one(self) -> bool: ...
    def used_bytes(self) -> int: ...
    def pin(self, keys: Iterable[bytes]) -> None: ...
    def unpin(self, keys: Iterable[bytes]) -> None: ...


class KeyspaceLike(Protocol):
    """The stores of a node; `hypercache.store.Keyspace` is the one."""

    now_ms: int
    maxmemory: int
    databases: int
    alone: bool
    expires_unasked: bool
    peak_bytes: int
    events: Any

    def advance(self, now_ms: int) -> None: ...
    def by_index(self, index: int) -> StoreLike | None: ...
    def named(self, name: str) -> StoreLike | None: ...
    def index_of(self, store: Any) -> int: ...
    def all_stores(self) -> Iterable[StoreLike]: ...
    def empty_aside(self, stamp: int = 0) -> None: ...
    def used_bytes(self) -> int: ...
    def keep_expired(self, *, kept: bool) -> None: ...
    def make_room(self, store: Any) -> bool: ...
    def has_room(self, store: Any) -> bool: ...


class Client(Protocol):
    """A connection at the RESP door, as CLIENT LIST and CLIENT KILL see it."""

    @property
    def session(self) -> Session: ...
    def describe(self) -> dict[str, str | int]:
        """Return what CLIENT LIST shows of the connection itself, by its names: the addresses, the descriptor, the buffers."""

    def kill(self) -> None:
        """Close the connection at once."""

    def finish(self) -> None:
        """Close the connection when all replies went out."""

    def look_again(self) -> None:
        """Take note that others have changed what its session may do."""


class Clients(Protocol):
    """All connections at the RESP doors of a node."""

    accepted: int
    rejected: int
    cut: int

    @property
    def bytes_in(self) -> int: ...
    @property
    def bytes_out(self) -> int: ...
    @property
    def paused(self) -> int: ...
    def __iter__(self) -> Iterator[Client]: ...
    def __len__(self) -> int: ...
    def get(self, client_id: int) -> Client | None: ...
    def reset_counters(self) -> None: ...
