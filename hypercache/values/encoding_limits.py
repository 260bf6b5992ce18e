"""Redis' size limits for compact encodings, which determine the reply to OBJECT ENCODING."""

import msgspec


class Packing(msgspec.Struct):
    """The limits, named after Redis' settings. They do not select the actual memory layout."""

    hash_max_listpack_entries: int = 128
    hash_max_listpack_value: int = 64
    zset_max_listpack_entries: int = 128
    zset_max_listpack_value: int = 64
    set_max_intset_entries: int = 512
    set_max_listpack_entries: int = 128
    set_max_listpack_value: int = 64
    list_max_listpack_size: int = -2
    list_compress_depth: int = 0
    stream_node_max_entries: int = 100
    stream_node_max_bytes: int = 4096
    hll_sparse_max_bytes: int = 3000
