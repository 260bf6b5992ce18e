"""An exhaustive model of one slot with three copies. The real rule makes every decision; the model adds the ring and the data.

A write is a number, which is also its stamp. It is *promised* once all replicas in sync have it, and *discarded* once a failover
has ended without it.
"""

from bisect import bisect
from collections import deque
from itertools import combinations
from typing import NamedTuple

from hypercache.replication._copies.epochs import Epochs
from hypercache.replication._copies.rule import NO_COPY, Copy, Role, Verdict, judge

NODES = (0, 1, 2)
NONE = frozenset()


class ViolationError(Exception):
    """An invariant does not hold."""


class Node(NamedTuple):
    copy: Copy = NO_COPY
    writes: frozenset = NONE
    floor: int = 0
    synced_until: int = 0


class Budget(NamedTuple):
    writes: int
    faults: int  # failures, partitions and planned moves
    flushes: int = 0


class State(NamedTuple):
    nodes: tuple
    budget: Budget
    version: int = 1
    live: frozenset = frozenset(NODES)
    up: frozenset = frozenset(NODES)
    stamp: int = 0
    promised: frozenset = NONE
    discarded: frozenset = NONE
    has_elected: bool = False  # whether a node has logged an election

    @property
    def primary(self):
        return min(self.live) if self.live else max(sorted(self.up), key=lambda n: self.nodes[n].synced_until, default=None)

    @property
    def is_served(self):
        return self.primary is not None and self.nodes[self.primary].copy.role is Role.PRIMARY

    def with_node(self, n, **fields):
        return self._replace(nodes=(*self.nodes[:n], self.nodes[n]._replace(**fields), *self.nodes[n + 1 :]))

    def changing(self, nodes, change):
        state = self
        for n in nodes:
            state = state.with_node(n, copy=change(state.nodes[n].copy))
        return state

    def spending(self, what):
        return self._replace(budget=self.budget._replace(**{what: getattr(self.budget, what) - 1}))

    def receiving(self, n, other):
        """Merge another node's writes and floor into a node."""
        floor = max(self.nodes[n].floor, other.floor)
        return self.with_node(
            n, writes=frozenset(each for each in self.nodes[n].writes | other.writes if each > floor), floor=floor
        )


def explore(budget):
    """Return the number of states. Raises ViolationError with the shortest path to a violation."""
    follower = Copy(Epochs.of(1), role=Role.FOLLOWER)
    start = State((Node(follower.promoted(1)), Node(follower), Node(follower)), budget)
    seen, todo = {start: None}, deque([start])
    while todo:
        state = todo.popleft()
        try:
            for label, step in steps(state):
                after = _renumbered(_promising(step))
                if after not in seen and _is_undecided(after):
                    seen[after] = state, label
                    todo.append(after)
        except ViolationError as error:
            path = []
            while seen[state]:
                state, label = seen[state]
                path.append(label)
            raise ViolationError(f"{error} after: {'; '.join(reversed(path))}") from None
    return len(seen)


def _is_undecided(s):
    """Return False if all copies are equal for good."""
    return s.budget.writes or any(node.writes != s.nodes[0].writes for node in s.nodes) or (s.budget.faults and s.nodes[0].writes)


def steps(s):
    if s.is_served:
        yield from _served_steps(s)
    elif s.primary is not None:
        yield "election", _elected(s)
    for n in sorted(set(NODES) - s.up):
        yield f"{n} returns", _taken_over(s, _ring(s, s.live, s.up | {n}))
    if s.budget.faults:
        yield from _faults(s.spending("faults"))


