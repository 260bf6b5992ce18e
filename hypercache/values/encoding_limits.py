"""Up to which size Redis packs values: OBJECT ENCODING answers by it, for programs that ask."""

from __future__ import annotations

import msgspec


class Packing(msgspec.Struct):
    """The bounds, by the names that Redis' settings have; how values lie in memory here does not depend on them."""

    hash_max_listpack_entries: int = 128
    hash_max_listpack_value: int = 64
    zset_max_listpack_entries: int = 128
    zset_max_listpack_value: int = 64
    set_max_intset_entries: int = 512
    list_max_listpack_size: int = -2
    list_compress_depth: int = 0
    stream_node_max_entries: int = 100
    stream_node_max_bytes: int = 4096
    hll_sparse_max_bytes: int = 3000
