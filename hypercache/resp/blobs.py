"""Helpers for plug-in commands that keep their values in blobs (`hypercache.values.blobs`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError, MalformedMessageError
from hypercache.limits import RAFT_BLOB_MAX_BYTES, VALUE_MAX_BYTES
from hypercache.resp.commands.types.strings import WRONG_TYPE
from hypercache.resp.replies import OK
from hypercache.resp.table import command
from hypercache.resp.typed import changed
from hypercache.values.blobs import Blob, patched

if TYPE_CHECKING:
    from hypercache.resp.session import Session

__all__ = ["Blob", "blob_changed", "look_up_blob", "memory_refusal", "own_blob"]

PATCH: Final = b"hypercache.patch"


def look_up_blob(session: Session, key: bytes, type_name: str) -> Blob | None:
    """Return a blob for reading, or None if the key is missing. Raises CommandError if the key has another type."""
    blob: object = session.store.peek(key) if session.no_touch else session.store.get(key)
    if blob is None or (type(blob) is Blob and blob.type_name == type_name):
        return blob
    raise CommandError(WRONG_TYPE)


def own_blob(session: Session, key: bytes, type_name: str) -> Blob | None:
    """Return a blob that may be modified, or None if the key is missing. Call `blob_changed` after modifying it.

    Raises:
        CommandError: the key has another type.
    """
    blob: object = session.store.own(key)
    if blob is None or (type(blob) is Blob and blob.type_name == type_name):
        return blob
    raise CommandError(WRONG_TYPE)


def blob_changed(session: Session, key: bytes, blob: Blob, event: str = "") -> None:
    """Store a new or modified blob and keep the key's TTL. ``event`` is a keyspace event of class ``d``; empty for none."""
    if type(blob) is not Blob:
        raise CommandError(f"ERR a plug-in passed a value of the class {type(blob).__name__} instead of a Blob")
    by = None
    try:
        if not blob.skip_complete_patch():
            stored: object = session.store.stored(key)
            # A replica applies the delta of a string only to a string.
            has_base = stored is blob or (blob.is_new and type(stored) is not bytes)
            patch = blob.take_patch()
            by = (PATCH, key, blob.type_name.encode(), patch) if has_base else None
        if blob and type(event) is str and session.store.events is None:
            # What `changed` does in the common case, without its checks.
            session.store.replace(key, blob, by)
        else:
            changed(session, key, blob, "d", event, by)
    except Exception:
        # The plug-in may try again.
        blob.rewrite_all()
        raise


def memory_refusal(session: Session, size: int, size_before: int = 0) -> str:
    """Return the reason why a blob may not grow to ``size`` bytes, or "" if it may. It allocates and evicts nothing.

    Call it before you create or extend a blob.
    """
    store, keyspace = session.store, session.keyspace
    maximum = min(session.server.value_max_bytes, VALUE_MAX_BYTES if store.log is None else RAFT_BLOB_MAX_BYTES)
    if size > maximum:
        return f"{size} bytes are needed, and a value in this store has at most {maximum}"
    drafted = 0 if session.draft is None else session.draft.growth
    # A Raft store's keys are not evicted for the node's limit.
    limits = ((store, "the store's MAXMEMORY", True), (keyspace, "maxmemory", store.log is None))
    for owner, name, may_evict in limits:
        if owner.maxmemory:
            in_use = 0 if may_evict and owner.policy.evicts else owner.used_bytes() + drafted - size_before
            if size + in_use > owner.maxmemory:
                return f"{size} bytes are needed, and {name} leaves {max(0, owner.maxmemory - in_use)}"
    if size > size_before and not session.server.admission.memory.admits_bytes(size - size_before, store):
        return f"{size} bytes are needed, and memory.limit leaves less"
    return ""


@command(PATCH.decode(), 4, "write", "Applies a patch to a blob.", keys=(1, 1, 1), group="server")
def patch_(session: Session, args: list[bytes]) -> bytes:
    """Apply a patch: ``key type-name patch``."""
    try:
        blob = patched(session.store.own(args[1]), args[2].decode("latin-1"), args[3])
    except MalformedMessageError as error:
        raise CommandError(f"ERR {error}") from None
    session.store.replace(args[1], blob)
    return OK


# Only for Raft logs and replicated deltas. The tables that clients use do not contain it.
patch_.logged = True
