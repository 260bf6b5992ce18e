"""What holds memory besides the keys, and can be ended to free it."""

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from twisted.logger import Logger

from hypercache.limits import PEER_OUTPUT_PAUSE_BYTES
from hypercache.net._limits import CLIENT_COPIES_COUNT
from hypercache.net.streams._stalled import abort_stalled, custom_streams
from hypercache.roles._memory._limits import STREAMS_ENDED_SHARE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from hypercache.cluster.control.control_plane import ControlPlane
    from hypercache.external_replicas.outbound.feed import OutboundFeed
    from hypercache.net.peers.factory import PeerFactory
    from hypercache.net.resp_server._client_memory import ClientMemory
    from hypercache.net.resp_server.protocol import ClientProtocol
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.resp import ServerContext
    from hypercache.resp.pubsub.held_messages import HeldMessages
    from hypercache.resp.snapshots import Snapshots
    from hypercache.roles.wiring.persistence import LocalPersistence
    from hypercache.roles.wiring.remote import RemotePort

_log = Logger()

CLIENTS: Final = "clients"
SNAPSHOTS: Final = "snapshots"
REPLICATION: Final = "replication"
SCRIPTS: Final = "scripts"
_REASON: Final = "a node is near its memory.limit"


class Consumer(NamedTuple):
    """One holder of memory."""

    kind: str  # the group in which it is reported
    size: int
    end: Callable[[], None] | None  # None if it is within its normal size, and ending it would do more harm
    expected: int = 0  # the memory that it will need in addition
    is_spared: bool = False  # whether it is ended only after all others


def of_clients(memory: ClientMemory, sizes: Mapping[ClientProtocol, int]) -> Iterator[Consumer]:
    """Yield the copies of large requests on their way to other nodes, and the clients. EXEC copies a transaction at once."""
    yield Consumer(REPLICATION, (CLIENT_COPIES_COUNT - 1) * memory.requests.running_bytes(), None)
    for client, size in sizes.items():
        session = client.session
        expected = 0 if session.transaction is None else (CLIENT_COPIES_COUNT - 1) * session.transaction.used_bytes
        yield Consumer(CLIENTS, size, partial(memory.evict, client, "memory.limit"), expected, session.no_evict)


def of_links(peers: PeerFactory) -> Iterator[Consumer]:
    """Yield the buffers of the links. A message that is arriving is copied once."""
    yield Consumer(REPLICATION, 2 * peers.parts.held, None)
    for link in peers.links:
        if size := link.outgoing.waiting_bytes + link.lanes.unsent_bytes:
            yield Consumer(REPLICATION, size, link.outgoing.cut if size > PEER_OUTPUT_PAUSE_BYTES else None)
        if link.member:
            yield Consumer(REPLICATION, 2 * link.partial_bytes + link.held_bytes, None)
        elif size := link.partial_bytes + link.responder.later_bytes:
            yield Consumer(CLIENTS, size, partial(link.cut, _REASON), link.partial_bytes)
        if size := (table := link.reply_keeper.table).size:
            yield Consumer(REPLICATION, size, table.discard_replies if table.reply_bytes else None)


def of_remote_port(port: RemotePort | None) -> Iterator[Consumer]:
    """Yield the links to other clusters, and their incomplete requests."""
    if port is not None:
        yield from of_links(port.peers)
        yield Consumer(REPLICATION, port.responder.held_bytes, None)


def of_streams(peers: PeerFactory) -> Iterator[Consumer]:
    """Yield the streams of plug-ins as one consumer, so that many small ones end before a client does."""
    streams = custom_streams(peers)
    if size := sum([each.used_bytes for each in streams]):
        yield Consumer(CLIENTS, size, partial(abort_stalled, streams, size // STREAMS_ENDED_SHARE))


def of_outboxes(replicator: RingReplicator) -> Iterator[Consumer]:
    """Yield the keys that are queued for each member. After an overflow, a sync repairs the member."""
    for feed in replicator.feeds.values():
        outbox, size = feed.outbox, feed.outbox.estimated_bytes()
        yield Consumer(REPLICATION, size, outbox.stop_growing if size > PEER_OUTPUT_PAUSE_BYTES and outbox.may_grow else None)


def of_held_messages(held: HeldMessages) -> Iterator[Consumer]:
    """Yield the messages and events that wait for a commit, so that they do not lower the limit on keys."""
    yield Consumer(REPLICATION, held.used_bytes, None)


def of_backups(snapshots: Snapshots) -> Iterator[Consumer]:
    """Yield the backups, which hold the old versions of changed keys."""

    def end(token: bytes, size: int) -> None:
        _log.warn("ending a backup, which holds {size} bytes of changed keys (memory.limit)", size=size)
        snapshots.fail(token, f"OOM the backup was ended, because {_REASON}")

    for token, lease in snapshots.leases.items():
        size = sum([each.held_bytes for each in lease.stores.values()])
        yield Consumer(SNAPSHOTS, size, partial(end, token, size))


def of_feeds(feeds: Iterable[OutboundFeed]) -> Iterator[Consumer]:
    """Yield the feeds for external replicas."""
    for feed in feeds:
        yield Consumer(REPLICATION, feed.held_bytes, partial(feed.end, _REASON))


def of_raft_log(control: ControlPlane, max_bytes: Callable[[], int]) -> Iterator[Consumer]:
    """Yield the entries that a snapshot is about to free, so that they do not lower the limit on keys."""
    if control.consensus is not None:
        yield Consumer(REPLICATION, control.consensus.shrinkable_bytes(max_bytes()), None)


class RunningScript:
    """Yields the script that is suspended between two time slices. Nothing is evicted for its writes until it has ended."""

    def __init__(self, server: ServerContext) -> None:
        self._server = server
        self._first_seen = (0.0, 0)  # the script's start time, and the size of the keys when it was first measured

    def __call__(self) -> Iterator[Consumer]:
        server = self._server
        if not server.scheduler.suspended or (run := server.scripting.running) is None:
            return
        used = server.keyspace.used_bytes()
        if self._first_seen[0] != run.since:
            self._first_seen = run.since, used
        # The replicas need its writes twice, because they apply them at once.
        written = max(0, used - self._first_seen[1])
        yield Consumer(SCRIPTS, run.script.runtime.allocated_bytes, server.scripting.end_for_memory, written, is_spared=run.wrote)


def of_save(persistence: LocalPersistence) -> Iterator[Consumer]:
    """Yield the snapshot that the node is writing to its disk. It is written again later."""
    if (saver := persistence.saver) is not None and (size := saver.held_bytes):
        yield Consumer(SNAPSHOTS, size, partial(saver.cancel, "the node is near its memory.limit"))
