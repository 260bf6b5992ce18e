"""Derives from the settings which protocol capabilities (signing, compression, TLS) a node announces to its peers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hypercache.wire import Capability

if TYPE_CHECKING:
    from hypercache.config import Settings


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
