"""Chooses between the gate of the earlier feature levels and the current one."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.changes.units import Part
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.replication.sync._screening import Gate
    from hypercache.wire.messages import ReplicateData


class GateSwitch:
    """A `Gate` that passes each call to the one that ``choose`` returns. ``accepts_stores`` is `DroppedStores.accepts`."""

    def __init__(self, choose: Callable[[], Gate], accepts_stores: Callable[[PeerLink, Iterable[str]], bool]) -> None:
        self._choose = choose
        self._accepts_stores = accepts_stores

    def is_unannounced(self, link: PeerLink) -> bool:
        """See `Gate`."""
        return self._choose().is_unannounced(link)

    def on_pull(self, link: PeerLink, version: int | None) -> None:
        """See `Gate`."""
        self._choose().on_pull(link, version)

    def accepts_unit(self, link: PeerLink, parts: Iterable[Part]) -> bool:
        """See `Gate`."""
        parts = list(parts)
        return self._accepts_stores(link, (part.message.store for part in parts)) and self._choose().accepts_unit(link, parts)

    def accepts_single(self, link: PeerLink, message: ReplicateData, stamp: int) -> bool:
        """See `Gate`."""
        return self._accepts_stores(link, (message.store,)) and self._choose().accepts_single(link, message, stamp)

    def accepts(self, link: PeerLink, name: str, versions: Iterable[tuple[bytes, int]]) -> bool:
        """See `Gate`."""
        return self._accepts_stores(link, (name,)) and self._choose().accepts(link, name, versions)
