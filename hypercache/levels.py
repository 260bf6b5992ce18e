"""Consistency levels of stores: the values of `Store.level` (docs/guide/stores.md)."""

from typing import Final

ASYNC: Final = "async"
QUORUM: Final = "quorum"
RAFT: Final = "raft"
