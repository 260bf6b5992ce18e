"""The internal commands for a write that brings its own stamp, and perhaps a version vector. They run at the key's primary.

The record keeps that stamp, so that the sender's next write is compared with it. A write that loses changes nothing, and succeeds.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.changes.merge import receive, received_vector
from hypercache.changes.stamps import deadline_of, is_too_far_ahead
from hypercache.changes.version_vectors import Version
from hypercache.errors import CommandError
from hypercache.resp.metadata.traits import NO_MULTI
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import OK
from hypercache.resp.table import Needs, command

if TYPE_CHECKING:
    from typing import Any

    from hypercache.resp.session import Session

_U64_END: Final = 1 << 64
_INVALID: Final = "ERR invalid version"


class WriteVersion(msgspec.Struct, frozen=True, omit_defaults=True):
    """The fields of a stamped ReplicateData. The commands take them as JSON."""

    stamp: int
    ttl: int = 0  # nanoseconds from the stamp's time; 0 for none
    follows: int = 0  # the stamp of the record whose deadline changes; 0 for any
    vector: dict[int, int] | None = None


def _parse_version(session: Session, argument: bytes) -> WriteVersion:
    """Return a command's version. Raises CommandError if it is invalid, or if its stamp is too far in the future."""
    try:
        version = msgspec.json.decode(argument, type=WriteVersion)
    except msgspec.DecodeError:
        raise CommandError(_INVALID) from None
    vector = received_vector(version.stamp, version.vector)
    if vector is None or version.stamp <= 0 or not all(0 <= each < _U64_END for each in (version.ttl, *vector, *vector.values())):
        raise CommandError(_INVALID)
    if is_too_far_ahead(version.stamp, session.store.now_ms, int(session.settings.replication.clock_skew_max * 1000)):
        raise CommandError("TRYAGAIN the stamp is further in the future than replication.clock_skew_max")
    return msgspec.structs.replace(version, vector=dict(vector))


def _write(session: Session, key: bytes, value: bytes | None, version: WriteVersion) -> bytes:
    """Set a key, or delete it if ``value`` is None, by the store's rule for conflicts. Publish the event of the result."""
    store: Any = session.store
    before = store.record(key)
    deadline = deadline_of(version.ttl, version.stamp) or (store.ttl_ms and store.now_ms + store.ttl_ms)
    if 0 < deadline <= store.now_ms and not store.importing:
        value = None
    if store.conflict_resolver is not None:
        told = Version(value, 0 if value is None else deadline, version.stamp, version.vector or {})
        if not receive(store, key, told, relay=True):
            raise CommandError("TRYAGAIN the write is concurrent with another, and the key's primary lacks the conflict resolver")
    elif value is None:
        store.apply_delete(key, version.stamp, relay=True)
    else:
        store.apply_put(key, value, deadline, version.stamp, relay=True)
    after = store.record(key)
    if after is None and before is not None:
        notify(session, "g", "del", key)
    elif after is not None and (before is None or after.stamp != before.stamp):
        if before is None:
            notify(session, "n", "new", key)
        notify(session, "$", "set", key)
    return OK


_command = partial(command, group="generic", keys=(1, 1, 1), needs=Needs.KEY, between_nodes=True, traits={NO_MULTI})


@_command("hypercache.setversion", 4, "write denyoom noscript", "Sets a string, unless the key has a newer version.")
def set_version(session: Session, args: list[bytes]) -> bytes:
    """Run ``HYPERCACHE.SETVERSION key version value``."""
    return _write(session, args[1], args[3], _parse_version(session, args[2]))


@_command("hypercache.delversion", 3, "write noscript", "Deletes a key, unless it has a newer version.", access="RM delete")
def delete_version(session: Session, args: list[bytes]) -> bytes:
    """Run ``HYPERCACHE.DELVERSION key version``."""
    return _write(session, args[1], None, _parse_version(session, args[2]))


@_command("hypercache.expireversion", 3, "write noscript", "Changes a key's deadline, unless the key has a newer version.")
def expire_version(session: Session, args: list[bytes]) -> bytes:
    """Run ``HYPERCACHE.EXPIREVERSION key version``."""
    store: Any = session.store
    key, version = args[1], _parse_version(session, args[2])
    deadline = deadline_of(version.ttl, version.stamp)
    is_applied = None
    if store.conflict_resolver is None and store.contains(key):
        is_applied = store.apply_deadline(key, deadline, version.stamp, version.follows, relay=True)
    if is_applied is None:
        raise CommandError("TRYAGAIN the change needs the whole record")
    if is_applied and not store.contains(key):
        notify(session, "g", "del", key)
    elif is_applied:
        notify(session, "g", "expire" if deadline else "persist", key)
    return OK


VERSIONED_WRITES: Final = (set_version, delete_version, expire_version)
for _entry in VERSIONED_WRITES:
    # They are not `logged`, so a raft store refuses them: its log alone orders its writes.
    _entry.built_in = True
