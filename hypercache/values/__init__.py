"""Value types. Each has its own module, which registers it."""

from hypercache.values.blobs import BLOB
from hypercache.values.expiring_hashes import EXPIRING_HASH
from hypercache.values.hashes import HASH
from hypercache.values.lazy_free import free_step
from hypercache.values.lists import LIST
from hypercache.values.registry import (
    Encoded,
    Opaque,
    ValueType,
    compacted,
    decoded,
    decoded_or_opaque,
    encoded,
    measured,
    register,
    type_coded,
    type_name_of,
    type_of,
)
from hypercache.values.sets import SET
from hypercache.values.sorted_sets import SORTED_SET
from hypercache.values.streams import STREAM
from hypercache.values.strings import STRING
from hypercache.values.tags import TAGGED

__all__ = [
    "BLOB",
    "EXPIRING_HASH",
    "HASH",
    "LIST",
    "SET",
    "SORTED_SET",
    "STREAM",
    "STRING",
    "TAGGED",
    "Encoded",
    "Opaque",
    "ValueType",
    "compacted",
    "decoded",
    "decoded_or_opaque",
    "encoded",
    "free_step",
    "measured",
    "register",
    "type_coded",
    "type_name_of",
    "type_of",
]
