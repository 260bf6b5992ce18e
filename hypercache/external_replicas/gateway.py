"""Admits the replicas of a node: each PSYNC continues a stream, starts a full copy, or is refused."""

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from twisted.logger import Logger

from hypercache.cluster_state._imports import Applicant
from hypercache.errors import CommandError
from hypercache.external_replicas._limits import FEEDS_MAX_COUNT, REPLICA_TIMEOUT_SECONDS
from hypercache.external_replicas.replica import Phase, Replica, address_of
from hypercache.net.log_limiter import LogLimiter
from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.resp.external_replicas import REPLICATION_ID_PREFIX, ExternalReplicaReport

if TYPE_CHECKING:
    import random

    from hypercache.config import Settings
    from hypercache.external_replicas.cluster import ClusterSource
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.resp.external_replicas import Handshake
    from hypercache.resp.session import Session

_log = Logger()

_TICK_SECONDS: Final = 0.1
_COPIES_SECONDS: Final = 3600.0
_COPIES_MAX_COUNT: Final = 10_000
_LOST: Final = (
    "the cluster may have lost data since this replica followed it, or is another cluster; "
    "to keep the replica's data, send it REPLICAOF NO ONE; to discard it, send it that and then REPLICAOF again"
)
_LACKED: Final = "to keep this server's data, send it REPLICAOF NO ONE; to discard it, send the cluster HYPERCACHE.IMPORT FORGET"
"""Servers log only about 250 characters of a refusal."""

_REFUSALS_MAX_COUNT: Final = 100
"""Beyond this many, the oldest is forgotten."""

_RETRY_MIN_SECONDS: Final = 3.0
_RETRY_MAX_SECONDS: Final = 60.0
_RETRY_FACTOR: Final = 10
"""A refused replica asks again each second. Its next full copy waits this many times as long as the failed one took."""


class _Refusal(NamedTuple):
    """Why a replica would lack data."""

    reason: str
    retry_at: float  # until then, it is repeated without another look at the data
    given_at: float  # the last time


