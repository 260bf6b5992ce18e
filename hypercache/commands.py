"""What a plug-in needs for commands and data types (docs/guide/plugins.md)."""

from hypercache.errors import CommandError
from hypercache.resp.arguments import is_integer, parse_int
from hypercache.resp.blobs import Blob, blob_changed, look_up_blob, memory_refusal, own_blob
from hypercache.resp.blocking import until_changed
from hypercache.resp.commands.types.strings import read
from hypercache.resp.metadata.allocations import LITTLE, Allocates, Extent
from hypercache.resp.murmur import murmur64
from hypercache.resp.placement import added, all_ok, in_their_places
from hypercache.resp.replies import (
    OK,
    array,
    boolean,
    bulk,
    bulk_or_nil,
    bulks,
    double,
    error,
    integer,
    mapping,
    nil,
    null_array,
    set_of,
    simple,
    verbatim,
)
from hypercache.resp.reply_limit import check_reply_size
from hypercache.resp.session import Session
from hypercache.resp.shares import (
    Shares,
    call,
    decode_reply,
    gather_command,
    has_key_access,
    key_slot,
    owned_slots,
    require_key_access,
    share_query,
    user_name,
)
from hypercache.resp.table import Needs, command
from hypercache.resp.typed import changed, look_up, own
from hypercache.store import Store
from hypercache.store.types import ValueType, register

__all__ = [
    "LITTLE",
    "OK",
    "Allocates",
    "Blob",
    "CommandError",
    "Extent",
    "Needs",
    "Session",
    "Shares",
    "Store",
    "ValueType",
    "added",
    "all_ok",
    "array",
    "blob_changed",
    "boolean",
    "bulk",
    "bulk_or_nil",
    "bulks",
    "call",
    "changed",
    "check_reply_size",
    "command",
    "decode_reply",
    "double",
    "error",
    "gather_command",
    "has_key_access",
    "in_their_places",
    "integer",
    "is_integer",
    "key_slot",
    "look_up",
    "look_up_blob",
    "mapping",
    "memory_refusal",
    "murmur64",
    "nil",
    "null_array",
    "own",
    "own_blob",
    "owned_slots",
    "parse_int",
    "read",
    "register",
    "require_key_access",
    "set_of",
    "share_query",
    "simple",
    "until_changed",
    "user_name",
    "verbatim",
]
