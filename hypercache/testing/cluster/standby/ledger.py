"""Workload that writes each key once, and may delete it later, at both clusters.

It checks that:

- only one cluster accepts writes, except after a forced promotion;
- the standby has every write before the time that STATUS or a forced promotion reports;
- no write is lost, except those after that time in a forced promotion.

A failover within a cluster may lose an acknowledged write too. So a write counts only if two nodes have it soon afterwards, and
only one node of a cluster may fail at a time.
"""

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.testing.cluster.standby.contents import count_copies
from hypercache.testing.cluster.standby.pair import REMOTE, has_no_lag, is_error, rows_of
from hypercache.testing.cluster.standby.workload import Workload

if TYPE_CHECKING:
    from hypercache.testing.cluster.standby.pair import Pair
    from hypercache.testing.cluster.world import World

_STORE: Final = "db3"
_WRITE_SECONDS: Final = 0.03
_STATUS_SECONDS: Final = 0.3
_REPLICATION_SECONDS: Final = 0.01
_CALM_SECONDS: Final = 1.0
_WATCH_SECONDS: Final = 0.1
_RECENT_COUNT: Final = 40


class _Write:
    """An acknowledged SET or DEL."""

    def __init__(self, key: str, world: World, *, deletes: bool) -> None:
        self.key = key
        self.world = world
        self.deletes = deletes
        self.time_ms = _now_ms(world)  # of the acknowledgement, by the clocks of its cluster


