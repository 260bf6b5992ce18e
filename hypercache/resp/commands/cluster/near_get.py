"""Internal read command for a proxy's near cache. Clients cannot call it."""

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from hypercache.resp.commands.types.strings import missing_string
from hypercache.resp.replies import array, bulk_or_nil, integer
from hypercache.resp.table import command, container

if TYPE_CHECKING:
    from hypercache.resp.session import Session


class NearReads(Protocol):
    """Sends invalidations to near caches. Implemented by `hypercache.proxy.near_cache.invalidator.Invalidator`."""

    def reads(self, requester: Any, store: Any, key: bytes) -> tuple[int, int]:
        """Subscribe ``origin_link`` to a key's changes. Return the slot's view and the sequence number of its next change."""

    def reader(self, requester: Any, *, skips_own_writes: bool) -> Any:
        """Return a `Session.tracking` object that records the reads of another node's tracking clients.

        ``skips_own_writes`` means that the other node itself invalidates the keys that these commands write.
        """


_NAME: Final = "hypercache.near"


_command = partial(command, group="server")


@_command(f"{_NAME}|get", 3, "readonly fast", "Returns the value of a key, for a near cache.", keys=(2, 2, 1))
def near_get(session: Session, args: list[bytes]) -> bytes:
    """Reply with the slot's view, the next change's sequence number, the TTL in milliseconds and the value.

    A sequence number of -1 means that the value must not be cached. A TTL of -1 means no expiry.
    """
    key, store = args[2], session.store
    near = session.server.cluster.near
    view, sequence = (0, -1) if near is None or session.origin_link is None else near.reads(session.origin_link, store, key)
    value = store.get(key)
    if type(value) is not bytes:
        missing_string(value)
    deadline = store.deadline(key) if value is not None and store.volatile else None
    ttl_ms = max(0, deadline - store.now_ms) if deadline else -1
    return array((integer(view), integer(sequence), integer(ttl_ms), bulk_or_nil(session.resp, value)))


near = container(_NAME, "Internal commands for near caches.", (near_get,), arity=-3, group="server")


def near_request(key: bytes) -> list[bytes]:
    """Build the request that reads a key for a near cache."""
    return [b"hypercache.near", b"get", key]
