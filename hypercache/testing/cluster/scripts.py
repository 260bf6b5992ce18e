"""Fault scripts for quorum stores: sequences that random faults produce too rarely (consistency.md, rules 1 to 4, 9 and 12).

The slot's replicas are ``a``, ``b`` and so on, in the order in which they become its primary. A write that must not surface later
is an INCR: a SET of unknown outcome may legally take effect at any time.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from hypercache.limits import LEASE_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.testing.cluster.director import Director

SKEW_SECONDS: Final = 10.0
"""The maximum clock error of a primary."""

_WRITES: Final = ("write", "packed")


class Script(NamedTuple):
    """A fault script and the cluster that it needs."""

    run: Callable[[Director], None]
    nodes: int
    replicas: int


SCRIPTS: Final[dict[str, Script]] = {}


def _script(nodes: int = 4, replicas: int = 3) -> Callable[[Callable[[Director], None]], None]:
    return lambda run: SCRIPTS.update({run.__name__: Script(run, nodes, replicas)})


# Majorities


@_script()
def unreplicated_write(director: Director) -> None:
    """A write reaches no replica. Its link breaks, it is read before and after its timeout, and the primary crashes."""
    a, b, c, _ = director.nodes
    director.stall([a], [b, c])
    director.send(a, "incr", wait=0.05)
    director.world.wires.reset(a, b)
    director.send(a, "get")
    director.wait(0.7)
    director.send(a, "get")
    director.crash(a)
    director.read_at_primary(b)


@_script(5, 5)
def minority_write(director: Director) -> None:
    """A write reaches one of four replicas. That one takes over but cannot sync the others, and crashes too."""
    a, b, *others = director.nodes
    director.stall([a], others)
    director.send(a, "incr")
    director.stall(others, [b], "pull")
    director.stall([b], others, *_WRITES)
    director.crash(a)
    director.read_at_primary(b)
    director.crash(b)
    director.read_at_primary(others[0])


@_script(5, 5)
def lagging_successor(director: Director) -> None:
    """The next primary has missed a write, as has the first replica that responds to it."""
    a, b, c, d, e = director.nodes
    director.stall([a], [b, c])
    director.send(a, "incr")
    director.stall([b], [d, e])
    director.crash(a)
    director.wait(0.3)
    director.release([b], [d, e])
    director.read_at_primary(b)


@_script()
def unsynced_replica(director: Director) -> None:
    """Only a replica that is not in sync with the new epoch receives a write, and the primary crashes."""
    a, b, c, _ = director.nodes
    director.stall([a, b], [c], "compare")
    director.mark_down(a)
    director.await_primary(b)
    director.stall([b], [a])
    director.send(b, "incr")
    director.crash(b)
    director.read_at_primary(c)


# Ring versions and synced epochs


def _write_at_former_primary(director: Director, *lagging: int) -> None:
    a, b, *_ = director.nodes
    director.world.log.lagging.update(lagging)
    director.stall([a], [b])
    director.stall([b], [a])
    director.mark_down(a)
    director.wait(0.2)
    director.send(a, "incr")
    director.world.log.lagging.intersection_update([a])
    director.read_at_primary(b)


@_script()
def former_primary_writes(director: Director) -> None:
    """A primary does not learn that it was replaced, and writes to a replica that has responded to its successor."""
    _write_at_former_primary(director, director.nodes[0])


@_script()
def lagging_replica(director: Director) -> None:
    """As `former_primary_writes`, but the replica knows of the successor only through its requests."""
    _write_at_former_primary(director, director.nodes[0], director.nodes[2])


@_script()
def divergent_return(director: Director) -> None:
    """A primary returns with an unreplicated write whose stamp is later than those of its successor."""
    a, b, c, _ = director.nodes
    director.stall([a], [b, c])
    director.stall([b], [a])
    director.world.hosts[a].ahead = SKEW_SECONDS
    director.send(a, "incr")
    director.crash(a)
    director.await_primary(b)
    director.send(b, "set")
    director.crash(b)
    director.wait(0.1)
    director.release([a], [c], "compare", "pull")
    director.restart(a)
    director.read_at_primary(a)


# Lost data


@_script()
def amnesia(director: Director) -> None:
    """The only other replica with a write loses its records and the recent log, and the primary crashes."""
    a, b, c, _ = director.nodes
    director.stall([a], [c])
    director.send(a, "incr")
    director.crash(a)
    director.crash(b, durable=False)
    # A damaged disk may keep some records.
    disk = director.world.hosts[b].disk
    disk.images = {name: replace(image, records={}) for name, image in disk.images.items()}
    director.world.hosts[b].applied = director.world.founded
    director.restart(b)
    director.read_at_primary(b)


def _lose_unsynced_write(director: Director, slow: int) -> None:
    a, b, c, _ = director.nodes
    director.stall([a], [c])
    director.world.hosts[slow].disk.is_stalled = True
    director.send(a, "incr")
    director.crash(a, b)
    director.release([a], [c], "compare", "pull")
    director.restart(slow)
    director.read_at_primary(slow)


@_script()
def slow_primary_disk(director: Director) -> None:
    """The primary and a replica lose power while the primary syncs a write. Only the primary returns."""
    _lose_unsynced_write(director, director.nodes[0])


@_script()
def slow_replica_disk(director: Director) -> None:
    """As `slow_primary_disk`, with the roles exchanged."""
    _lose_unsynced_write(director, director.nodes[1])


@_script()
def missed_flush(director: Director) -> None:
    """A majority is down during a flush, and returns with a record from the future."""
    a, b, c, _ = director.nodes
    director.must_recover = False
    director.world.hosts[a].ahead = SKEW_SECONDS
    director.send(a, "set")
    director.wait(0.2)
    director.crash(b, c)
    director.flush()
    director.crash(a)
    director.restart(b, c)
    director.read_at_primary(b)


@_script()
def deletion_before_flush(director: Director) -> None:
    """Only one replica is left with a tombstone from the future. The store is flushed, and the key is written without it."""
    a, b, c, _ = director.nodes
    director.stall([a], [b])
    director.stall([b], [a])
    director.world.hosts[a].ahead = SKEW_SECONDS
    director.send(a, "delete")
    director.crash(c)
    director.world.hosts[c].disk.images = {}
    director.mark_down(a)
    director.restart(c)
    director.flush()
    director.await_primary(b)
    director.send(b, "set")
    director.crash(b)
    director.read_at_primary(c)


# Leases


def _read_at_former_primary(director: Director, before_read: Callable[[], None] = lambda: None) -> None:
    a, b, *_ = director.nodes
    director.world.log.lagging.add(a)
    director.stall([b], [a])
    director.mark_down(a)
    director.await_primary(b)
    director.send(b, "incr")
    before_read()
    director.send(a, "get")


@_script()
def former_primary_reads(director: Director) -> None:
    """A primary does not learn that it was replaced, and keeps requesting leases."""
    _read_at_former_primary(director)


@_script()
def deposed_leader(director: Director) -> None:
    """As `former_primary_reads`, and the primary believes that it is the Raft leader."""
    director.world.log.deposed_leader = director.nodes[0]
    _read_at_former_primary(director)


@_script()
def flush_during_takeover(director: Director) -> None:
    """The store is flushed while a successor waits out a lease, and that successor is replaced at once."""
    a, b, c, _ = director.nodes
    director.world.log.lagging.add(a)
    director.stall([b, c], [a])
    director.mark_down(a)
    director.flush()
    director.mark_down(b)
    director.await_primary(c)
    director.send(c, "incr")
    director.send(a, "get")


@_script()
def late_lease(director: Director) -> None:
    """A lease arrives after the holder's successor has served."""
    a, *_, leader = director.nodes
    ends = [end for end in director.world.wires.ends if (end.host.number, end.peer.number) == (a, leader)]
    for end in ends:
        end.pauseProducing()
    director.wait(LEASE_SECONDS / 2)

    def deliver() -> None:
        for end in ends:
            end.resumeProducing()
        director.wait(0.05)

    _read_at_former_primary(director, deliver)