class Ledger(Workload):
    """The writers, and a monitor that polls STATUS."""

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair)
        self.spares_standby = False  # whether only the source gets writes, because the other cluster is not a standby yet
        self.is_split = False  # whether both clusters may accept writes
        self.is_monitoring = True  # whether STATUS is checked
        self._replaced: World | None = None  # a source whose writes do not count, because it was replaced by force
        self._unsent: set[str] = set()  # the keys that a standby lacked when it was promoted by force
        self._writes: list[_Write] = []  # those that count
        self._keys: list[str] = []
        self._deleted: set[str] = set()  # the keys for which a DEL was sent
        self._writable = {pair.source}
        self._promoted: World | None = None  # the cluster whose next write shows that a promotion has succeeded
        self._disturbed_at = dict.fromkeys(pair.worlds, -inf)  # when a node last may have served stale data
        self._repeat(self._write, _WRITE_SECONDS)
        self._repeat(self._poll_status, _STATUS_SECONDS)
        self._watch()

    def promotion_begins(self, world: World) -> None:
        """Allow a cluster to accept writes. From its first one on, the other cluster must refuse them."""
        self._writable.add(world)
        self._promoted = world

    def only_writable(self, world: World) -> None:
        """Require the other cluster to refuse writes."""
        self._writable, self._promoted, self.is_split = {world}, None, False

    def forced(self, promoted: World, complete_ms: int) -> None:
        """Check that a cluster that was promoted by force has what it reports. It must get nothing more from the former source."""
        earlier, keys = self._sent_to(promoted, inf), self.keys_in(promoted)
        self._compare(self._sent_to(promoted, complete_ms), keys, f"before {complete_ms}, the standby lacks")
        self._unsent |= {each.key for each in earlier if not each.deletes} - keys
        # A time of 0 promises nothing, not even the cluster's own writes from before it was the standby.
        self._writes = [each for each in self._writes if complete_ms and (each.world is promoted or each.time_ms < complete_ms)]
        self._replaced = self._pair.other(promoted)

    def rejoined(self) -> None:
        """Record that the source that was replaced by force is a standby now."""
        self._replaced, self.is_monitoring = None, True

    def keys_in(self, world: World) -> set[str]:
        """Return the keys that a cluster has."""
        return {key.decode() for key in self._pair.require(world, "KEYS", "*", store=_STORE)}

    def check(self) -> None:
        """Check that both clusters have all writes."""
        for world in self._pair.worlds:
            keys = self.keys_in(world)
            self._compare(self._writes, keys, f"cluster {world.cluster_id} has lost")
            if keys & self._unsent:
                self._pair.violated(f"unsent writes have survived a forced promotion: {sorted(keys & self._unsent)}")

    # Writers

    def _write(self) -> None:
        pair, random = self._pair, self._random
        # The pauses let the lag reach 0.
        if pair.clock.seconds() % 4 < 0.5:
            return
        prefers_source = self.spares_standby or (len(self._writable) == 1 and random.random() < 0.8)
        world = pair.source if prefers_source else random.choice(pair.worlds)
        deletes = bool(self._keys) and random.random() < 0.2
        if deletes:
            self._deleted.add(key := random.choice(self._keys))
        else:
            self._keys.append(key := f"entry:{len(self._keys)}")
        was_writable, was_promoted = world in self._writable, world is self._promoted

        def on_reply(reply: Any) -> None:
            if reply in (b"OK", 1):
                write, is_allowed = _Write(key, world, deletes=deletes), was_writable or world in self._writable
                pair.clock.schedule(_REPLICATION_SECONDS, partial(self._count, write, is_allowed=is_allowed, is_new=was_promoted))

        self._send(world, [("SELECT", _STORE), ("DEL", key) if deletes else ("SET", key, 1)], on_reply)

    def _count(self, write: _Write, *, is_allowed: bool, is_new: bool) -> None:
        world = write.world
        copies = count_copies(world, _STORE, write.key.encode())
        is_replicated = not copies and world.is_healthy() if write.deletes else copies >= min(2, len(world.hosts))
        if not is_replicated:
            return
        if not is_allowed:
            self._pair.violated(f"cluster {world.cluster_id} has accepted a write to {write.key}, but must be read-only")
        if is_new and world is self._promoted and not self.is_split:
            self.only_writable(world)
        if world is not self._replaced:
            self._writes.append(write)

    # Monitor

    def _watch(self) -> None:
        for world in self._pair.worlds:
            if not world.is_healthy():
                self._disturbed_at[world] = self._pair.clock.seconds()
        self._pair.clock.schedule(_WATCH_SECONDS, self._watch)

    def _poll_status(self) -> None:
        world = self._random.choice(self._pair.worlds)
        self._send(world, [(REMOTE, "STATUS")], partial(self._on_status, world, _now_ms(world), self._pair.clock.seconds()))

    def _on_status(self, world: World, asked_ms: int, began: float, reply: Any) -> None:
        for row in rows_of(reply):
            standby = world if row["role"] == "standby" else self._pair.other(world)
            complete_ms = max(row["complete-ms"], asked_ms if has_no_lag(row) else 0)
            recent = self._sent_to(standby, complete_ms)[-_RECENT_COUNT:]
            if row["store"] == _STORE and recent and self.is_monitoring and not self.is_split and self._replaced is None:
                done = partial(self._on_read, standby, recent, began, f"despite {row}, the standby lacks")
                self._send(standby, [("SELECT", _STORE), ("MGET", *(each.key for each in recent))], done)

    def _on_read(self, standby: World, writes: list[_Write], began: float, complaint: str, reply: Any) -> None:
        if not is_error(reply) and standby.is_healthy() and self._disturbed_at[standby] < began - _CALM_SECONDS:
            self._compare(writes, {each.key for each, value in zip(writes, reply, strict=True) if value}, complaint)

    def _sent_to(self, standby: World, before_ms: float) -> list[_Write]:
        return [each for each in self._writes if each.world is not standby and each.time_ms < before_ms]

    def _compare(self, writes: list[_Write], present: set[str], complaint: str) -> None:
        for write in writes:
            if (write.key in present) if write.deletes else (write.key not in present and write.key not in self._deleted):
                kind = "deletion" if write.deletes else "write"
                self._pair.violated(f"{complaint} the {kind} of {write.key} in cluster {write.world.cluster_id} at {write.time_ms}")


def _now_ms(world: World) -> int:
    return int(next(iter(world.hosts.values())).wall() * 1000)
