"""Base of the workloads that stage one fault at a time, and let the cluster recover after each."""

from typing import TYPE_CHECKING, Final

from hypercache.testing.raft.invariants import InvariantError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.world import World

_WAIT_SECONDS: Final = 90.0
_POLL_SECONDS: Final = 0.02
_SCRIPT: Final = b"""
for _, key in ipairs(KEYS) do
    redis.call('SET', key, ARGV[1])
    for _ = 1, tonumber(ARGV[2]) do end
end
return 1
"""
_SCRIPT_LOOPS_PER_SECOND: Final = 600_000


def long_script(keys: Sequence[bytes], value: bytes, seconds: float) -> tuple[bytes, ...]:
    """Return an EVAL that sets some keys, and takes about ``seconds`` of virtual time."""
    return b"EVAL", _SCRIPT, b"%d" % len(keys), *keys, value, b"%d" % (seconds * _SCRIPT_LOOPS_PER_SECOND / len(keys))


class Episodes:
    """Its methods advance the clock, and raise InvariantError if what they wait for does not happen."""

    def __init__(self, world: World) -> None:
        self._world = world

    def _recover(self) -> None:
        world = self._world
        world.wires.heal()
        for host in world.machines.values():
            if not host.alive:
                host.start()
            host.wake()
        self._await_in_sync(list(world.hosts.values()))

    def _await_in_sync(self, hosts: Sequence[Host]) -> None:
        log = self._world.log

        def is_in_sync(host: Host) -> bool:
            node = host.node
            assert node is not None
            feeds = node.sharding.replication.replicator.feeds
            has_delivered = all(feeds[other.number].is_in_sync for other in hosts if other.number in feeds)
            # A node that is marked down may still lack its links, and so have no feeds.
            is_current = node.control.applied == log.last and log.state.members[host.number].is_alive
            return has_delivered and is_current and node.control.is_marked_in_sync

        # Twice, because a node may find out in a failover that it is behind.
        for _ in range(2):
            self._world.clock.advance(1.0)
            self._wait(lambda: all(map(is_in_sync, hosts)), "the nodes are not in sync")

    def _wait(self, condition: Callable[[], bool], complaint: str) -> None:
        clock = self._world.clock
        end = clock.seconds() + _WAIT_SECONDS
        while not condition():
            if clock.seconds() > end:
                raise InvariantError(f"{complaint} after {_WAIT_SECONDS:g} s")
            clock.advance(_POLL_SECONDS)
