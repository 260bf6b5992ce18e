"""Functions and tables of earlier releases that the package no longer uses. `hypercache.former_names` has their import paths."""

from __future__ import annotations

import time
from collections.abc import Hashable
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

from twisted.internet.defer import ensureDeferred

from hypercache.changes.stamps import joined
from hypercache.cluster_state._client_ids import worker_of
from hypercache.config.sections import Settings, secret_names, setting_specs
from hypercache.errors import ConfigurationError, DeadlineError, MalformedMessageError, RequestError
from hypercache.net.tls.context import ServerContext
from hypercache.persistence.directory_probe import _stored
from hypercache.persistence.disk import _FULL
from hypercache.persistence.stores.records import StoreReader
from hypercache.resp import built_in_commands
from hypercache.resp.metadata import traits
from hypercache.resp.metadata.tips import tips_of
from hypercache.resp.replies import request_parts
from hypercache.resp.reply_scanner import split_replies
from hypercache.ring import NO_NODE
from hypercache.roles.process.fd_limits import clients_that_fit
from hypercache.roles.wiring.client_port import hold_script_changes, script_environment
from hypercache.roles.wiring.consensus import RaftWiring, control_plane_on_disk
from hypercache.roles.workers._limits import WORKER_INVALIDATIONS_MAX_BYTES, WORKER_RELAY_SECONDS
from hypercache.routing.forwarding import CommandTask
from hypercache.slots import slot_of
from hypercache.values.expiring_hashes import FieldDeadlines
from hypercache.values.hashes import HASH, Hash
from hypercache.values.registry import stand_in
from hypercache.wire.messages import CommandReply
from hypercache.wire.tracing import span_id, trace_id

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from OpenSSL import SSL
    from twisted.internet.interfaces import IReactorTime

    from hypercache import resp
    from hypercache.changes.dispatcher import Changes
    from hypercache.changes.version_vectors import Resolver
    from hypercache.cluster_state.state import ControlState
    from hypercache.config.sections import TLSSettings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.tls.context import Certificates
    from hypercache.persistence.disk import Disk
    from hypercache.persistence.identity import Identity
    from hypercache.resp.pubsub.tracking import Tracking
    from hypercache.resp.table import Command
    from hypercache.roles.wiring.sharding import ShardingWiring
    from hypercache.roles.workers.channel import Channel
    from hypercache.routing.pending_batch import PendingBatch
    from hypercache.store import EvictionPolicy, Keyspace, Store
    from hypercache.wire import Message
    from hypercache.wire.extension import Trace
    from hypercache.wire.messages import QuorumRecord

QUORUM_DRAIN_POLL_SECONDS: Final = 0.001
_SPECS: Final = setting_specs().items()
SIZES: Final = frozenset(name for name, spec in _SPECS if spec.unit == "bytes")
LOWEST: Final = {name: spec.min for name, spec in _SPECS if spec.min}
HIGHEST: Final = {name: spec.max for name, spec in _SPECS if spec.max is not None}
CHOICES: Final = {name: spec.choices for name, spec in _SPECS if spec.choices}
SHARES: Final = frozenset(name for name, spec in _SPECS if not spec.unit and isinstance(attrgetter(name)(Settings()), float))
SECRETS: Final = tuple(secret_names())
PATHS: Final = frozenset(name for name, spec in _SPECS if spec.path)
TOLD: Final = frozenset(name for name, spec in _SPECS if spec.advertised)

_COMMANDS: Final = [each for entry in built_in_commands().commands.values() for each in (entry, *entry.subcommands.values())]
SYNTAX: Final = {entry.name: entry.syntax for entry in _COMMANDS if entry.syntax}
TIPS: Final = {entry.name: tuple(tips_of(entry)) for entry in _COMMANDS if entry.tips}
ALLOWED: Final = frozenset(entry.name for entry in _COMMANDS if traits.ALLOW_SUBSCRIBED in entry.traits)
AT_PRIMARY: Final = frozenset(entry.name for entry in _COMMANDS if traits.JOINS_BATCH in entry.traits)
MAY_REPLICATE: Final = frozenset(entry.name for entry in _COMMANDS if traits.COUNTS_AS_WRITE in entry.traits)
NEVER_QUEUED: Final = frozenset(entry.name for entry in _COMMANDS if traits.RUNS_IN_MULTI in entry.traits)
TOO_NEW: Final = "ERR '{name}' runs when all nodes of the cluster have this version"