def _served_steps(s):
    p = s.primary
    if s.budget.writes:
        yield f"write at {p}", _written(s, p)
    if s.budget.flushes:
        yield f"flush at {p}", s.spending("flushes").receiving(p, Node(floor=s.stamp))
    for n in sorted(s.up - {p}):
        if (t := s.receiving(n, s.nodes[p])) != s:
            yield f"replicate to {n}", t.changing([n], lambda copy: copy.reported_by(s.nodes[p].copy))
        if not s.nodes[n].copy.is_attached:
            yield f"{n} meets {p}", _met(s, n)
        elif n not in s.live:
            # It takes part in the next failover with the writes that it has.
            t = s._replace(promised=s.promised - (s.nodes[p].writes - s.nodes[n].writes))
            yield from _handovers(f"{n} is in sync", t, _ring(t, s.live | {n}, s.up))
    if p not in s.live:
        yield f"{p} is in sync", _ring(s, s.live | {p}, s.up)


def _faults(s):
    for n in sorted(s.live) if len(s.live) > 1 and s.is_served else ():
        # A plan that takes the slot away and gives it back has the same effect.
        yield from _handovers(f"{n} steps down", s, _ring(s, s.live - {n}, s.up))
    for gone in (each for count in (1, 2, 3) for each in combinations(sorted(s.up), count)):
        for how in ("are cut off", "restart", "lose their last writes", "lose all"):
            t = _ring(s, s.live - set(gone), s.up - set(gone))
            for n in gone if how != "are cut off" else ():
                node = t.nodes[n]
                writes = node.writes - {max(node.writes, default=0)} if how == "lose their last writes" else node.writes
                t = t.with_node(n, copy=node.copy.loaded(), writes=writes)
                t = t.with_node(n, copy=NO_COPY, writes=NONE, floor=0) if how == "lose all" else t
                # The log has the history after the data, so only writes of open epochs can be missing.
                if writes != node.writes and node.copy.closed:
                    t = t.with_node(n, writes=node.writes)
            t = t._replace(promised=t.promised if t.live else frozenset(each for each in t.promised if _exists(t, each)))
            yield f"{gone} {how}", _failed_over(s, t) if s.primary in gone and s.primary in s.live else _taken_over(s, t)


def _exists(s, write):
    return any(write in node.writes for node in s.nodes)


def _written(s, n):
    return s.spending("writes")._replace(stamp=s.stamp + 1).with_node(n, writes=s.nodes[n].writes | {s.stamp + 1})


def _promising(s):
    if not s.is_served:
        return s
    everywhere = frozenset.intersection(*(s.nodes[n].writes for n in s.live | {s.primary}))
    return s._replace(promised=s.promised | everywhere - s.discarded)


def _renumbered(s):
    """Drop the epochs that no copy has and join those that nothing tells apart, so that equivalent states are equal."""
    copies = [node.copy for node in s.nodes]
    marks, last = [], None
    for epoch in range(1, s.version + 1):
        signature = [(epoch in copy.open, epoch in copy.closed, epoch == copy.served) for copy in copies]
        if epoch == s.version or (signature != last and any(map(any, signature))):
            marks.append(epoch)
            last = signature
    ranks = sorted({0, *(node.synced_until for n, node in enumerate(s.nodes) if n not in s.live)})

    def joined(epochs):
        return Epochs() | Epochs(tuple((bisect(marks, first), bisect(marks, last)) for first, last in epochs.ranges))

    nodes = []
    for n, node in enumerate(s.nodes):
        copy = Copy(joined(node.copy.open), joined(node.copy.closed), node.copy.role, bisect(marks, node.copy.served))
        nodes.append(node._replace(copy=copy, synced_until=0 if n in s.live else ranks.index(node.synced_until)))
    return s._replace(nodes=tuple(nodes), version=bisect(marks, s.version))


def _ring(s, live, up):
    """Commit a new ring version, as `StoreCopies.ring_changed` applies it."""
    t = s._replace(live=frozenset(live), up=frozenset(up), version=s.version + 1)
    for n in s.live - t.live:
        t = t.with_node(n, synced_until=len(NODES) + 1)
    has_moved = t.primary != s.primary or s.primary in s.live - t.live
    t = t.changing([n for n in NODES if n not in t.live and (n in s.live or n not in t.up or has_moved)], Copy.detached)
    t = t.changing(NODES if has_moved else (), Copy.demoted)
    return t.changing(NODES, lambda copy: copy.advanced(Epochs.of(t.version)))


