"""The connections to a Redis or Valkey server that is imported, and the primaries of a Redis Cluster."""

import ssl
import threading
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from hypercache.errors import TransferError
from hypercache.transfer._limits import TRANSFER_TIMEOUT_SECONDS
from hypercache.transfer.checkpoint import StartOverError
from hypercache.transfer.connection import Connection, ConnectionLostError, parse_info
from hypercache.transfer.psync.stream_reader import ReplicaMinimum, StreamReader, is_shutting_down
from hypercache.transfer.retry import TEMPORARY, attempts, call

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.client.servers import Address
    from hypercache.transfer.connection import Server

_T = TypeVar("_T")

_LINE_MAX_BYTES: Final = 1024
_SILENCE_SECONDS: Final = 1.0
"""How long a primary may not reply before the other nodes are asked whether it has been replaced."""
SLOTS_MOVED: Final = "slots of the source have moved"
LOST_IN_FAILOVER: Final = "a failover of the source has lost changes that were already imported"


class SlotsLostError(StartOverError):
    """A primary and its replicas no longer have any slots."""


class ClusterNode(NamedTuple):
    """A line of CLUSTER NODES."""

    address: Address
    slots: str  # its ranges, and in its own line the slots that are migrating, in brackets; empty for a replica
    is_self: bool
    node_id: str = ""
    primary_id: str = "-"

    @property
    def ranges(self) -> str:
        """The slots that it owns."""
        return self.slots.partition("[")[0].rstrip()


def cluster_nodes(server: Connection) -> list[ClusterNode]:
    """Return the nodes of a Redis Cluster, as one of them knows them."""
    nodes = []
    for line in call(server, "CLUSTER", "NODES").decode().splitlines():
        node_id, endpoint, flags, primary_id, *rest = line.split()
        endpoint, _, names = endpoint.partition(",")
        host, _, port = endpoint.partition("@")[0].rpartition(":")
        if isinstance(server.socket, ssl.SSLSocket):
            host = names.partition(",")[0] or host
        is_self, slots = "myself" in flags, " ".join(rest[4:])
        if is_self or int(port) or slots:
            address = server.address if is_self else (host or server.address[0], int(port))
            nodes.append(ClusterNode(address, slots, is_self, node_id, primary_id))
    return nodes


class _WatchedConnection(Connection):
    """Calls ``on_silence`` periodically while it waits for a reply."""

    def __init__(self, server: Server, address: Address, on_silence: Callable[[Connection], None]) -> None:
        self._on_silence = on_silence
        super().__init__(server, address)

    def receive(self, size: int) -> bytes:
        for _ in range(int(TRANSFER_TIMEOUT_SECONDS / _SILENCE_SECONDS)):
            if self.is_readable(_SILENCE_SECONDS):
                return super().receive(size)
            self._on_silence(self)
        raise _silence(self)


def _silence(connection: Connection) -> ConnectionLostError:
    return ConnectionLostError(f"{connection.name} does not respond", connection)


def _give_up(connection: Connection) -> None:
    raise _silence(connection)


def _predecessor(info: dict[str, str]) -> str:
    """Return the replication id that a server has taken over from its primary. One from an RDB file, after a restart, is none."""
    return "" if info.get("total_net_repl_input_bytes") == "0" else info.get("master_replid2", "")


