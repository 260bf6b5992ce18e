"""Derives a link's limits and announced capabilities (signing, compression, TLS) from the settings."""

from typing import TYPE_CHECKING

from msgspec import convert
from msgspec.structs import replace

from hypercache.net.peers.factory import LinkSettings
from hypercache.net.peers.write_queue import BatchLimits
from hypercache.wire import Capability

if TYPE_CHECKING:
    from hypercache.config import ClusterSettings, Settings


def link_settings(settings: ClusterSettings) -> LinkSettings:
    """Return the link settings from the ``cluster`` settings."""
    batch = BatchLimits(settings.batch_frames, settings.batch_bytes, settings.batch_delay)
    return replace(convert(settings, LinkSettings, from_attributes=True), batch=batch)


def configured_capabilities(supported: int, settings: Settings) -> int:
    """Return the capability bits to announce in Hello, given those that the process supports."""
    capabilities = int(supported)
    if not settings.security.signing:
        capabilities &= ~int(Capability.SIGNING)
    if settings.security.signature == "hmac-sha256":
        # A link without seals signs each frame. The handshake's proofs cover Hello, so the choice cannot be tampered with.
        capabilities &= ~int(Capability.SEALS)
    if settings.compression.codec != "off":
        capabilities |= Capability.COMPRESSION
    if settings.cluster_tls.certificate:
        capabilities |= Capability.TLS
    return int(capabilities)