# Expiry


@_script()
def replica_clocks_jump(director: Director) -> None:
    """The replicas' clocks pass a deadline for a moment, and then a replica takes over."""
    a, b, c, _ = director.nodes
    director.send(a, "set", ttl_ms=int(4000 * SKEW_SECONDS))
    for ahead in (5 * SKEW_SECONDS, 0.0):
        director.world.hosts[b].ahead = director.world.hosts[c].ahead = ahead
        director.wait(0.5)
    director.crash(a)
    director.read_at_primary(b)


@_script()
def unreplicated_expiry(director: Director) -> None:
    """A key expires on a primary whose clock is ahead, and the deletion reaches no replica."""
    a, b, c, _ = director.nodes
    director.send(a, "set", ttl_ms=int(900 * SKEW_SECONDS))
    director.stall([a], [b, c])
    director.world.hosts[a].ahead = SKEW_SECONDS
    director.send(a, "get")
    director.crash(a)
    director.read_at_primary(b)


@_script()
def duplicated_writes(director: Director) -> None:
    """The replicas get each write again after later ones, and then a replica takes over."""
    a, b, _, _ = director.nodes
    director.world.duplication = 1.0
    for _ in range(3):
        director.send(a, "incr")
    director.world.duplication = 0.0
    director.send(a, "incr")
    director.wait(1.0)
    director.crash(a)
    director.read_at_primary(b)


# Plans


@_script(3, 1)
def write_after_ready(director: Director) -> None:
    """The planned replica misses a write after the primary has reported that the plan is ready."""
    a, b, _ = director.nodes
    director.begin_drain(a)
    reports = director.plan_reports()
    director.stall([a], [b])
    director.send(a, "incr")
    director.end_plan(reports)
    director.read_at_primary(b)


@_script(3, 1)
def write_during_copy(director: Director) -> None:
    """The planned replica misses a write between copying the slot and reporting that it has."""
    a, b, _ = director.nodes
    director.stall([b], [a], "level")
    director.begin_drain(a)
    director.wait(0.3)
    director.stall([a], [b], *_WRITES)
    director.send(a, "incr")
    director.release([b], [a])
    director.end_plan(director.plan_reports())
    director.read_at_primary(b)


@_script(3, 1)
def unreachable_newcomer(director: Director) -> None:
    """The planned replica receives nothing."""
    a, b, _ = director.nodes
    director.stall([a], [b])
    director.begin_drain(a)
    director.end_plan(director.plan_reports())


@_script()
def outdated_reports(director: Director) -> None:
    """A plan is ready, but a new primary writes without the planned majority before the leader sees the reports."""
    a, b, c, d = director.nodes
    director.begin_drain(a)
    reports = director.plan_reports()
    director.stall([b], [c, d])
    director.mark_down(a)
    director.await_primary(b)
    director.send(b, "incr")
    director.end_plan(reports)
    director.crash(b)
    director.read_at_primary(c)