def _taken_over(s, t):
    """Without a failover or a handover, a follower cannot know that it has the last writes."""
    return t if t.primary in (None, s.primary) else t.changing([t.primary], Copy.detached)


def _handovers(label, s, t):
    old, new = s.primary, t.primary
    if old == new:
        yield label, t
        return
    if t.nodes[new].copy.role is Role.FOLLOWER:
        done = t
        for n in t.live:
            done = done.receiving(n, t.nodes[old])
        yield f"{label}, and {old} hands over", done.changing([new], lambda copy: copy.promoted(t.version))
    if t.budget.faults:
        yield f"{label}, and the handover times out", _reported(t.spending("faults").changing([new], _election(t)))


def _failed_over(s, t):
    """The followers that are in sync agree on the longest history."""
    followers = [n for n in t.live if t.nodes[n].copy.role is Role.FOLLOWER]
    if not followers:
        return _taken_over(s, t)
    for n, other in ((n, other) for n in followers for other in followers):
        t = t.receiving(n, t.nodes[other])
    kept = frozenset().union(*(t.nodes[n].writes for n in t.live))
    t = t.changing(followers, lambda copy: copy.agreed(s.version))
    t = t._replace(discarded=t.discarded | {each for each in s.nodes[s.primary].writes - kept if each not in t.promised})
    return t.changing([t.primary], lambda copy: copy.promoted(t.version)) if t.primary in followers else t


def _election(s):
    return lambda copy: copy.elected(s.version)


def _elected(s):
    """The committed primary merges the reachable copies that no other replaces, and serves."""
    p, known = s.primary, [s.nodes[n].copy for n in s.up]
    s = s.changing([p], Copy.detached)
    for n in sorted(s.up - {p}):
        other = s.nodes[n]
        if judge(s.nodes[p].copy, other.copy, is_primary=True, is_own_write=False, known=known) is Verdict.ACCEPT:
            s = s.receiving(p, other).changing([p], lambda copy, other=other: copy.merged(other.copy))
    for n in s.up:
        _require_kept(s, s.nodes[n].writes - s.nodes[p].writes, max(s.nodes[each].floor for each in s.up))
    return _reported(s.changing([p], _election(s)))


def _reported(s):
    primary = s.nodes[s.primary].copy
    return s._replace(has_elected=True).changing(s.up, lambda copy: copy.reported_by(primary))


def _met(s, n):
    p = s.primary
    s = s.receiving(p, Node(floor=s.nodes[n].floor))
    own, other = s.nodes[p], s.nodes[n].copy
    later = frozenset(each for each in s.nodes[n].writes - own.writes if each > own.floor)
    if not s.has_elected and later & s.discarded:
        for receiver in s.live - {n}:
            copy = s.nodes[receiver].copy
            if judge(copy, other, is_primary=receiver == p, is_own_write=True) is Verdict.ACCEPT and copy.is_attached:
                raise ViolationError(f"{receiver} accepts a discarded write in the stream of {n}")
    if judge(own.copy, other, is_primary=True, is_own_write=False) is Verdict.DISCARD:
        _require_kept(s, later, own.floor)
    elif not s.has_elected:
        raise ViolationError(f"{n} is merged although every primary had the agreed history")
    else:
        s = s.receiving(p, s.nodes[n]).changing([p], lambda copy: copy.merged(other))
        for replica in relayed_to(s):
            s = s.receiving(replica, s.nodes[p])
    primary = s.nodes[p]
    return s.with_node(n, copy=other.following(primary.copy, s.version), writes=primary.writes, floor=primary.floor)


def relayed_to(s):
    """Return the nodes that have a merged write before its copy follows the primary."""
    return s.live


def _require_kept(s, dropped, floor):
    if lost := {each for each in dropped & s.promised if each > floor}:
        raise ViolationError(f"the promised write {min(lost)} is dropped")
