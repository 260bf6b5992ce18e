"""The consistency levels of stores, as `Store.level` has them (docs/guide/stores.md)."""

from typing import Final

ASYNC: Final = "async"
QUORUM: Final = "quorum"
RAFT: Final = "raft"
