"""Aborts the streams of plug-ins when the process lacks memory, as it closes the clients that do not read."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hypercache.net.peers.factory import PeerFactory
    from hypercache.net.streams.stream import Stream


def custom_streams(factory: PeerFactory) -> list[Stream]:
    """Return the open streams of plug-ins on all links."""
    return [stream for link in factory.links for stream in link.streams if stream.is_custom and not stream.given_up]


def abort_stalled(streams: list[Stream], size: int) -> None:
    """Abort streams until that frees ``size`` bytes. Among the large ones, those that have not been read for longest go first."""
    largest = max([each.used_bytes for each in streams], default=0)
    for stream in sorted(streams, key=lambda each: (2 * each.used_bytes < largest, each.read_at)):
        if size > 0 and stream.used_bytes:
            size -= stream.used_bytes
            stream.abort_for_memory()
