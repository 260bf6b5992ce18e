"""The service that runs the checks of a process's `MemoryBudget`, and reports where the memory is."""

from functools import partial
from typing import TYPE_CHECKING

from twisted.application.service import Service
from twisted.logger import Logger

from hypercache.admin._memory import maxmemory_for, sizing_advice
from hypercache.errors import ConfigurationError
from hypercache.limits import MIB
from hypercache.listeners import Listeners
from hypercache.net.reactor.epoll import EpollReactor
from hypercache.resp.commands.server.info import human
from hypercache.roles._memory._limits import LIMIT_MIN_BYTES, LIMIT_READ_SECONDS, SYSTEM_MAX_SHARE, SYSTEM_MIN_BYTES, SYSTEM_SHARE
from hypercache.roles._memory.budget import MemoryBudget
from hypercache.roles._memory.consumers import CLIENTS, REPLICATION, SNAPSHOTS, of_links, of_streams
from hypercache.roles.process.resources import cgroup_memory_limit, resident_bytes, system_memory
from hypercache.store.defragmenter import slab_usage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.config import MemorySettings
    from hypercache.net.peers.factory import PeerFactory
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.roles._memory.consumers import Consumer
    from hypercache.roles.base import RoleContext
    from hypercache.roles.process.memory_reclaimer import MemoryReclaimer
    from hypercache.store import Keyspace

_log = Logger()


def check_limit(settings: MemorySettings) -> None:
    """Raise ConfigurationError for a ``memory.limit`` that no process can keep, such as megabytes without their unit."""
    if 0 < settings.limit < LIMIT_MIN_BYTES:
        raise ConfigurationError(f'memory.limit = {settings.limit} bytes is less than an empty process needs; write it as "400mb"')


def sizing_warnings(limit: int, maxmemory: int) -> list[str]:
    """Return a warning if a limit does not hold a ``maxmemory``."""
    if limit <= 0 or maxmemory <= maxmemory_for(limit):
        return []
    return [f"memory.maxmemory is too high for a memory limit of {limit // MIB:,} MiB: {sizing_advice(limit)}"]