def connect_scripts(server: resp.ServerContext, changes: Changes, reactor: IReactorTime) -> None:
    """Let the scripts of an existing server context write to the log and be suspended."""
    server.scheduler.clock, server.scripting.seconds = reactor, reactor.seconds
    server.scripting.environment = script_environment(reactor, reactor)
    hold_script_changes(server, changes)


def format_traceparent(trace: Trace) -> str:
    """Return the W3C ``traceparent`` header for the calls that a traced request makes."""
    return f"00-{trace_id(trace).hex()}-{span_id(trace).hex()}-01"


def holds_stores(data_dir: Path) -> bool:
    """Return whether a data directory has persisted records. Raises OSError if it cannot be read."""
    return any(isinstance(found, list) for found in _stored(data_dir))


def is_full(error: OSError) -> bool:
    """Return whether an error means that the disk or the quota is full."""
    return error.errno in _FULL


def raise_file_limit(max_clients: int) -> None:
    """Raise the open-file limit for that many clients, as far as the hard limit allows."""
    clients_that_fit(max_clients, 0)


def read_config(path: str | None) -> str:
    """Return the text of a configuration file; empty for None. Raises ConfigurationError if it cannot be read."""
    try:
        return "" if path is None else Path(path).read_text(encoding="utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigurationError(f"the configuration file {path} cannot be read: {error}") from None


def read_file(disk: Disk, name: str) -> Iterator[tuple[int, object]]:
    """Iterate over a store file as `StoreReader` does."""
    return iter(StoreReader(disk, name))


def server_context(certificates: Certificates, settings: TLSSettings, section: str) -> SSL.Context:
    """Return a context for incoming connections. Raises ConfigurationError if OpenSSL rejects the certificates."""
    return ServerContext(certificates, settings, section).current(time.time())


def last_stamp_of(store: Store, key: bytes) -> int:
    """Return the stamp of a record or tombstone; 0 for neither."""
    return store.last_stamp(key)


def stamp_of(record: QuorumRecord) -> int:
    """Return a record's stamp."""
    return joined(record.hlc, record.origin)


class ConsensusWiring(RaftWiring):
    """A `RaftWiring` whose log is in the data directory. ``callbacks`` are those of `control_plane_on_disk`."""

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        keyspace: Keyspace,
        sharding: ShardingWiring,
        policies: Mapping[str, EvictionPolicy],
        resolvers: Mapping[str, Resolver],
        *,
        reactor: IReactor,
        rng: random.Random,
        observed: Callable[[ControlState, ControlState], None],
        **callbacks: Any,
    ) -> None:
        make = partial(control_plane_on_disk, settings, identity, data=sharding, reactor=reactor, rng=rng, **callbacks)
        super().__init__(settings, sharding, policies, resolvers, reactor=reactor, rng=rng, wall=time.time, make_control=make)
        self.observers.subscribe(observed)


def are_replies(data: bytes, count: int) -> bool:
    """Return True if the data is exactly ``count`` replies."""
    try:
        split_replies(data, count)
    except MalformedMessageError:
        return False
    return True


def spread(entries: Iterable[Command], requests: Iterable[list[bytes]], primaries: Sequence[int]) -> dict[int, list[int]] | None:
    """Return the indexes of each primary's commands; None unless each command has one key, whose slot has a primary."""
    by_node: dict[int, list[int]] = {}
    for index, (entry, request) in enumerate(zip(entries, requests, strict=True)):
        node = primaries[slot_of(request[entry.only_key])] if entry.only_key else NO_NODE
        by_node.setdefault(node, []).append(index)
    return None if NO_NODE in by_node else by_node