class Gateway:
    """The `hypercache.resp.external_replicas.ExternalReplicas` of a node. It does nothing while there are none."""

    def __init__(
        self, source: ClusterSource, clients: ClientFactory, settings: Settings, *, clock: IReactor, rng: random.Random
    ) -> None:
        self.feeds = source.feeds
        self._source = source
        self._clients = clients
        self._settings = settings
        self._clock = clock
        self._rng = rng
        self._replicas: list[Replica] = []
        self._noted: dict[int, tuple[tuple[str, int], int]] = {}  # address and `followed_until` by `import_index`, at the last tick
        self._copies: deque[tuple[float, tuple[str, int]]] = deque(maxlen=_COPIES_MAX_COUNT)  # each one's time and address
        self._lacking: dict[tuple[str, int], _Refusal] = {}  # by address, oldest first
        self._ticks = PeriodicTask(self._tick, clock)
        self._refusals = LogLimiter(_log, clock, "refused replicas")

    def attach(self, session: Session, handshake: Handshake, position: tuple[str, int] | None) -> None:
        """Start the stream of a client, or raise CommandError."""
        # A replica tries again later after NOMASTERLINK. After any other error it tries SYNC.
        if self._settings.persistence.mode == "storage":
            raise CommandError("ERR a cluster with a storage tier serves no replicas, because not all keys are in memory")
        if self._source.is_importing:
            raise CommandError("NOMASTERLINK the cluster is in import mode")
        if not self._source.is_current:
            raise CommandError("NOMASTERLINK this node or its cluster is still starting")
        if position is not None and (
            reason := self._danger(Applicant(address_of(session, handshake), position[0], position[1] - 1))
        ):
            self._refusals.warn("replica {address} is refused: {reason}", address=session.address, reason=reason)
            raise CommandError(f"NOMASTERLINK {reason}")
        address, now = address_of(session, handshake), self._clock.seconds()
        if position is not None and (refusal := self._lacking.get(address)) is not None and now < refusal.retry_at:
            self._lacking[address] = refusal._replace(given_at=now)
            raise CommandError(f"NOMASTERLINK {refusal.reason}")
        if sum(each.client is not None for each in self._replicas) >= FEEDS_MAX_COUNT:
            raise CommandError(f"NOMASTERLINK the cluster already has {FEEDS_MAX_COUNT} replicas")
        # The replies to the client's earlier commands go first.
        self._clock.callLater(0, self._start, session.client_id, handshake, position, self._id_prefix())

    def acknowledge(self, session: Session, offset: int) -> None:
        """Handle REPLCONF ACK."""
        for each in self._replicas:
            if each.client is not None and each.client.session is session:
                each.acknowledge(offset)

    def reports(self) -> list[ExternalReplicaReport]:
        """Describe the replicas. Clients that only want a snapshot are none."""
        now, following = self._clock.seconds(), self._following()
        copies = [address for began_at, address in self._copies if began_at > now - _COPIES_SECONDS] if following else []
        refused = [address for address, each in self._lacking.items() if now - each.given_at < REPLICA_TIMEOUT_SECONDS]
        served = {each.address for each in following}
        reports = [each.report(copies.count(each.address)) for each in following]
        return reports + [ExternalReplicaReport(*address, "refused") for address in refused if address not in served]

    def position(self) -> tuple[str, int] | None:
        """Return the replication id and the offset of the latest replica that has sent PSYNC."""
        latest = next((each for each in reversed(self._following()) if each.replication_id), None)
        return None if latest is None else (latest.replication_id, latest.stream.backlog.end)

    def stop(self) -> None:
        """End all streams and this node's feeds."""
        for each in self._replicas:
            each.end("")
        self._ticks.stop()
        self.feeds.stop()

    def link_up(self, link: PeerLink) -> None:
        """Open the feeds of a member before it gets slots (`hypercache.cluster.nodes.members.LinkWatcher`)."""
        if self._replicas:
            self._clock.callLater(0, self._tick)

    def link_down(self, link: PeerLink) -> None:
        """Do nothing: its polls fail."""

    def link_moved(self, old: PeerLink, new: PeerLink) -> None:
        """Do nothing."""

    def _following(self) -> list[Replica]:
        return [each for each in self._replicas if each.has_begun and not each.handshake.is_snapshot_only]

    def _danger(self, server: Applicant) -> str:
        """Return why a full copy may erase the only copy of a server's data; empty if nothing says so."""
        if server.replication_id.startswith(self._id_prefix()):
            return ""
        if server.replication_id.startswith(REPLICATION_ID_PREFIX):
            return _LOST
        # Its earlier connection may still seem open.
        sent = {each.address: each.stream.backlog.sent for each in self._replicas if each.followed_until is not None}
        cause = self._source.lacked_data(server._replace(followed_until=sent.get(server.address)))
        return f"{cause}; {_LACKED}" if cause else ""

    def _id_prefix(self) -> str:
        return REPLICATION_ID_PREFIX + self._source.lineage.hex()

    def _start(self, client_id: int, handshake: Handshake, position: tuple[str, int] | None, prefix: str) -> None:
        client = self._clients.get(client_id)
        if client is None:
            return
        if prefix != self._id_prefix():
            client.kill()
            return
        # PSYNC names the first byte that the replica lacks, counted from 1.
        for each in self._replicas if position is not None else ():
            if position is not None and each.can_continue(position[0], position[1] - 1):
                each.continue_on(client, handshake, position[1] - 1)
                return
        replication_id = "" if position is None else prefix + self._rng.randbytes(8).hex()
        replica = Replica(
            self._source,
            client,
            handshake,
            replication_id,
            import_index=0 if position is None else self._source.import_index(address_of(client.session, handshake), position[0]),
            settings=self._settings,
            rng=self._rng,
            on_copy=self._on_copy,
            on_refused=self._on_refused,
            reactor=self._clock,
        )
        for each in self._replicas:
            if each.client is None and each.address == replica.address:
                each.end("" if position is None or position[0] != each.replication_id else "resp.replica_backlog is too small")
        self._replicas.append(replica)
        replica.start()
        self._ticks.start(_TICK_SECONDS, now=False)

    def _on_copy(self, replica: Replica) -> None:
        _log.info("sending a full copy to {name}", name=replica.name)
        if not replica.handshake.is_snapshot_only:
            self._copies.append((self._clock.seconds(), replica.address))

    def _on_refused(self, replica: Replica, reason: str, spent_seconds: float) -> None:
        self._refusals.warn("replica {address} is refused: {reason}", address=replica.name, reason=reason)
        if replica.replication_id:
            now, delay = self._clock.seconds(), min(max(_RETRY_MIN_SECONDS, _RETRY_FACTOR * spent_seconds), _RETRY_MAX_SECONDS)
            self._lacking.pop(replica.address, None)
            self._lacking[replica.address] = _Refusal(reason, now + delay, now)
            if len(self._lacking) > _REFUSALS_MAX_COUNT:
                del self._lacking[next(iter(self._lacking))]

    def _tick(self) -> None:
        for each in self._replicas:
            if each.phase is not Phase.ENDED:
                each.tick()
            if each.phase is Phase.STREAMING:
                self._lacking.pop(each.address, None)
        self._note_followers()
        self._replicas = [each for each in self._replicas if each.phase is not Phase.ENDED]
        if not self._replicas:
            self._ticks.stop()

    def _note_followers(self) -> None:
        followers = (each for each in self._replicas if each.import_index)
        offsets = {each.import_index: (each.address, each.followed_until) for each in followers if each.followed_until is not None}
        noted, self._noted = self._noted, offsets
        for import_index, (address, offset) in sorted(offsets.items() - noted.items()):
            self._source.note_follower(import_index, address, offset)
