"""The memory of all clients together: ``maxmemory-clients``, and their share of the free memory (docs/internals/memory.md).

The *room* is the distance from the resident memory to the level at which all clients are paused. A client is paused once its
unsent replies take 1/4 of the room. It may still send as much input, because many clients write a whole pipeline before they
read. Large requests together may take 1/3 of the free memory, and one that cannot run alone within 20 s is refused.
"""

from typing import TYPE_CHECKING, Protocol

from twisted.logger import Logger

from hypercache.limits import OUTPUT_PIECE_BYTES, REPLIES_SHARE_MIN_BYTES, REPLY_UNCHECKED_BYTES, UNLIMITED_BYTES
from hypercache.net._limits import (
    CLIENT_COPIES_COUNT,
    CLIENT_ENTRY_BYTES,
    CLIENT_PAUSE_SHARE,
    CLIENTS_KEPT_COUNT,
    CLIENTS_MEMORY_MIN_BYTES,
    CONNECTION_BYTES,
)
from hypercache.net.log_limiter import LogLimiter
from hypercache.net.resp_server._large_requests import LargeRequests

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.net.resp_server.protocol import ClientProtocol
    from hypercache.resp import Session

_log = Logger()


class ProcessMemory(Protocol):
    """The memory budget of the process."""

    @property
    def limit(self) -> int:
        """The budget in bytes; 0 for none."""

    def fits(self, size: int) -> bool:
        """Return whether the process may allocate ``size`` more bytes."""

    def may_fit(self, size: int) -> bool:
        """Return whether it could, if only its keys took memory."""


class _Unlimited:
    limit = 0

    def fits(self, size: int) -> bool:
        return True

    may_fit = fits


def session_bytes(session: Session) -> int:
    """Return the memory of a client's transaction, watched keys, subscriptions and tracked prefixes."""
    size = 0 if session.transaction is None else session.transaction.used_bytes
    if session.watched:
        size += sum([len(key) + CLIENT_ENTRY_BYTES for _, key in session.watched])
    if session.channels:
        size += sum([len(name) + CLIENT_ENTRY_BYTES for _, name in session.channels])
    if session.tracking is not None:
        size += sum([len(prefix) + CLIENT_ENTRY_BYTES for prefix in session.tracking.prefixes])
    return size


class ClientMemory:
    """Measures, pauses and evicts the clients of a factory. The process's budget calls it periodically.

    Attributes:
        process: that budget.
        arriving_bytes: returns the size of the large messages that are arriving from other members.
        requests: the large requests in progress.
        pause_bytes: the unsent replies above which a client's commands wait, if that is less than ``resp.output_pause``.
        clients_max: the number of connections from which on there is no memory for another.
        sharers_count: the number of processes among which ``maxmemory-clients`` is divided.
        evicted: the number of evicted clients.
    """

    def __init__(self, factory: ClientFactory) -> None:
        self._factory = factory
        self._log = LogLimiter(_log, factory.clock, "evicted clients")
        self._room = self._free = UNLIMITED_BYTES
        self.process: ProcessMemory = _Unlimited()
        self.arriving_bytes: Callable[[], int] = int
        self.requests = LargeRequests(factory.clock, self._fits_request, lambda size: self.process.may_fit(size))
        self.pause_bytes = self.clients_max = UNLIMITED_BYTES
        self.sharers_count = 1
        self.evicted = 0

    @property
    def limit(self) -> int:
        """``maxmemory-clients`` in bytes; 0 for none."""
        wanted = self._factory.limits.memory_max
        if wanted < 0:
            whole = self._factory.server.keyspace.configured_maxmemory or self.process.limit * self.sharers_count
            wanted = whole * -wanted // 100
        return wanted and max(wanted // self.sharers_count, CLIENTS_MEMORY_MIN_BYTES)

    def sizes(self) -> dict[ClientProtocol, int]:
        """Return the memory of each client that has any, including those that are closing."""
        return {client: size for client in self._factory.connections() if (size := client.used_bytes)}

    def enforce(self, sizes: dict[ClientProtocol, int]) -> int:
        """Evict the largest clients until the rest is within ``maxmemory-clients``, and remove them from ``sizes``.

        Returns how much more they may use.
        """
        limit = self.limit
        if not limit:
            return UNLIMITED_BYTES
        total = sum([size for client, size in sizes.items() if not client.session.is_replica])
        for client in sorted(sizes, key=sizes.__getitem__, reverse=True) if total > limit else ():
            if total > limit and not _is_exempt(client.session):
                total -= sizes.pop(client)
                self.evict(client, "maxmemory-clients")
        return max(0, limit - total)

    def evict(self, client: ClientProtocol, setting: str, size: int = 0) -> None:
        """Close a client because of a limit. ``size`` is what it has asked for, if that is more than it uses."""
        self.evicted += 1
        self._log.warn(
            "evicting client {address}, which needs {size} bytes ({setting})",
            address=client.session.address,
            size=max(size, client.used_bytes),
            setting=setting,
        )
        client.abort()

    def admits(self, client: ClientProtocol, size: int, received: int) -> bool:
        """Return whether a client may send a request of ``size`` bytes, of which ``received`` have arrived. It may have to wait."""
        return self._is_within_limit(client, size) and (not self.process.limit or self.requests.admit(client, size, received))

    def _fits_request(self, size: int) -> bool:
        return self.process.fits(size + (CLIENT_COPIES_COUNT - 1) * self.arriving_bytes())

    def check_collected(self, client: ClientProtocol, size: int) -> None:
        """Evict a client if ``size`` bytes of its replies from other nodes are too many to be joined and sent."""
        if self._is_within_limit(client, size) and not self.process.fits((CLIENT_COPIES_COUNT - 1) * size):
            self.evict(client, "memory.limit")

    def _is_within_limit(self, client: ClientProtocol, size: int) -> bool:
        """Return False, and evict the client, if ``maxmemory-clients`` cannot hold a size."""
        if 0 < self.limit < size and not _is_exempt(client.session):
            self.evict(client, "maxmemory-clients", size)
            return False
        return True

    def share(self, room: int, free: int) -> None:
        """Divide the ``room`` that the process has for unsent replies. One reply and its copies may take all that is ``free``."""
        self._room, self._free = room, free
        self.pause_bytes = room if room == UNLIMITED_BYTES else max(room // CLIENT_PAUSE_SHARE, OUTPUT_PIECE_BYTES)
        self.clients_max = max(len(self._factory) + free // CONNECTION_BYTES, CLIENTS_KEPT_COUNT)
        server = self._factory.server
        server.admission.memory.checked(server.keyspace, free, self.process.fits)
        self.divide()

    def divide(self) -> None:
        """Update the engines' limits for the current number of clients, all of which may run before the next check."""
        share, reply_max = min(self._room, self.limit or UNLIMITED_BYTES), self._free
        if share != UNLIMITED_BYTES:
            share = max(share // (CLIENT_PAUSE_SHARE * (len(self._factory) + 1)), REPLIES_SHARE_MIN_BYTES)
        if reply_max != UNLIMITED_BYTES:
            reply_max = max(reply_max // CLIENT_COPIES_COUNT, REPLY_UNCHECKED_BYTES)
        self._factory.server.admission.reply_limits.update(share, reply_max)


def _is_exempt(session: Session) -> bool:
    return session.no_evict or session.is_replica
