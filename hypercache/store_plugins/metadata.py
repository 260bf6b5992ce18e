"""The cluster metadata of one store plug-in for one store."""

from types import MappingProxyType
from typing import TYPE_CHECKING

from twisted.internet.defer import fail
from zope.interface import implementer

from hypercache.errors import CommandError
from hypercache.interfaces import IClusterMetadata

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.defer import Deferred

    from hypercache.resp.contracts import Metadata


@implementer(IClusterMetadata)
class MetadataView:
    """The part of a node's metadata that belongs to one store and plug-in. ``write_refusal`` returns that of the store."""

    def __init__(self, metadata: Metadata | None, store: str, plugin: str, write_refusal: Callable[[], str] = str) -> None:
        self._write_refusal = write_refusal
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
        if refusal := self._write_refusal():
            return fail(CommandError(refusal))
        return self._metadata.compare_and_set(*self._owner, name, expected, value)
