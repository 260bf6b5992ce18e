"""Names what an import leaves out, besides whole keys.

A *note* is for what clients do not miss, or provide again by themselves. Anything else is an omission, and the exit status is 3.
"""

import struct
from typing import TYPE_CHECKING, Final

from hypercache.core.dumps import crc64
from hypercache.transfer.rdb_file import (
    ARRAY_REASON,
    EVICTION_FIELD,
    IMPORTING_SLOTS_FIELD,
    MODULE_DATA_FIELD,
    MODULE_NUMBERS_FIELD,
    NEWER_FORMAT_FIELD,
    SEARCH_INDEX_FIELD,
    is_array,
    unknown_code,
)
from hypercache.values import rdb
from hypercache.values.rdb_modules import KEY_METADATA, read_key_metadata

if TYPE_CHECKING:
    from hypercache.transfer.connection import Connection
    from hypercache.transfer.rdb_file import Field
    from hypercache.transfer.report import Report

_ABOUT_THE_FILE: Final = frozenset(
    (
        *(b"redis-ver", b"valkey-ver", b"redis-bits", b"ctime", b"used-mem", b"aof-preamble", b"aof-base"),
        *(b"repl-stream-db", b"repl-id", b"repl-offset", b"slot-info", b"cluster-slot-states", b"cluster-asm-task"),
    )
)
"""Auxiliary fields that describe the file or its server, and hold no data of clients."""

_SCRIPTS_FIELD: Final = b"lua"
_NOTES: Final = {
    _SCRIPTS_FIELD: "cached scripts are not imported; clients load them again after NOSCRIPT",
    EVICTION_FIELD: "the idle times and access frequencies of keys are not imported, so eviction treats all keys as new",
    MODULE_NUMBERS_FIELD: "the counters or settings of the module type {} are not imported",
    IMPORTING_SLOTS_FIELD: "the keys of slots {} are skipped, because the server was still receiving them from their owner",
    NEWER_FORMAT_FIELD: "the format {} is newer than this release, and was read as the latest one that it knows",
}
_SEARCH_REASON: Final = "the definitions of search indexes are not imported, so run FT.CREATE for each index"
_TEXT_MAX_BYTES: Final = 80

_IDEMPOTENT_STREAM_TYPES: Final = (b"\x1a", b"\x1b")
_DEFAULT_IDEMPOTENCY: Final = b"\x40\x64\x40\x64\0\0\0"
"""The end of a stream that never had XADD IDMP or XCFGSET: 100 s, 100 ids, no producers, and two counters."""


def report_field(field: Field, report: Report) -> None:
    """Report an auxiliary field of an RDB file."""
    if field.name == MODULE_DATA_FIELD:
        report.omit("a module has data that belongs to no key", field.value)
    elif field.name == SEARCH_INDEX_FIELD:
        report.omit(_SEARCH_REASON, field.value or None)
    elif field.name in _NOTES:
        report.note(_NOTES[field.name].format(_text(field.value)))
    elif field.name not in _ABOUT_THE_FILE:
        report.note(f"the unknown auxiliary field {_text(field.name)} is not imported")


def report_server(server: Connection, report: Report, *, sends_snapshot: bool) -> None:
    """Report what a running server has besides its keys and functions, unless its snapshot shows that."""
    memory = server.info("memory")
    if memory.get("number_of_cached_scripts", "0") != "0":
        report.note(_NOTES[_SCRIPTS_FIELD])
    if sends_snapshot:
        return
    if memory.get("maxmemory_policy", "").endswith(("lru", "lfu", "lrm")):
        report.note(_NOTES[EVICTION_FIELD])
    if server.info("search").get("search_number_of_indexes", "0") != "0":
        report.omit(_SEARCH_REASON)


def importable(key: bytes, dump: bytes, report: Report) -> bytes:
    """Report the parts of a DUMP payload that HyperCache cannot hold. Return the payload for RESTORE; empty if there is none."""
    if dump[0] < rdb.FIRST_RECENT_TYPE:
        return dump
    version = rdb.version_of(dump)
    try:
        if dump[0] == KEY_METADATA and not rdb.is_valkey(version):
            dump = _without_metadata(key, dump, report)
        if not rdb.is_known_type(dump[0], version):
            report.omit(ARRAY_REASON if is_array(dump[0], version) else f"{unknown_code(dump[0])} of RDB version {version}", key)
            return b""
        if dump[:1] in _IDEMPOTENT_STREAM_TYPES and not rdb.without_footer(dump).endswith(_DEFAULT_IDEMPOTENCY):
            _report_idempotency(key, dump, report)
    except ValueError, LookupError, struct.error:
        # The target refuses a damaged payload, which is then reported.
        pass
    return dump


def _without_metadata(key: bytes, dump: bytes, report: Report) -> bytes:
    reader = rdb.Reader(rdb.without_footer(dump))
    reader.skip(1)
    for name, is_optional in read_key_metadata(reader):
        if is_optional:
            report.note(f"the optional key metadata {name} of a module is not imported")
        else:
            report.omit(f"the key was imported without its module metadata {name}", key)
    return rdb.with_footer([rdb.without_footer(dump)[reader.at :]], crc64, rdb.version_of(dump))


def _report_idempotency(key: bytes, dump: bytes, report: Report) -> None:
    reader = rdb.Reader(rdb.without_footer(dump))
    rdb.read_value(reader, reader.take(1)[0], rdb.version_of(dump))
    if reader.idempotency_ids:
        report.omit("the stream was imported without the ids of XADD IDMP, so a producer's retry adds a duplicate", key)
    else:
        report.note("the settings and counters of XADD IDMP are not imported")


def _text(data: bytes) -> str:
    return repr(data[:_TEXT_MAX_BYTES])[2:-1]
