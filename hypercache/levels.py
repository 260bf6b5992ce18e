"""Consistency levels of stores: the values of `Store.level` (docs/guide/stores.md)."""

from typing import Final

ASYNC: Final = "async"
QUORUM: Final = "quorum"
RAFT: Final = "raft"

SHARDING_LEVEL_ERROR: Final = (
    "only a store of level async has a choice of SHARDING; for durable cross-slot transactions use level raft"
)
