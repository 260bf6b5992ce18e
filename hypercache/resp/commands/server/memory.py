"""MEMORY commands."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.commands.server.info import human
from hypercache.resp.replies import OK, bulk, double, integer, mapping, nil, text, verbatim
from hypercache.resp.table import Needs, command, container
from hypercache.values.expiring_hashes import has_field_ttls
from hypercache.values.hashes import Hash
from hypercache.values.stream_usage import stream_usage
from hypercache.values.streams import Stream
from hypercache.values.tags import unpack_tags

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.resp.session import Session

_GROUP: Final = "server"
_RECORD_BYTES: Final = 56
"""The memory of a record that refers to an object, without the key."""

_SMALL_BYTES: Final = 5 << 20
_PEAK_RATIO: Final = 1.5
_FRAGMENTATION_RATIO: Final = 1.4
_FRAGMENTED_BYTES: Final = 10 << 20
_CLIENT_BYTES: Final = 200 << 10
"""Thresholds of MEMORY DOCTOR, the same as in Redis."""


_command = partial(command, group=_GROUP, since="4.0.0")


@_command(
    "memory|usage",
    -3,
    "readonly",
    "Estimates the memory usage of a key.",
    keys=(2, 2, 1),
    access="RO",
    needs=Needs.KEY,
    syntax="&key [SAMPLES:#count]",
    complexity="O(1), or O(N) for a stream with N consumer groups",
)
def memory_usage(session: Session, args: list[bytes]) -> bytes:
    if len(args) not in (3, 5) or (len(args) == 5 and args[3].upper() != b"SAMPLES"):
        raise CommandError("ERR syntax error")
    store, key = session.store, args[2]
    used = store.memory_of(key)
    if used is None:
        return nil(session.resp)
    # Reads change these values too, so their size at the last write may be out of date.
    value = store.stored(key)
    if type(value) is Stream:
        used = _RECORD_BYTES + len(key) + stream_usage(value)
    elif isinstance(value, Hash) and value._fields is not None:
        used = _RECORD_BYTES + len(key) + value.size
    if has_field_ttls(value):
        # Its record in the field expiry index.
        used += _RECORD_BYTES + len(key)
    if tags := store.tags(key):
        _, entries, size = store.tag_stats()
        used += len(unpack_tags(tags)) * size // entries
    return integer(used)


def _process_memory(session: Session) -> Mapping[str, str | int | float]:
    """Return the process memory fields of INFO, if available."""
    section = session.server.stats.sections.get("memory")
    return {} if section is None else section()


@_command(
    "memory|stats",
    2,
    "",
    "Returns details about memory usage.",
    tips="request_policy:all_shards response_policy:special nondeterministic_output",
    direct="quiet",
    complexity="O(N) for N stores",
)
def memory_stats(session: Session, args: list[bytes]) -> bytes:
    """Reply with the memory usage of the stores and the process."""
    keyspace, resp, process = session.keyspace, session.resp, _process_memory(session)
    used, keys = keyspace.used_bytes(), sum(map(len, keyspace.all_stores()))
    sizes = {
        "peak.allocated": keyspace.peak_bytes,
        "total.allocated": used,
        "startup.allocated": process.get("used_memory_startup"),
        "clients.normal": process.get("mem_clients_normal"),
        "lua.caches": session.server.scripting.scripts.used_bytes,
        "keys.count": keys,
        "keys.bytes-per-key": used // keys if keys else 0,
        "dataset.bytes": used,
        "fragmentation.bytes": process.get("mem_fragmentation_bytes"),
    }
    pairs = [(text(name), integer(int(number))) for name, number in sizes.items() if number is not None]
    ratios = {
        "dataset.percentage": 100.0 if used else 0.0,
        "peak.percentage": 100 * used / max(1, keyspace.peak_bytes),
        "fragmentation": process.get("mem_fragmentation_ratio"),
    }
    return mapping(resp, pairs + [(text(name), double(resp, float(ratio))) for name, ratio in ratios.items() if ratio is not None])


@_command(
    "memory|doctor",
    2,
    "",
    "Outputs a memory problems report.",
    tips="request_policy:all_shards response_policy:special nondeterministic_output",
    direct="quiet",
    complexity="O(N) for N stores",
)
def memory_doctor(session: Session, args: list[bytes]) -> bytes:
    keyspace, process = session.keyspace, _process_memory(session)
    used, peak, limit = keyspace.used_bytes(), keyspace.peak_bytes, keyspace.maxmemory
    ratio, wasted = (float(process.get(f"mem_fragmentation_{name}", 0)) for name in ("ratio", "bytes"))
    client_bytes = float(process.get("mem_clients_normal", 0)) / max(1, len(session.server.clients))
    found = []
    if used > _SMALL_BYTES and peak > _PEAK_RATIO * used:
        found.append(
            f"The stores peaked at {human(peak)} and now use {human(used)}: the process may retain freed memory for a while."
        )
    if limit and used > 0.95 * limit:
        found.append(f"The stores use {human(used)} of {human(limit)} (maxmemory): keys are evicted, or writes refused.")
    if ratio > _FRAGMENTATION_RATIO and wasted > _FRAGMENTED_BYTES:
        found.append(f"The process has {ratio:.2f} times the memory that it needs: the heap is fragmented.")
    if client_bytes > _CLIENT_BYTES:
        found.append(
            f"Clients have {human(int(client_bytes))} in their buffers on average: some send too much at once, or do not read."
        )
    if not found:
        found = ["The stores use very little memory." if used < _SMALL_BYTES else "No memory issues detected."]
    return verbatim(session.resp, "".join(f"{line}\n" for line in found))


@_command(
    "memory|malloc-stats",
    2,
    "",
    "Returns the allocator statistics.",
    tips="request_policy:all_shards response_policy:special nondeterministic_output",
    complexity="O(1)",
)
def memory_malloc_stats(session: Session, args: list[bytes]) -> bytes:
    return bulk(b"Stats not supported for the current allocator")


@_command(
    "memory|purge",
    2,
    "",
    "Asks the allocator to release memory.",
    tips="request_policy:all_shards response_policy:all_succeeded",
    complexity="O(N) for N pages of free memory",
)
def memory_purge(session: Session, args: list[bytes]) -> bytes:
    """Return the free slabs to the operating system, and the free heap memory if the C library supports that (glibc)."""
    session.keyspace.defragmenter.purge()
    return OK


memory = container(
    "memory",
    "A container for memory diagnostics commands.",
    (memory_usage, memory_stats, memory_doctor, memory_malloc_stats, memory_purge),
    group=_GROUP,
    since="4.0.0",
    usage=(
        "DOCTOR",
        "    Return memory problems reports.",
        "MALLOC-STATS",
        "    Return internal statistics report from the memory allocator.",
        "PURGE",
        "    Attempt to purge dirty pages for reclamation by the allocator.",
        "STATS",
        "    Return information about the memory usage of the server.",
        "USAGE <key> [SAMPLES <count>]",
        "    Return memory in bytes used by <key> and its value.",
    ),
)
