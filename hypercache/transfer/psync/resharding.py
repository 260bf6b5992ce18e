"""Gives each slot of a Redis Cluster to the follower of the primary that has it. docs/internals/import.md has the design.

A slot belongs to no stream once its primary no longer lists it in CLUSTER NODES, or sends TRIMSLOTS, SFLUSH or CLUSTER FLUSHSLOT.
A checkpoint has no names of keys. So the next run starts again if slots have moved since, or if a migration that had begun before
the checkpoint completes.
"""

from typing import TYPE_CHECKING

from hypercache.slots import SLOTS, slot_of
from hypercache.transfer.checkpoint import StartOverError
from hypercache.transfer.connection import ReplyError
from hypercache.transfer.psync.slot_filter import parse_slots, slot_ranges
from hypercache.transfer.psync.source import SLOTS_MOVED
from hypercache.transfer.rdb_file import Key, Unsupported, parse_entries
from hypercache.transfer.retry import check_available
from hypercache.transfer.scan import scan_keys

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.psync.follower import Follower
    from hypercache.transfer.psync.source import ClusterNode
    from hypercache.transfer.target import Target


def move_slots(followers: list[Follower], target: Target) -> bool:
    """Move slots between followers, as their primaries last reported them. Return whether any did. All writes must be confirmed."""
    claims = {
        each: set() if each.source.has_lost_slots else parse_slots(each.source.slots)
        for each in followers
        if each.source.has_lost_slots or each.source.slots != each.slot_filter.text
    }
    has_moved = False
    for follower, claimed in claims.items():
        if lost := follower.slot_filter.slots - claimed:
            follower.release(lost)
            has_moved = True
    for follower, claimed in claims.items():
        # While two primaries claim a slot, the first keeps it.
        if gained := claimed.difference(*(each.slot_filter.slots for each in followers)):
            _acquire(follower, gained, target)
            has_moved = True
    return has_moved


def other_owners(followers: list[Follower]) -> list[ClusterNode]:
    """Return the nodes that, according to some primary, have slots that no follower has."""
    if sum(len(each.slot_filter.slots) for each in followers) == SLOTS:
        return []
    followed = set().union(*(each.slot_filter.slots for each in followers))
    views = {node for each in followers for node in each.source.nodes}
    return list({node.node_id: node for node in views if not followed.issuperset(parse_slots(node.slots))}.values())


def _acquire(follower: Follower, slots: set[int], target: Target) -> None:
    if target.merges:
        raise StartOverError(SLOTS_MOVED)
    # No command in a stream would tell the next run which keys are stale.
    target.record({})
    keys = target.retry(lambda: list(keys_in(target, slots)))
    target.retry(lambda: target.guards.require_own_keys(SLOTS_MOVED))
    follower.acquire(slots, keys)


def keys_in(target: Target, slots: set[int]) -> Iterator[tuple[int, bytes]]:
    """Yield the target's keys in some slots, with their databases. Expired ones count, because later commands would find them."""
    loader = target.loader
    for database in sorted(loader.databases):
        loader.select(database)
        keys = _dumped_keys(loader.target, slots)
        if keys is None:
            keys = [key for batch in scan_keys(loader.target) for key in batch if slot_of(key) in slots]
        yield from ((database, key) for key in keys)


def _dumped_keys(server: Connection, slots: set[int]) -> list[bytes] | None:
    """Return the keys of some slots without a scan of all keys; None if the server cannot do that."""
    keys = []
    for first, last in slot_ranges(slots):
        slot = first
        while slot <= last:
            reply = server.attempt("HYPERCACHE.DUMPSLOTS", slot, last + 1 - slot)
            check_available(server, reply)
            if isinstance(reply, ReplyError):
                return None
            _, end, *parts = reply
            keys += [each.name for _, data in parts for each in parse_entries(data) if isinstance(each, Key | Unsupported)]
            slot = end or SLOTS
    return keys
