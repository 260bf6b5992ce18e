"""The gateway's side of one replica: a full copy, and then the replication stream, over one connection after another.

A full copy has the offset 1. After an end mark, the stream waits for the first acknowledgement, and RedisShake sends none for 0.
"""

import math
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.external_replicas._libraries import CheckedLibraries
from hypercache.external_replicas._limits import REPLICA_OPEN_SECONDS, REPLICA_TIMEOUT_SECONDS
from hypercache.external_replicas.coverage import Coverage
from hypercache.external_replicas.full_copy import END_MARK_BYTES, FullCopy
from hypercache.external_replicas.refusals import WOULD_LACK
from hypercache.external_replicas.stream import ReplicationStream
from hypercache.limits import MIB, OUTPUT_PIECE_BYTES
from hypercache.net.resp_server.protocol import OutputProducer
from hypercache.resp.external_replicas import ExternalReplicaReport
from hypercache.resp.replies import error
from hypercache.transfer._libraries import SOME_SERVER, Dialect, LibraryCheck, redis_dialect, valkey_dialect

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from hypercache.config import Settings
    from hypercache.external_replicas.cluster import ClusterSource
    from hypercache.external_replicas.outbound.merger import Unit
    from hypercache.external_replicas.outbound.subscriber import Subscriber
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.resp_server.protocol import ClientProtocol
    from hypercache.resp.external_replicas import Handshake
    from hypercache.resp.session import Session

_log = Logger()
_PING_SECONDS: Final = 1.0
_WITHHELD_MAX_BYTES: Final = MIB
_WITHHELD_MAX_SECONDS: Final = 1.0
"""The start of a full copy is withheld up to these limits. Until then, a refusal can still be the reply to PSYNC."""


def _dialect_of(handshake: Handshake, *, is_tool: bool) -> Dialect:
    """Return what a client can load. A tool such as ``valkey-cli --rdb`` saves a file for an unknown server."""
    if handshake.valkey_version:
        return valkey_dialect(handshake.valkey_version)
    return SOME_SERVER if is_tool else redis_dialect((8, 0) if "rdb-channel-repl" in handshake.capabilities else (7, 0))


def address_of(session: Session, handshake: Handshake) -> tuple[str, int]:
    """Return the address at which a replica listens."""
    return handshake.host or session.address.rpartition(":")[0].strip("[]"), handshake.port


class Phase(Enum):
    """How far a replica has come."""

    CHECKING = auto()  # the function libraries
    OPENING = auto()  # the feeds
    COPYING = auto()
    LOADING = auto()  # it has the file, and its first acknowledgement starts the stream
    STREAMING = auto()
    ENDED = auto()


