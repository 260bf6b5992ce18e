"""Consistency levels of stores: the values of `Store.level` (docs/guide/stores.md)."""

from typing import Any, Final

ASYNC: Final = "async"
QUORUM: Final = "quorum"
RAFT: Final = "raft"

SHARDING_LEVEL_ERROR: Final = "a store of level raft is never sharded"


def level_of(store: Any) -> str:
    """Return the consistency level of a store, or of the store that a draft stands for.

    A cache node's ``raft`` store is recognized by its log. Drafts and the stores of a proxy have no log, but have that level.
    """
    level: str = store.level if store.log is None else RAFT
    return level
