"""Value types. Each has its own module, which registers it."""

from hypercache.values.expiring_hashes import EXPIRING_HASH
from hypercache.values.hashes import HASH
from hypercache.values.lazy_free import free_step
from hypercache.values.lists import LIST
from hypercache.values.registry import Encoded, ValueType, compacted, decoded, encoded, measured, register, type_coded, type_of
from hypercache.values.sets import SET
from hypercache.values.sorted_sets import SORTED_SET
from hypercache.values.streams import STREAM
from hypercache.values.strings import STRING
from hypercache.values.tags import TAGGED

__all__ = [
    "EXPIRING_HASH",
    "HASH",
    "LIST",
    "SET",
    "SORTED_SET",
    "STREAM",
    "STRING",
    "TAGGED",
    "Encoded",
    "ValueType",
    "compacted",
    "decoded",
    "encoded",
    "free_step",
    "measured",
    "register",
    "type_coded",
    "type_of",
]
