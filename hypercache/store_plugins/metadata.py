"""The cluster metadata of one store plug-in for one store."""

from __future__ import annotations

from types import MappingProxyType
from typing import TYPE_CHECKING

from zope.interface import Attribute, Interface, implementer

from hypercache.errors import CommandError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from twisted.internet.defer import Deferred

    from hypercache.resp.contracts import Metadata


class IClusterMetadata(Interface):
    """Small named entries that all cache nodes share (`StoreView.metadata`).

    They survive restarts and are in backups. Dropping the store deletes them. So does a flush, unless the plug-in's factory has
    ``metadata_survives_flush = True``.
    """

    entries = Attribute("Mapping[bytes, bytes]: a read-only snapshot of this node's entries, sorted by name.")

    def compare_and_set(name: bytes, expected: bytes | None, value: bytes | None) -> Deferred[bool]:  # noqa: N805
        """Change an entry if it has the expected value.

        Args:
            name: the entry's name.
            expected: the current value, or None if the entry must not exist.
            value: the new value, or None to delete the entry.

        Returns:
            A Deferred of True once every serving node has called `hypercache.interfaces.IMetadataObserver.metadata_changed`, or of
            False if the entry differs; `entries` is then up to date. It fails with CommandError without a majority, past a limit,
            and, except in a deletion, while a cache node lacks the plug-in. After the error ``UNKNOWN`` or a cancellation, the
            change may still happen.
        """


@implementer(IClusterMetadata)
class MetadataView:
    """The part of a node's metadata that belongs to one store and plug-in."""

    def __init__(self, metadata: Metadata | None, store: str, plugin: str) -> None:
        self._metadata = metadata
        self._owner = store, plugin

    @property
    def entries(self) -> Mapping[bytes, bytes]:
        """See `IClusterMetadata.entries`."""
        return MappingProxyType({} if self._metadata is None else self._metadata.entries(*self._owner))

    def compare_and_set(self, name: bytes, expected: bytes | None, value: bytes | None) -> Deferred[bool]:
        """See `IClusterMetadata.compare_and_set`."""
        if not (isinstance(name, bytes) and isinstance(expected, bytes | None) and isinstance(value, bytes | None)):
            raise TypeError("the name must be bytes, and the expected and the new value bytes or None")
        if self._metadata is None:
            raise CommandError("ERR this node is not in the Raft group, which stores the metadata")
        return self._metadata.compare_and_set(*self._owner, name, expected, value)
