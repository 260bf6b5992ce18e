"""Fault-injecting network: a TCP relay in front of each node identifies the dialer and delays, blocks or breaks traffic."""

import asyncio
import contextlib
import os
import socket
import struct
from collections import deque
from stat import S_ISSOCK
from typing import TYPE_CHECKING, Final

import msgspec

from tests.chaos.servers import settle, stop

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable

HELD_MAX_BYTES: Final = 4 << 20
"""The bytes buffered per direction of a connection before the relay stops reading."""

NON_MEMBER: Final = -1
"""The node number of an unidentified dialer."""

# From sock_diag(7): the protocol, the message type, and the offset of the inode in a reply.
_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_INODE_OFFSET: Final = 84


class Weather(msgspec.Struct, frozen=True):
    """Network conditions from one node to another.

    Attributes:
        blocked: hold all data and closes until unblocked, then deliver them.
        delay: the latency in seconds.
        jitter: the maximum extra latency in seconds. Order is kept.
        stall_share: the fraction of reads delayed by ``stall``, as by a retransmission.
        stall: that extra delay in seconds.
        break_share: the fraction of reads that break the connection.
        rate: the bytes per second of each connection; 0 for no limit.
    """

    blocked: bool = False
    delay: float = 0.0
    jitter: float = 0.0
    stall_share: float = 0.0
    stall: float = 0.2
    break_share: float = 0.0
    rate: int = 0


FAIR: Final = Weather()
BLOCKED: Final = Weather(blocked=True)


class Wires:
    """The relays of a cluster.

    Args:
        rng: drives jitter and loss.
        dialler: maps a connection's (source, destination) ports to the node that dialled it, or `NON_MEMBER`.
    """

    def __init__(self, rng: random.Random, dialler: Callable[[tuple[int, int]], int]) -> None:
        self.rng = rng
        self.dialler = dialler
        self.lanes: set[Lane] = set()
        self.transports: set[asyncio.Transport] = set()
        self.tasks: set[asyncio.Task[None]] = set()
        self.changed = asyncio.Event()
        self._weather: dict[tuple[int, int], Weather] = {}
        self._servers: list[asyncio.Server] = []

    def between(self, source: int, target: int) -> Weather:
        """Return the conditions from one node to another."""
        return self._weather.get((source, target), FAIR)

    def set(self, ways: Iterable[tuple[int, int]], weather: Weather) -> None:
        """Set the conditions of some paths, including their existing connections."""
        for way in ways:
            self._weather[way] = weather
        self.changed.set()
        self.changed = asyncio.Event()
        for lane in list(self.lanes):
            lane.pump()

    def heal(self) -> None:
        """Clear all faults."""
        self.set(list(self._weather), FAIR)

    async def relay(self, target: int, port_of: Callable[[], int]) -> int:
        """Start the relay in front of a node; return its port.

        Args:
            target: the node.
            port_of: returns the port that it listens on.
        """

        def accept() -> Half:
            near = Half(self.transports)
            task = asyncio.ensure_future(self._connect(near, target, port_of))
            self.tasks.add(task)
            task.add_done_callback(self.tasks.discard)
            return near

        server = await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0)
        self._servers.append(server)
        port: int = server.sockets[0].getsockname()[1]
        return port

    async def _connect(self, near: Half, target: int, port_of: Callable[[], int]) -> None:
        """Connect to the node once both directions are unblocked."""
        await near.made
        source = self.dialler(near.ports)
        while self.between(source, target).blocked or self.between(target, source).blocked:
            await self.changed.wait()
        there, back = Lane(self, source, target), Lane(self, target, source)
        try:
            _, far = await asyncio.get_running_loop().create_connection(lambda: Half(self.transports), "127.0.0.1", port_of())
        except OSError:
            near.transport.abort()
            return
        near.lead_into(there, back)
        far.lead_into(back, there)
        self.lanes |= {there, back}

    async def close(self) -> None:
        """Close all connections and listeners."""
        for server in self._servers:
            await stop(server)
        for task in list(self.tasks):
            task.cancel()
        for lane in list(self.lanes):
            lane.cut()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        # Also close the connections that have no backend yet.
        for transport in list(self.transports):
            transport.abort()
        for server in self._servers:
            await server.wait_closed()
        await settle()


