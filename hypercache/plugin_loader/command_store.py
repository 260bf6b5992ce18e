"""The store of a synchronous plug-in command, which lends values instead of copying them.

A change takes effect only when the command stores the value. Any other is discarded when the command ends, whether it has failed
or not. So the primary never has a change that its replicas and its log lack.

| value | the command gets | storing it | at the end |
|---|---|---|---|
| a blob | the stored object | keeps the written pages | the other pages are restored |
| a plug-in's type | the decoded form | serializes it | the decoded form is dropped |
| a large collection | an overlay | applies its edits, which are also the delta | |
| a small collection | a copy | stores a copy | |
"""

from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import DELTA_VALUE_MIN_BYTES, RAFT_BLOB_MAX_BYTES
from hypercache.plugin_loader.stores import NO_KEY, RestrictedStore
from hypercache.values.blobs import Blob
from hypercache.values.edits import apply_edit
from hypercache.values.overlays import Overlay
from hypercache.values.registry import is_plugin_value

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.context import ServerContext
    from hypercache.resp.table import Command

_NONE: Final[dict[bytes, Any]] = {}
"""An empty mapping that never gets entries."""


class CommandStore(RestrictedStore):
    """The view for one call of a command's function. After `end` it lends nothing, in case the plug-in has kept it."""

    __slots__ = ("_blobs", "_collections", "_has_ended", "_opened", "_owned")

    def __init__(self, store: Any, refusal: str, server: ServerContext, entry: Command, request: list[bytes]) -> None:
        # This runs for each command, so it does not call the base class, and shares the empty mappings.
        self._store = store
        self._refusal = refusal
        self._server = server
        self._entry = entry
        self._request = request
        self._first_key = request[1] if entry.keys[0] == 1 and entry.find_keys is None else NO_KEY
        self._has_ended = False
        self._blobs: list[Blob] = []  # the stored ones that the command has access to
        self._owned: dict[bytes, Blob] = {}  # those that no snapshot shares
        self._opened: dict[bytes, bool] = _NONE  # the keys with lent values of plug-in types, and whether they were owned
        self._collections: dict[bytes, tuple[Any, Any]] = _NONE  # the lent overlay or copy, and the stored value

    def end(self, has_only_read: bool) -> None:
        """Discard the changes that the command has not stored. ``has_only_read``: it has succeeded and is no write command."""
        self._has_ended = True
        for blob in self._blobs:
            if not blob.is_committed:
                blob.roll_back()
        if self._opened is not _NONE:
            for key, is_owned in self._opened.items():
                # Otherwise each read of a large value would have to decode it.
                if is_owned or not has_only_read or (self._store.memory_of(key) or 0) < DELTA_VALUE_MIN_BYTES:
                    self._store.revert(key)

    def get(self, key: bytes) -> Any:
        """Like `Store.get`. It has a shortcut for blobs."""
        value = self._store.get(key if key is self._first_key else (key := self._local_key(key)))
        if type(value) is Blob and value.is_committed and not self._has_ended:
            self._blobs.append(value)
        elif value is not None and type(value) is not bytes:
            value = self._lend(key, value, False)
        return value

    def _lend(self, key: bytes, value: Any, modifies: bool) -> Any:
        if self._has_ended:
            return super()._lend(key, value, modifies)
        if type(value) is Blob:
            if modifies:
                value = self._owned[key] = self._store.unshared(key, value)
            if not value.is_committed and value not in self._blobs:
                # It is new to plug-ins, or one has kept it and has written to it after its command.
                value.roll_back()
                value.commit()
            self._blobs.append(value)
            return value
        if is_plugin_value(value):
            if self._opened is _NONE:
                self._opened = {}
            self._opened[key] = modifies or self._opened.get(key, False)
            return value
        lent, base = self._collections.get(key, (None, None))
        if base is not value:
            lent = super()._lend(key, value, modifies)
            # A command may name a key twice, as source and as target.
            if not self._has_expired_parts(value):
                if self._collections is _NONE:
                    self._collections = {}
                self._collections[key] = lent, value
        return lent

    def _blob_to_store(self, key: bytes, blob: Blob) -> Blob:
        if self._has_ended or (blob.stored_size and self._owned.get(key) is not blob):
            return super()._blob_to_store(key, blob)
        if not blob.stored_size:
            self._check_blob(blob)
            self._blobs.append(blob)
            self._owned[key] = blob
        elif not 0 < len(blob) <= RAFT_BLOB_MAX_BYTES:
            self._check_blob(blob)
        blob.commit()
        return blob

    def _replace_object(self, key: bytes, value: Any) -> None:
        lent, base = self._collections.get(key, (None, None))
        edits = value.edits() if lent is value and isinstance(value, Overlay) and value and self._store.peek(key) is base else None
        if not edits:
            super()._replace_object(key, value)
            self._opened.pop(key, None)
            return
        for name, *arguments in edits:
            stored = self._store.own(key)
            apply_edit(stored, name, arguments)
            self._store.replace(key, stored, (name, key, *arguments))
        # The command may go on using the overlay.
        base = self._store.peek(key)
        type(value).__init__(value, base)
        self._collections[key] = value, base


class BlockingCommandStore(CommandStore):
    """The view for a command that may block. It notes whether the command has written."""

    __slots__ = ("has_written",)

    def __init__(self, store: Any, refusal: str, server: ServerContext, entry: Command, request: list[bytes]) -> None:
        super().__init__(store, refusal, server, entry, request)
        self.has_written = False

    def replace(self, key: bytes, value: Any, by: Sequence[bytes] | None = None) -> None:
        """Like `Store.replace`."""
        self.has_written = True
        super().replace(key, value, by)

    def delete(self, key: bytes) -> bool:
        """Like `Store.delete`."""
        had_written, existed = self.has_written, super().delete(key)
        self.has_written = had_written or existed
        return existed

    def set_deadline(self, key: bytes, deadline: int) -> bool:
        """Like `Store.set_deadline`."""
        had_written, exists = self.has_written, super().set_deadline(key, deadline)
        self.has_written = had_written or exists
        return exists

    def _writable_key(self, key: bytes) -> bytes:
        self.has_written = True
        return super()._writable_key(key)
