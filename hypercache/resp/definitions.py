"""Descriptions of named stores and cluster members, as used by HYPERCACHE.STORE and HYPERCACHE.NODE."""

from typing import Final

import msgspec

LATER_STAMP: Final = "later-stamp"
VERSION_VECTOR: Final = "version-vector"
DEFAULT_EVICTION: Final = "default"  # a numbered store follows each node's `memory.policy`
SHARDING_MODES: Final = ("on", "off")


class StoreRequest(msgspec.Struct, frozen=True):
    """The definition of a new store."""

    name: str
    level: str = ""  # consistency level: ``async``, ``quorum`` or ``raft``; empty for the cluster's default
    replicas: int = 0  # copies of each key; 0 for the cluster's default
    maxmemory: int = 0  # the store's memory limit in bytes; 0 for none
    eviction: str = "none"
    ttl_ms: int = 0  # TTL of keys written without a deadline; 0 for none
    # How concurrent writes are resolved: ``later-stamp``, or ``version-vector`` to use a resolver.
    conflict: str = LATER_STAMP
    resolver: str = ""  # the resolver's name; empty for the default one
    sharding: str = ""  # ``on`` or ``off``; empty for the cluster's default


class LimitsRequest(msgspec.Struct, frozen=True):
    """New limits for a store, as in `StoreRequest`. None keeps a value."""

    name: str
    maxmemory: int | None = None
    eviction: str | None = None  # for a numbered store also `DEFAULT_EVICTION`
    ttl_ms: int | None = None


class StoreFacts(msgspec.Struct, frozen=True):
    """A store's definition and its statistics on this node."""

    request: StoreRequest
    keys: int  # keys on this node
    volatile: int  # keys with a deadline
    used_bytes: int  # estimated memory usage
    conflicts: int = 0  # concurrent writes detected by this node
    resolver_failures: int = 0  # conflicts that the resolver could not decide
    lacks_resolver: bool = False  # the resolver is not installed on this node


class ShardingFacts(msgspec.Struct, frozen=True):
    """How a store other than a raft store is sharded."""

    mode: str  # its own mode or, if it has none, the cluster's default
    unsharded: bool


class MemberFacts(msgspec.Struct, frozen=True):
    """This node's view of a cluster member."""

    node_id: int
    name: str
    state: str  # membership state
    role: str  # leader, voter, learner, follower (of another kind of node) or base peer
    address: str  # address for other nodes
    client_address: str  # address for clients
    is_self: bool
    vnodes: int = 0  # weight in the ring; 0 if it holds no data
    slots: int = 0  # slots assigned by the active ring
    is_in_sync: bool = False  # whether it is alive, and has caught up since its last start