class Half(asyncio.Protocol):
    """The relay's socket for one half of a connection.

    Args:
        transports: the set that holds its transport while it is open.
    """

    transport: asyncio.Transport

    def __init__(self, transports: set[asyncio.Transport]) -> None:
        self._transports = transports
        self.made: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.ports = (0, 0)
        self._out: Lane | None = None
        self._in: Lane | None = None
        self._early = b""
        self._is_lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self._transports.add(transport)
        self.ports = (transport.get_extra_info("peername")[1], transport.get_extra_info("sockname")[1])
        self.made.set_result(None)

    def lead_into(self, out: Lane, back: Lane) -> None:
        """Attach the lane that takes its reads, and the lane that feeds its writes."""
        self._out, self._in = out, back
        out.reader, back.writer = self.transport, self.transport
        if self._early:
            out.feed(self._early)
        if self._is_lost:
            out.feed(b"")
        back.pump()

    def data_received(self, data: bytes) -> None:
        if self._out is None:
            self._early += data
        else:
            self._out.feed(data)

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_lost = True
        self._transports.discard(self.transport)
        if self._out is not None:
            self._out.feed(b"")

    def pause_writing(self) -> None:
        if self._in is not None:
            self._in.is_full = True

    def resume_writing(self) -> None:
        if self._in is not None:
            self._in.is_full = False
            self._in.pump()


class Lane:
    """One direction of a connection: a queue of data with due times."""

    def __init__(self, wires: Wires, source: int, target: int) -> None:
        self.source, self.target = source, target
        self.reader: asyncio.Transport | None = None
        self.writer: asyncio.Transport | None = None
        self.is_full = False
        self._wires = wires
        self._queue: deque[tuple[float, bytes]] = deque()
        self.held = 0
        self._latest = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()

    def feed(self, data: bytes) -> None:
        """Queue received data. Empty data means EOF."""
        weather, rng = self._wires.between(self.source, self.target), self._wires.rng
        if data and weather.break_share and rng.random() < weather.break_share:
            self.cut()
            return
        due = self._loop.time() + weather.delay + weather.jitter * rng.random()
        if weather.stall_share and rng.random() < weather.stall_share:
            due += weather.stall
        self._latest = max(due, self._latest + (len(data) / weather.rate if weather.rate else 0))
        self._queue.append((self._latest, data))
        self.held += len(data)
        if self.held > HELD_MAX_BYTES and self.reader is not None:
            self.reader.pause_reading()
        self.pump()

    def pump(self) -> None:
        """Write the data that is due."""
        if self.writer is None or self.is_full or self._wires.between(self.source, self.target).blocked:
            return
        now = self._loop.time()
        while self._queue and self._queue[0][0] <= now and not self.is_full:
            data = self._queue.popleft()[1]
            if not data:
                self.writer.close()
                self._wires.lanes.discard(self)
                return
            self.held -= len(data)
            if not self.writer.is_closing():
                self.writer.write(data)
        if (
            self.held <= HELD_MAX_BYTES
            and self.reader is not None
            and not self.reader.is_reading()
            and not self.reader.is_closing()
        ):
            self.reader.resume_reading()
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(self._queue[0][0], self.pump) if self._queue and not self.is_full else None

    def cut(self) -> None:
        """Abort both directions of the connection."""
        if self._timer is not None:
            self._timer.cancel()
        self._wires.lanes.discard(self)
        for transport in (self.reader, self.writer):
            if transport is not None:
                transport.abort()


def owner_of(connection: tuple[int, int], processes: dict[int, int]) -> int:
    """Return the node that dialled a connection.

    Args:
        connection: its source and destination port. The source port alone is not unique.
        processes: the process ids, by node.
    """
    inode = _inode_of(*connection)
    for node, process_id in processes.items():
        with contextlib.suppress(OSError), os.scandir(f"/proc/{process_id}/fd") as descriptors:
            if any(_is_socket(each, inode) for each in descriptors):
                return node
    return NON_MEMBER


def _inode_of(near: int, far: int) -> int:
    """Return the inode of the local TCP socket with these ports, or 0.

    Every relayed connection waits for this. Reading /proc/net/tcp instead takes longer than a node waits for Hello if other tests
    have left thousands of sockets, and the nodes' retries then keep the relay busy for good.
    """
    loopback, everything = socket.inet_aton("127.0.0.1"), 0xFFFFFFFF
    request = struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, everything)
    request += struct.pack("!HH16s16sIII", near, far, loopback, loopback, 0, everything, everything)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHHII", 16 + len(request), _SOCK_DIAG_BY_FAMILY, 1, 0, 0) + request)
        reply = kernel.recv(4096)
    found = struct.unpack_from("=H", reply, 4)[0] == _SOCK_DIAG_BY_FAMILY
    return struct.unpack_from("=I", reply, _INODE_OFFSET)[0] if found else 0


def _is_socket(descriptor: os.DirEntry[str], inode: int) -> bool:
    """Return whether a descriptor is the socket with this inode; False if it was closed meanwhile."""
    with contextlib.suppress(OSError):
        found = descriptor.stat()
        return found.st_ino == inode and S_ISSOCK(found.st_mode)
    return False