class ForwardedBatch:
    """The commands of a batch that are at ``indexes``, and go to one node."""

    def __init__(
        self,
        session: resp.Session,
        entries: Sequence[Command],
        requests: Sequence[list[bytes]],
        pending: PendingBatch,
        indexes: Sequence[int],
    ) -> None:
        self.session = session
        self.indexes = indexes
        self._entries = entries
        self._requests = requests
        self._pending = pending

    def commands(self) -> bytes:
        """Return the commands encoded as RESP."""
        return b"".join(part for index in self.indexes for part in request_parts(self._requests[index]))

    def tasks(self) -> list[CommandTask]:
        """Return the commands as individual tasks."""
        return [CommandTask(self._entries[index], self._requests[index], self._pending, index) for index in self.indexes]

    def deliver(self, response: Message | RequestError) -> bool:
        """Deliver the replies. Return False, with no effect, if one is missing or looks like an error."""
        count = len(self.indexes)
        if not isinstance(response, CommandReply) or b"\n-" in b"\n" + response.replies or not are_replies(response.replies, count):
            return False
        for index, reply in zip(self.indexes, split_replies(response.replies, count), strict=True):
            self._pending.put(index, reply)
        return True


HASH_LINGER_SECONDS: Final = 10.0


class LingeringHash(Hash):
    """A hash that the compiled table does not copy into its own class."""

    __slots__ = ()

    def copied(self) -> Hash:
        """Return a copy."""
        return Hash(self.items())

    def encoded(self) -> bytes:
        """Serialize the fields."""
        return HASH.encode(self)


stand_in(LingeringHash, HASH)


def linger(store: object, key: bytes, value: Any) -> None:
    """Do nothing: a large hash is not copied when it loses its last deadline."""


def expiring(value: Hash) -> Hash:
    """Return the value itself, or a `Hash` with its fields if it is a compiled hash without field TTLs."""
    return value if isinstance(value, (Hash, FieldDeadlines)) or hasattr(value, "deadlines") else Hash(value.items())


class _RedirectBatch:
    """The invalidations for the clients of one worker."""

    def __init__(self) -> None:
        self.messages: dict[int, list[Sequence[bytes] | None]] = {}  # by client id
        self.senders: dict[Tracking, None] = {}
        self.size = 0


class Redirects:
    """Sends invalidations to redirect targets on other workers (`hypercache.resp.pubsub.tracking.RemoteTargets`).

    One batch per worker is in flight. If the next exceeds `WORKER_INVALIDATIONS_MAX_BYTES`, its targets are disconnected.
    """

    def __init__(self, number: int, count: int, channel: Channel, clock: IReactorTime) -> None:
        self._others = frozenset(range(1, count + 1)) - {number}
        self._channel = channel
        self._clock = clock
        self._queued: dict[int, _RedirectBatch] = {}
        self._sending: set[int] = set()

    def is_remote(self, client_id: int) -> bool:
        """Return whether a client id belongs to another worker."""
        return client_id > 0 and worker_of(client_id) in self._others

    def send(self, tracking: Tracking, keys: Sequence[bytes] | None) -> None:
        """Queue an invalidation for a client's redirect target."""
        worker = worker_of(tracking.redirect)
        batch = self._queued.get(worker) or self._queued.setdefault(worker, _RedirectBatch())
        batch.senders[tracking] = None
        batch.messages.setdefault(tracking.redirect, []).append(keys)
        batch.size += 1 + sum(map(len, keys or ()))
        if batch.size > WORKER_INVALIDATIONS_MAX_BYTES:
            batch.messages, batch.size = {client_id: [()] for client_id in batch.messages}, 0
        if worker not in self._sending:
            self._sending.add(worker)
            self._clock.callLater(0, lambda: ensureDeferred(self._send_batches(worker)))

    async def _send_batches(self, worker: int) -> None:
        while (batch := self._queued.pop(worker, None)) is not None:
            try:
                gone = await self._channel.request("invalidate", WORKER_RELAY_SECONDS, worker=worker, messages=batch.messages)
            except DeadlineError:
                # The batch is still on its way.
                continue
            except RequestError:
                gone = list(batch.messages)
            for tracking in batch.senders:
                if tracking.redirect in gone:
                    tracking.lose_target()
        self._sending.discard(worker)


# Type variables, and a flag for older versions of Python.
Group = TypeVar("Group")
RequestT = TypeVar("RequestT")
Key = TypeVar("Key", bound=Hashable)
Kind = TypeVar("Kind", bound=Hashable)
IS_UNCHAINED: Final = True