class Source:
    """A server, or the primary of a shard. It reconnects by itself, and follows failovers. Call `close` when done.

    Args:
        addresses: the server's address, then those of the other nodes of its cluster.
        slots: its slots, as in `ClusterNode`; empty if it is not in a cluster.
        arrived: is set whenever there is more to `receive`.
    """

    def __init__(self, server: Server, addresses: Sequence[Address], slots: str, arrived: threading.Event | None = None) -> None:
        self._server = server
        self._addresses = list(addresses)
        self._arrived = arrived or threading.Event()
        self.slots = slots  # as last reported, without those that are migrating to it
        self.nodes: list[ClusterNode] = []  # the cluster as last reported
        self.members: set[str] = set()  # the node ids of the primary and its replicas
        self.has_lost_slots = False
        self.replication_id = "?"
        self.offset = -1  # the replication offset up to which the stream has been received
        self.is_current = True  # whether the stream has the history of the last `latest_offset`
        self.on_rewind: Callable[[int], None] | None = None  # must lower `offset`, if a new primary lacks the last changes
        self._reader: StreamReader | None = None
        self._minimum = ReplicaMinimum()
        self._was_primary = False
        self.connection: Connection = _WatchedConnection(server, addresses[0], self._on_silence)  # for ordinary commands
        self.stream: Connection = self.connection  # the replication connection, once there is one

    @property
    def name(self) -> str:
        """The address, for messages."""
        return self.connection.name

    @property
    def has_open_slots(self) -> bool:
        """Whether the primary last reported a slot as migrating or importing."""
        return any(each.is_self and each.slots != each.ranges for each in self.nodes)

    def close(self) -> None:
        """Close the connections."""
        self.connection.socket.close()
        self.close_stream()

    def close_stream(self) -> None:
        """Close the replication connection."""
        if self._reader is not None:
            self._reader.close()
            self._reader = None
        elif self.stream is not self.connection:
            self.stream.socket.close()

    def request_sync(self, on_wait: Callable[[], None] = lambda: None, *, follows: bool = True) -> str:
        """Open the replication connection, and return the first line of the reply to PSYNC."""
        self.close_stream()
        self.stream = stream = Connection(self._server, self.connection.address)
        self._reader = StreamReader(stream, self.replication_id, self.offset, self._arrived, follows=follows)
        answer = self.read_line(on_wait).decode(errors="replace")
        if not answer.startswith(("+", "$")):
            self.close_stream()
        if answer[1:].startswith(TEMPORARY):
            raise ConnectionLostError(f"{self.name} is not available: {answer[1:]}", stream)
        return answer

    def read_line(self, on_wait: Callable[[], None]) -> bytes:
        """Read a line of the stream without reading beyond it. ``on_wait`` is called for each keep-alive, an empty line."""
        line = b""
        while not line.endswith(b"\n") and len(line) < _LINE_MAX_BYTES:
            line = (line + self.read(1)).lstrip(b"\n")
            if not line:
                on_wait()
        return line.rstrip()

    def read(self, size: int) -> bytes:
        """Wait for bytes of the replication connection. Raises ConnectionLostError."""
        while self._reader is not None:
            self._arrived.clear()
            if data := self._reader.take(size):
                return data
            self._arrived.wait(_SILENCE_SECONDS)
        raise ConnectionLostError(f"the connection to {self.name} was closed", self.stream)

    def continue_stream(self, *, must: bool = True) -> None:
        """Request the changes after `offset` on a new connection. Raises StartOverError if they are not available.

        Without ``must``, the stream stays closed while a replica would disturb the server; `latest_offset` tries again.
        """
        self.close_stream()
        answer = self.query(lambda _: self._request_changes(must=must))
        if answer.startswith("-"):
            raise TransferError(f"{self.name} refused PSYNC ({answer[1:]})")
        if answer and not answer.startswith("+CONTINUE"):
            raise self._not_in_backlog()
        self.replication_id = answer[len("+CONTINUE ") :] or self.replication_id

    def receive(self, size: int) -> bytes:
        """Return the bytes of the stream that have arrived, without waiting for more."""
        try:
            return b"" if self._reader is None else self._reader.take(size)
        except ConnectionLostError:
            self.continue_stream(must=False)
            return b""

    def acknowledge(self) -> None:
        """Do nothing. The server must not count the importer as a replica that has its writes."""

    def latest_offset(self, *, must_reach: bool = True) -> int:
        """Return the server's own offset. With ``must_reach``, the stream is opened even if that disturbs the server."""
        replication_id, offset = self.latest()
        # The new primary's backlog may lack what the old one has already sent.
        if self._reader is None or (replication_id != self.replication_id and not self._reader.has_bytes):
            self.continue_stream(must=must_reach and (replication_id, offset) != (self.replication_id, self.offset))
        self.is_current = replication_id == self.replication_id
        return offset

    def latest(self) -> tuple[str, int]:
        """Return the server's own replication id and offset."""
        self.check_slots()
        info = self.query(lambda _: self._info("replication"))
        return info.get("master_replid", self.replication_id), int(info["master_repl_offset"])

    def history(self) -> set[str]:
        """Return the ids of the server's data. As long as one of them remains, the data has changed only through commands."""
        info = self.query(lambda _: self._info())
        # A primary changes its replication id when it creates or frees its backlog. A replica's data can be replaced while it runs.
        fields = ("master_replid", "run_id") if info.get("role") == "master" else ("master_replid",)
        return {each for each in (*(info.get(name, "") for name in fields), _predecessor(info)) if each.strip("0")}

    def check_slots(self) -> None:
        """Update `slots`, and switch to the new primary after a failover. Raises SlotsLostError."""
        self.query(self._require_primary)

    def query(self, action: Callable[[Connection], _T]) -> _T:
        """Call a function with the ordinary connection, and again with a new one after each failure."""
        for number, is_last in enumerate(attempts()):
            try:
                if number:
                    self._reconnect()
                return action(self.connection)
            except ConnectionLostError as error:
                if is_last:
                    raise TransferError(str(error)) from None
        raise AssertionError("the last attempt returns or raises")

    def _info(self, *sections: str) -> dict[str, str]:
        info = parse_info(call(self.connection, "INFO", *sections))
        self._was_primary |= info.get("role") == "master"
        return info

    def _request_changes(self, *, must: bool) -> str:
        """Return the reply to PSYNC; empty if it was not sent. One that must fail is not sent, because the server would fork."""
        self._require_primary(self.connection)
        info = self._info()
        if info.get("role") == "slave" and self._was_primary and not self.slots and self._find_promoted(info):
            info = self._info()
        if not must and (is_shutting_down(info) or self._minimum.is_missed(self.connection, info)):
            return ""
        if info.get("master_link_status") == "down":
            raise ConnectionLostError(f"{self.name} is a replica that is not connected to its primary", self.connection)
        if info.get("master_replid", self.replication_id) != self.replication_id:
            self._check_takeover(info)
        if self.offset + 1 < int(info.get("repl_backlog_first_byte_offset", 0)):
            raise self._not_in_backlog()
        answer = self.request_sync()
        # After a refused REPLCONF, the server does not name its replication id.
        return f"{answer} {info.get('master_replid', '')}" if answer == "+CONTINUE" else answer

    def _check_takeover(self, info: dict[str, str]) -> None:
        """Make sure that the server's new history contains `offset`."""
        if info.get("master_replid2") != self.replication_id:
            raise StartOverError(f"{self.name} no longer has the replication history that was imported")
        end = int(info["second_repl_offset"]) - 1
        if self.offset > end:
            if self.on_rewind is None or not _predecessor(info):
                raise StartOverError(LOST_IN_FAILOVER)
            self.on_rewind(end)

    def _not_in_backlog(self) -> StartOverError:
        return StartOverError(
            f"{self.name} no longer has the changes after offset {self.offset} "
            "(see its repl-backlog-size and client-output-buffer-limit replica)"
        )

    def _find_promoted(self, info: dict[str, str]) -> bool:
        """Switch from a demoted primary to its new primary, if that was its replica. Return whether it was."""
        address = info["master_host"], int(info["master_port"])
        try:
            with _WatchedConnection(self._server, address, _give_up) as other:
                theirs = other.info("replication")
        except TransferError:
            return False
        if theirs["role"] != "master" or self.replication_id not in (theirs.get("master_replid"), _predecessor(theirs)):
            return False
        self._addresses = [address]
        self._reconnect()
        return True

    def _reconnect(self) -> None:
        untried = dict.fromkeys(self._addresses)
        while True:
            # A node that has named the primary has moved its address to the front.
            address = next(each for each in (*self._addresses, *untried) if each in untried)
            del untried[address]
            self.connection.socket.close()
            try:
                self.connection = _WatchedConnection(self._server, address, self._on_silence)
                self._require_primary(self.connection)
                return
            except ConnectionLostError:
                if not untried:
                    raise

    def _on_silence(self, connection: Connection) -> None:
        """Raise ConnectionLostError unless another node says that the silent one is still the primary."""
        for address in self._addresses if self.members else ():
            if address == connection.address:
                continue
            try:
                with _WatchedConnection(self._server, address, _give_up) as other:
                    primary = self._primary_in(cluster_nodes(other))
            except TransferError:
                continue
            if primary is None or primary.address != connection.address:
                self._addresses = list(dict.fromkeys([primary.address if primary else address, *self._addresses]))
                raise _silence(connection)
            return

    def _primary_in(self, nodes: list[ClusterNode]) -> ClusterNode | None:
        return max(
            (each for each in nodes if each.ranges and each.node_id in self.members), key=lambda each: each.is_self, default=None
        )

    def _require_primary(self, connection: Connection) -> None:
        if not self.slots:
            return
        self.nodes = nodes = cluster_nodes(connection)
        if not self.members:
            self.members = {each.node_id for each in nodes if each.is_self}
        primary = self._primary_in(nodes)
        if primary is None:
            self.has_lost_slots = True
            raise SlotsLostError(SLOTS_MOVED)
        self._addresses = list(dict.fromkeys([primary.address, *(each.address for each in nodes)]))
        if not primary.is_self:
            raise ConnectionLostError(f"the source's primary for slots {self.slots} is not available", connection)
        self.slots = primary.ranges
        self.members = {each.node_id for each in nodes if primary.node_id in (each.node_id, each.primary_id)}