def machine_limit(memory: int) -> int:
    """Return what a process may take of a machine's memory. The rest is for the kernel and other programs."""
    return memory - max(memory // SYSTEM_SHARE, min(SYSTEM_MIN_BYTES, memory // SYSTEM_MAX_SHARE))


class _Allocators:
    """`hypercache.roles._memory.budget.Allocators`. Only a node has a reclaimer."""

    def __init__(self, keyspace: Keyspace, clients: ClientFactory | None, reclaimer: MemoryReclaimer | None) -> None:
        self._defragmenter = keyspace.defragmenter
        self._clients = clients
        self._reclaimer = reclaimer
        self.resident_bytes = resident_bytes
        self.fragmented_bytes = keyspace.defragmenter.reclaimable_bytes

    def purge(self) -> None:
        if self._clients is not None:
            self._clients.server.scripting.collect()
        self._defragmenter.purge()

    def defragment(self, seconds: float, min_bytes: int) -> None:
        if self._reclaimer is not None:
            self._reclaimer.hurry(seconds, min_bytes)


class MemoryService(Service):
    """Checks the budget between the iterations of a busy event loop, and periodically. The arguments are as in `MemoryBudget`.

    The budget is the lowest of ``memory.limit``, the current limit of the cgroup, and the `machine_limit`.

    Attributes:
        configured_limit: ``memory.limit``. A proxy's supervisor changes that of its workers.
        resized: called after the budget has changed.
    """

    name = "memory budget"

    def __init__(
        self,
        context: RoleContext,
        keyspace: Keyspace,
        peers: PeerFactory,
        clients: ClientFactory | None,
        sources: Sequence[Callable[[], Iterable[Consumer]]] = (),
        reclaimer: MemoryReclaimer | None = None,
        reserved_bytes: Callable[[], int] = int,
    ) -> None:
        check_limit(context.settings.memory)
        self.configured_limit = context.settings.memory.limit
        self.resized: Listeners[[]] = Listeners()
        self._reactor = context.reactor
        self._keyspace = keyspace
        self._has_clients = clients is not None
        self._cgroup_limit = 0
        sources = (*sources, partial(of_links, peers), partial(of_streams, peers))
        memory = None if clients is None else clients.memory
        allocators = _Allocators(keyspace, clients, reclaimer)
        self.budget = MemoryBudget(
            self._read_limit(), keyspace, memory, sources, allocators=allocators, timer=context.timer, reserved_bytes=reserved_bytes
        )
        peers.memory = self.budget
        self._due_at = self._read_at = 0.0
        self._has_warned = False
        if clients is not None:
            clients.memory.process = self.budget
            clients.memory.arriving_bytes = lambda: peers.parts.held
            sections, other_fields = clients.server.stats.sections, clients.server.stats.sections["memory"]
            sections["memory"] = lambda: {**other_fields(), **self._info()}

    def startService(self) -> None:
        """Make the first check."""
        super().startService()
        if self.budget.limit:
            self._log_limit()
        self._check()

    def _read_limit(self) -> int:
        """Return the budget in bytes; 0 for none. An embedded or simulated node depends on neither its cgroup nor its machine."""
        limits = [self.configured_limit]
        if self.configured_limit and getattr(self._reactor, "alone", False):
            self._cgroup_limit = cgroup_memory_limit(last=self._cgroup_limit)
            limits += self._cgroup_limit, machine_limit(system_memory())
        return min([each for each in limits if each > 0], default=0)

    def _follow_limit(self) -> None:
        self._read_at = self._reactor.seconds() + LIMIT_READ_SECONDS
        if (limit := self._read_limit()) != self.budget.limit:
            self.budget.resize(limit)
            self._log_limit()
            self.resized()

    def _log_limit(self) -> None:
        _log.info("the memory limit of the process is {size:,} MiB", size=self.budget.limit // MIB)
        for warning in sizing_warnings(self.budget.limit, self._keyspace.configured_maxmemory):
            _log.warn("{warning}", warning=warning)

    def poll(self) -> None:
        """Check the budget if that is due. The role's periodic task calls this, and so does long work within an iteration."""
        if self._reactor.seconds() >= self._due_at:
            self._check()

    def _check(self) -> None:
        if not self.running:
            return
        if self._reactor.seconds() >= self._read_at:
            self._follow_limit()
        self.budget.check()
        self._due_at = self._reactor.seconds() + self.budget.interval
        if isinstance(self._reactor, EpollReactor):
            self._reactor.call_while_busy(self.budget.interval, self._check)
        is_limited = self.is_limiting
        if is_limited and not self._has_warned:
            _log.warn("memory.limit leaves only {size:,} MiB for keys", size=self._keyspace.maxmemory // MIB)
        self._has_warned = is_limited or (self._has_warned and self._keyspace.maxmemory != self._keyspace.configured_maxmemory)

    @property
    def is_limiting(self) -> bool:
        """Whether the stores have about reached the limit that the budget sets, and ``maxmemory`` would allow more."""
        limit = self._keyspace.maxmemory
        if limit == self._keyspace.configured_maxmemory or not self._has_clients:
            return False
        return self._keyspace.used_bytes() > limit - self.budget.levels.margin // 8

    def stats(self) -> dict[str, int]:
        """Return the budget's part of the memory section of /stats."""
        budget = self.budget
        budget.measure()
        slabs = slab_usage()
        parts = {
            "process": budget.empty_bytes,
            CLIENTS: budget.held[CLIENTS],
            SNAPSHOTS: budget.held[SNAPSHOTS],
            REPLICATION: budget.held[REPLICATION] + self._keyspace.operation_log_bytes(),
            "free": slabs.resident - slabs.allocated,
        }
        return parts | {
            "other": max(0, resident_bytes() - self._keyspace.used_bytes() - sum(parts.values())),
            "limit": budget.limit,
            "key_limit": self._keyspace.maxmemory,
            "is_limiting": int(self.is_limiting),
        }

    def _info(self) -> dict[str, str | int]:
        stats = self.stats()
        return {
            "memory_limit": stats["limit"],
            "memory_limit_human": human(stats["limit"]),
            "maxmemory_effective": stats["key_limit"],
            "mem_clients_normal": stats[CLIENTS],
            **{f"mem_{name}": stats[name] for name in (SNAPSHOTS, REPLICATION, "process", "free", "other")},
        }
