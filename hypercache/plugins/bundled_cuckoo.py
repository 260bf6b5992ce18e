"""The bundled plug-in for cuckoo filters."""

from hypercache.filters.converters import CuckooConverter
from hypercache.filters.cuckoo_commands import (
    cf_add,
    cf_addnx,
    cf_compact,
    cf_count,
    cf_debug,
    cf_del,
    cf_exists,
    cf_info,
    cf_insert,
    cf_insertnx,
    cf_loadchunk,
    cf_mexists,
    cf_reserve,
    cf_scandump,
)

__all__ = [
    "cf_add",
    "cf_addnx",
    "cf_compact",
    "cf_count",
    "cf_debug",
    "cf_del",
    "cf_exists",
    "cf_info",
    "cf_insert",
    "cf_insertnx",
    "cf_loadchunk",
    "cf_mexists",
    "cf_reserve",
    "cf_scandump",
    "converter",
]

converter = CuckooConverter()
