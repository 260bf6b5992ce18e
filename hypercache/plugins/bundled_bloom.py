"""The bundled plug-in for Bloom filters."""

from hypercache.filters.bloom_commands import (
    bf_add,
    bf_card,
    bf_debug,
    bf_exists,
    bf_info,
    bf_insert,
    bf_loadchunk,
    bf_madd,
    bf_mexists,
    bf_reserve,
    bf_scandump,
)
from hypercache.filters.converters import BloomConverter
from hypercache.filters.shared import FiltersModule

__all__ = [
    "bf_add",
    "bf_card",
    "bf_debug",
    "bf_exists",
    "bf_info",
    "bf_insert",
    "bf_loadchunk",
    "bf_madd",
    "bf_mexists",
    "bf_reserve",
    "bf_scandump",
    "converter",
    "module",
]

converter = BloomConverter()
module = FiltersModule()