class Replica(OutputProducer):
    """The `hypercache.external_replicas.outbound.subscriber.Consumer` for one replica. Call `tick` several times per second.

    Args:
        replication_id: names its stream; empty for SYNC, whose client acknowledges nothing and cannot continue.
        import_index: `hypercache.cluster_state.state.Import.index` of its import when it sent PSYNC; 0 if there was none.
        on_copy: called when its full copy begins.
        on_refused: called with the reason if it would lack data, and with the seconds that its full copy has cost in vain.
        reactor: has the threads that wait for the trial loads of libraries.
    """

    def __init__(
        self,
        source: ClusterSource,
        client: ClientProtocol,
        handshake: Handshake,
        replication_id: str,
        *,
        import_index: int = 0,
        settings: Settings,
        rng: random.Random,
        on_copy: Callable[[Replica], None],
        on_refused: Callable[[Replica, str, float], None],
        reactor: IReactor,
    ) -> None:
        self.phase = Phase.CHECKING
        self.client: ClientProtocol | None = client
        self.handshake = handshake
        self.replication_id = replication_id
        self.import_index = import_index
        self.address = address_of(client.session, handshake)
        self._source = source
        self._settings = settings
        self._rng = rng
        self._now = reactor.seconds
        self._on_copy = on_copy
        self._on_refused = on_refused
        self._lineage, self._databases = source.lineage, source.databases()
        self._coverage = Coverage(handshake, settings.resp, self._databases.names)
        check = LibraryCheck(_dialect_of(handshake, is_tool=not replication_id and not handshake.port))
        self._libraries = CheckedLibraries(check, reactor)
        self._sent_libraries = self._libraries.codes
        self.stream = ReplicationStream(self._databases.names, {}, settings.resp.replica_backlog)
        self._subscriber: Subscriber | None = None
        self._copy: FullCopy | None = None
        self._withheld: bytearray | None = None  # the start of the full copy, while the client has got none of it
        self._has_streamed = False
        self._failure = ""  # why the feeds have not opened so far
        self._is_probing = False  # whether the feeds are opened only to see if they can be
        self._began_at = self._heard_at = self._pinged_at = self._now()

    @property
    def name(self) -> str:
        """Its address, for the log."""
        return "{}:{}".format(*self.address)

    @property
    def has_begun(self) -> bool:
        """Whether its full copy has begun, and it has not ended."""
        return self.phase in (Phase.COPYING, Phase.LOADING, Phase.STREAMING)

    @property
    def followed_until(self) -> int | None:
        """`hypercache.cluster_state.state.Import.followed_until`; None before the full copy is loaded."""
        return None if not self._has_streamed else -1 if self.client is not None else self.stream.backlog.sent

    def report(self, full_copies: int) -> ExternalReplicaReport:
        """Describe a replica whose full copy has begun."""
        stream, subscriber = self.stream, self._subscriber
        assert subscriber is not None
        state = "disconnected" if self.client is None else "online" if self.phase is Phase.STREAMING else "snapshot"
        since = {"online": None, "snapshot": self._began_at, "disconnected": self._heard_at}[state]
        times = [
            each
            for each in (
                since,
                stream.pending_since,
                subscriber.pending_since,
                self._libraries_pending_since(),
                self._indexes_pending_since(),
            )
            if each is not None
        ]
        lag_ms = max(1, int((self._now() - min(times)) * 1000)) if times else 0
        lags = math.ceil(lag_ms / 1000), stream.lag_bytes, lag_ms
        keys = stream.pending_keys + subscriber.pending_keys, subscriber.left_out + len(self._libraries.errors)
        return ExternalReplicaReport(*self.address, state, stream.acknowledged, *lags, *keys, full_copies)

    def _indexes_pending_since(self) -> float | None:
        """Return the present if the next tick has indexes to send, or refuses the replica."""
        return self._now() if self._lack() or self._coverage.indexes != self.stream.indexes else None

    def _libraries_pending_since(self) -> float | None:
        """Return when the running check began, or the present if the next tick has libraries to check or to send."""
        libraries = self._libraries
        if libraries.checking_since is not None or not self.handshake.has_functions:
            return libraries.checking_since
        return None if libraries.known is self._source.libraries and libraries.codes is self._sent_libraries else self._now()

    # The connection

    def start(self) -> None:
        """Take the connection's output, check the libraries, and open the feeds."""
        if self.client is not None:
            self.client.hand_output_to(self)
        if self.handshake.has_functions:
            self._update_libraries()
        else:
            self._open()

    def can_continue(self, replication_id: str, offset: int) -> bool:
        """Return whether the stream can continue after the bytes that a replica has."""
        is_known = replication_id == self.replication_id and self.phase in (Phase.LOADING, Phase.STREAMING)
        return is_known and self.stream.backlog.reaches(offset)

    def continue_on(self, client: ClientProtocol, handshake: Handshake, offset: int) -> None:
        """Continue on a new connection, for which `can_continue` is true."""
        self._hang_up()
        self.client, self.phase, self._heard_at, self._has_streamed = client, Phase.STREAMING, self._now(), True
        client.hand_output_to(self)
        self.stream.rewind(offset, self._now())
        _log.info("replica {name} continues at offset {offset}", name=self.name, offset=offset)
        self._write(b"+CONTINUE %b\r\n" % self.replication_id.encode() if "psync2" in handshake.capabilities else b"+CONTINUE\r\n")
        self.on_writable()

    def acknowledge(self, offset: int) -> None:
        """Handle REPLCONF ACK."""
        self._heard_at = self._now()
        if self.replication_id:
            self.stream.acknowledge(offset)
        if self.phase is Phase.LOADING:
            self._begin_stream()

    def on_writable(self) -> None:
        """Send what is due, and ask the feeds for more (`OutputProducer`)."""
        if self._copy is not None and self._is_writable:
            self._heard_at = self._now()
        try:
            while self._copy is not None and self._copy.is_complete and self._is_writable:
                if not self._copy.send_more():
                    self._end_copy()
        except OSError as cause:
            self.end(f"its temporary file cannot be read: {cause}")
        backlog = self.stream.backlog
        while self.phase is Phase.STREAMING and backlog.sent < backlog.end and self._is_writable:
            self._write(backlog.take(OUTPUT_PIECE_BYTES))
            if not self.replication_id:
                self.stream.acknowledge(backlog.sent)
        if self._subscriber is not None:
            self._subscriber.resume()

    def on_disconnected(self) -> None:
        """Keep the stream for a while if the replica can continue it (`OutputProducer`)."""
        self.client = None
        if self.replication_id and self.phase in (Phase.LOADING, Phase.STREAMING):
            self._heard_at = self._now()
            _log.info("replica {name} has disconnected", name=self.name)
        else:
            self.end("")

    def end(self, reason: str) -> None:
        """Close the feeds and the connection. A ``reason`` is logged."""
        if self.phase is Phase.ENDED:
            return
        if reason and self.has_begun:
            _log.warn("replica {name} needs a full copy: {reason}", name=self.name, reason=reason)
        self.phase = Phase.ENDED
        if self._subscriber is not None:
            self._subscriber.stop()
            self._subscriber = None
        if self._copy is not None:
            self._copy.close()
            self._copy = None
        self._hang_up()

    def _finish(self) -> None:
        """End once the client has what was written."""
        client, self.client = self.client, None
        self.end("")
        if client is not None:
            client.finish()

    def _hang_up(self) -> None:
        client, self.client = self.client, None
        if client is not None:
            client.hand_output_to(OutputProducer())
            client.kill()

    @property
    def _is_writable(self) -> bool:
        return self.client is not None and self.client.is_writable

    def _write(self, data: bytes) -> None:
        if self._withheld is not None:
            self._withheld += data
            if len(self._withheld) > _WITHHELD_MAX_BYTES:
                self._release()
        elif self.client is not None:
            self.client.push(data)

    def _release(self) -> None:
        withheld, self._withheld = self._withheld, None
        if withheld:
            self._write(bytes(withheld))

    # Data that the replica cannot take

    def _lack(self) -> str:
        """Return why the replica would lack data, as far as the gateway knows; empty if nothing says so."""
        coverage, subscriber = self._coverage, self._subscriber
        reason = coverage.lack_of_libraries(self._libraries.errors)
        if subscriber is None:
            return reason
        return reason or coverage.lack_of_metadata(self._source.metadata) or coverage.lack_of_keys(subscriber)

    def _refuse(self, reason: str) -> None:
        """End the stream or the full copy. The replica keeps the data that it has."""
        self._on_refused(self, reason, self._now() - self._began_at if self.phase is Phase.COPYING else 0.0)
        if self.phase is Phase.OPENING or self._withheld is not None:
            self._withheld = None
            self._write(error(f"NOMASTERLINK {reason}"))
            self._finish()
        else:
            self.end("")

    # Time

    def tick(self) -> None:
        """Do the periodic work."""
        now, source = self._now(), self._source
        self._update_libraries()
        if self.phase is Phase.OPENING and self._failure:
            self._retry()
        elif self._subscriber is not None:
            self._subscriber.tick()
        if source.lineage != self._lineage or source.databases() != self._databases or source.is_importing:
            self.end("a database was mapped to another store, data may have been lost, or an import has begun")
        if self.has_begun and (reason := self._lack()):
            self._refuse(reason)
        if now - self._began_at > _WITHHELD_MAX_SECONDS:
            self._release()
        if self._copy is not None and self._is_writable:
            self._heard_at = now
        # A client that stops reading its full copy would keep the snapshots open, and no node could save its own.
        is_awaited = self.client is None or self._copy is not None or (self.phase is Phase.STREAMING and self.replication_id)
        if is_awaited and now - self._heard_at > REPLICA_TIMEOUT_SECONDS:
            self.end(f"it was silent for {REPLICA_TIMEOUT_SECONDS:.0f} seconds")
        is_ping_due = now - self._pinged_at >= _PING_SECONDS
        self._pinged_at = now if is_ping_due else self._pinged_at
        if self.phase is Phase.STREAMING:
            self._tick_stream(is_ping_due=is_ping_due)
        elif is_ping_due and self._copy is not None and self._copy.is_collecting:
            self._write(b"\n")

    def _tick_stream(self, *, is_ping_due: bool) -> None:
        if self._libraries.codes is not self._sent_libraries:
            self._sent_libraries = self._libraries.codes
            self.stream.set_libraries(self._sent_libraries, self._now())
        self.stream.set_indexes(self._coverage.indexes, self._now())
        if self.replication_id:
            self.stream.ask_for_ack()
        if is_ping_due:
            self.stream.add_ping()
        self.on_writable()

    def _subscribe(self) -> None:
        if not self._source.is_current or self._source.lineage != self._lineage:
            # The slots that an earlier attempt has missed may have come back outdated.
            self._subscriber, self._failure = None, "this node or its cluster is still starting"
            return
        # A node walks its whole table after each snapshot that was abandoned. So a retry first goes without them.
        handshake, self._is_probing, self._failure = self.handshake, bool(self._failure), ""
        token = self._rng.randbytes(16)
        has_changes = not (handshake.is_snapshot_only or self._is_probing)
        self._subscriber = self._source.subscribe(
            token, self, self._coverage.options, self._now, has_snapshots=not self._is_probing, has_changes=has_changes
        )

    def _retry(self) -> None:
        if self._now() - self._began_at < REPLICA_OPEN_SECONDS:
            self._subscribe()
        else:
            _log.warn("replica {name} is refused for now: {reason}", name=self.name, reason=self._failure)
            self._write(error(f"NOMASTERLINK {self._failure}"))
            self._finish()

    def _update_libraries(self) -> None:
        if self.handshake.has_functions:
            self._libraries.update(self._source.libraries, self._on_libraries_checked)

    def _on_libraries_checked(self) -> None:
        if self.phase is Phase.CHECKING:
            self._open()

    def _open(self) -> None:
        self.phase, self._began_at = Phase.OPENING, self._now()
        if self.handshake.has_keys:
            self._subscribe()
        else:
            self.on_opened()
            self.on_snapshots_end()

    # Consumer

    @property
    def has_room(self) -> bool:
        """Whether the feeds may send more (`Consumer`)."""
        if self._copy is not None and not self._copy.is_complete:
            return self._copy.is_collecting or self._is_writable
        return self.stream.backlog.has_room

    def on_opened(self) -> None:
        """Begin the full copy (`Consumer`)."""
        if self.phase is not Phase.OPENING:
            return
        if reason := self._lack():
            self._refuse(reason)
            return
        if self._is_probing and self._subscriber is not None:
            self._subscriber.stop()
            self._subscribe()
            return
        libraries = self._sent_libraries = self._libraries.codes
        self.stream = ReplicationStream(self._databases.names, libraries, self._settings.resp.replica_backlog)
        self.phase, self._withheld = Phase.COPYING, bytearray()
        self._on_copy(self)
        if self.replication_id:
            self._write(b"+FULLRESYNC %b %d\r\n" % (self.replication_id.encode(), self.stream.backlog.sent))
        end_mark = self._rng.randbytes(END_MARK_BYTES // 2).hex().encode() if "eof" in self.handshake.capabilities else b""
        try:
            self._copy = FullCopy(self._write, libraries.values(), end_mark, self._settings.node.data_dir or None)
        except OSError as cause:
            self.end(f"its temporary file cannot be written: {cause}")

    def on_entries(self, index: int, data: bytes) -> None:
        """Send the next bytes of the full copy (`Consumer`)."""
        if data:
            self.stream.note_copied(index)
        self._add_to_copy(lambda copy: copy.add(index, data))

    def on_snapshots_end(self) -> None:
        """End the full copy (`Consumer`)."""
        if self.phase is Phase.COPYING and (reason := self._lack()):
            self._refuse(reason)
            return
        self._release()
        self._add_to_copy(FullCopy.finish)
        if self.handshake.is_snapshot_only and self._subscriber is not None:
            self._subscriber.stop()
        self.on_writable()

    def on_unit(self, unit: Unit) -> None:
        """Add a unit to the stream (`Consumer`)."""
        self.stream.add_unit(unit)
        self.on_writable()

    def on_failed(self, reason: str) -> None:
        """Try again if nothing was sent yet. Otherwise the replica reconnects, and gets a full copy (`Consumer`)."""
        if reason.startswith(WOULD_LACK):
            self._refuse(reason)
        elif self.phase is Phase.OPENING:
            self._failure = reason
        else:
            self.end(reason)

    def _add_to_copy(self, add: Callable[[FullCopy], None]) -> None:
        try:
            if self._copy is not None:
                add(self._copy)
        except OSError as cause:
            self.end(f"its temporary file cannot be written: {cause}")

    def _end_copy(self) -> None:
        assert self._copy is not None
        self._copy.close()
        self._copy, self.phase = None, Phase.LOADING
        if self.handshake.is_snapshot_only:
            self._finish()
        elif "eof" not in self.handshake.capabilities:
            # It knows where the file ends, so the stream may follow directly.
            self._begin_stream()

    def _begin_stream(self) -> None:
        self.phase, self._heard_at, self._has_streamed = Phase.STREAMING, self._now(), True
        _log.info("replica {name} is online", name=self.name)
        self.on_writable()
