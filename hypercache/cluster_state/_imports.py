"""The cluster's records of the servers that it has imported, so that it never replaces data that it lacks.

docs/internals/external-replicas.md has the rule.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from hypercache.cluster_state._limits import IMPORTS_MAX_COUNT
from hypercache.cluster_state.effects import Effect
from hypercache.cluster_state.losses import lineage_of

if TYPE_CHECKING:
    from hypercache.cluster_state.commands import RecordImport
    from hypercache.cluster_state.state import ControlState, Import

_PING_BYTES: Final = 14
"""A primary with replicas adds a PING to its stream at most once per second, also while its writes are paused."""
_SPARE_PINGS_COUNT: Final = 3


class Applicant(NamedTuple):
    """A server that asks for a full copy."""

    address: tuple[str, int]  # with the port that it listens on
    replication_id: str
    offset: int  # the end of its own stream
    followed_until: int | None = None  # `Import.followed_until` as the gateway knows it, for a record that says -1


def record(state: ControlState, command: RecordImport, index: int, when_ms: int) -> Effect:
    """Replace the record of an import's source. Without a record, forget all imports."""
    new = command.record
    if new is None:
        return Effect(replace(state, imports=()) if state.imports else state)
    if new.index and all(each.index != new.index for each in state.imports):
        return Effect(state)
    others = [each for each in state.imports if not _is_same_source(each, new)]
    imports = (*others, replace(new, index=new.index or index, when_ms=when_ms, lineage=new.lineage or lineage_of(state)))
    return Effect(replace(state, imports=imports[-IMPORTS_MAX_COUNT:]))


def _is_same_source(one: Import, other: Import) -> bool:
    has_same_address = one.port and (one.host, one.port) == (other.host, other.port)
    return bool(one.source == other.source or has_same_address or one.offsets.keys() & other.offsets.keys())


def import_of(state: ControlState, address: tuple[str, int], replication_id: str) -> Import | None:
    """Return the import of the server with a replication id, or else the latest one of the server at an address."""
    host, port = address
    by_address = (each for each in reversed(state.imports) if port and each.port == port and each.host in ("", host))
    return next((each for each in state.imports if replication_id in each.offsets), None) or next(by_address, None)


def lacked_data(state: ControlState, server: Applicant, *, flushed_ms: int, now_ms: int) -> str:
    """Return why a full copy may erase data that only a server has; empty if nothing says so.

    ``flushed_ms`` is the Unix time of the last flush of a database.
    """
    own = import_of(state, server.address, server.replication_id)
    # A server that is not recognized may be the origin of a file, or have another address.
    known = own or next((each for each in state.imports if each.shortfall), None)
    if known is None:
        file = next((each for each in state.imports if _may_have_saved(server, each)), None)
        return "" if file is None else f"the server may have saved {file.source}, and has another replication id than that file"
    source = known.source if known.keys < 0 else f"{known.source}, which had {known.keys:,} keys,"
    if known.shortfall:
        return f"the import of {source} {known.shortfall}"
    if known.lineage != lineage_of(state):
        return f"the cluster may have lost data since the import of {source} ended"
    if known.followed_until is not None:
        name = f"the server that saved {known.source}" if known.taken_ms else known.source
        left_at = known.followed_until if known.followed_until >= 0 or server.followed_until is None else server.followed_until
        if left_at < 0:
            return f"{name} has stopped following while its node was down, and may have been written since"
        was_written = _has_grown(left_at, server.offset, now_ms - known.when_ms)
        return f"{name} was written after it stopped following the cluster" if was_written else ""
    if flushed_ms > known.when_ms:
        return f"a database of the cluster was flushed after the import of {source} ended"
    if server.replication_id not in known.offsets:
        return f"{source} has another replication id than at the end of its import"
    if not _has_grown(known.offsets[server.replication_id], server.offset, now_ms - (known.taken_ms or known.when_ms)):
        return ""
    return f"the server was written after it saved {source}" if known.taken_ms else f"{source} was written after its import ended"


def _may_have_saved(server: Applicant, file: Import) -> bool:
    """Return whether a server may be the origin of a file. A restart or REPLICAOF NO ONE changes its id, but keeps its offset."""
    return bool(file.taken_ms) and not file.port and any(0 < offset <= server.offset for offset in file.offsets.values())


def _has_grown(before: int, after: int, elapsed_ms: int) -> bool:
    """Return True if a stream has grown by more than PINGs. ``before`` is -1 if it is not known."""
    pings, rest = divmod(after - before, _PING_BYTES)
    return 0 <= before < after and bool(rest or pings > _SPARE_PINGS_COUNT + max(0, elapsed_ms) // 1000)
