"""Named stores and members as clients define and see them."""

from __future__ import annotations

from typing import Final

import msgspec

from hypercache.levels import ASYNC

LATER_STAMP: Final = "later-stamp"
VERSION_VECTOR: Final = "version-vector"


class StoreRequest(msgspec.Struct, frozen=True):
    """A store to be made."""

    name: str
    level: str = ASYNC  # what it promises of a write: ``async``, ``quorum`` or ``raft``
    replicas: int = 0  # how many nodes hold each key; 0 for as many as the cluster's stores have
    maxmemory: int = 0  # its own bound, in bytes; 0 for none
    eviction: str = "none"
    ttl_ms: int = 0  # how long a key lives that is written without a deadline, in milliseconds; 0 for ever
    # What becomes of writes that knew nothing of each other: ``later-stamp``, or ``version-vector`` for a resolver.
    conflict: str = LATER_STAMP
    resolver: str = ""  # the resolver's name; empty for the default one


class StoreFacts(msgspec.Struct, frozen=True):
    """A store as this node knows it."""

    request: StoreRequest
    keys: int  # how many keys this node holds of it
    volatile: int  # how many of them have a deadline
    used_bytes: int  # about what they take of memory
    conflicts: int = 0  # how many there were of writes that knew nothing of each other, as this node has seen them
    resolver_failures: int = 0  # how often the resolver could not decide
    lacks_resolver: bool = False  # whether this node has no resolver of that name


class MemberFacts(msgspec.Struct, frozen=True):
    """A member as this node knows it."""

    node_id: int
    name: str
    state: str  # what the cluster holds of it
    role: str  # leader, voter, learner, follower (of another kind of node) or base peer
    address: str  # where other nodes reach it
    client_address: str  # where clients do
    is_self: bool
    vnodes: int = 0  # its weight in the ring; 0 for one that is to hold nothing
    slots: int = 0  # how many slots it holds by the active ring
    is_in_sync: bool = False  # whether its present start is known to hold all that it should
