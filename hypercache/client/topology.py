"""Parsers for topology replies: CLUSTER SLOTS, HYPERCACHE.NODE LIST and redirects."""

from typing import TYPE_CHECKING, Any

from hypercache.errors import ConfigurationError
from hypercache.net.addresses import ANYWHERE, parse_address
from hypercache.slots import SLOTS

if TYPE_CHECKING:
    from hypercache.client.servers import Address


def parse_slots(reply: Any, source: Address) -> list[Address | None]:
    """Return the primary of each slot, or None if unassigned. An empty host means the host of ``source``."""
    owners: list[Address | None] = [None] * SLOTS
    for first, last, (host, port, *_), *_ in reply:
        owners[first : last + 1] = [(host.decode() if host else source[0], port)] * (last + 1 - first)
    return owners


def parse_client_addresses(reply: Any) -> list[Address]:
    """Return the nodes' client addresses, which serve all keys, from the reply to HYPERCACHE.NODE LIST."""
    addresses = []
    for node in reply:
        try:
            host, port = parse_address(node[b"client-address"].decode())
            if host in ANYWHERE:
                host, _ = parse_address(node[b"address"].decode())
        except ConfigurationError:
            # The node has no client port.
            continue
        addresses.append((host, port))
    return addresses


def parse_redirect(line: str, source: Address) -> tuple[int, Address]:
    """Parse ``MOVED slot host:port`` or ``ASK …`` into slot and address. An empty host means the host of ``source``."""
    _, slot, target = line.split(" ", 2)
    host, _, port = target.rpartition(":")
    return int(slot), (host.strip("[]") or source[0], int(port))
