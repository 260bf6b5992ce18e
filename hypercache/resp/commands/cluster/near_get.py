"""What a node answers to a proxy that keeps values near its clients; no client can call it."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from hypercache.resp.commands.types.strings import missing_string
from hypercache.resp.replies import array, bulk_or_nil, integer
from hypercache.resp.table import command, container

if TYPE_CHECKING:
    from hypercache.resp.session import Session

    class NearReads(Protocol):
        """Who tells near caches what changes; `hypercache.proxy.near_cache.invalidator.NearPusher` is the one."""

        def reads(self, asker: Any, store: Any, key: bytes) -> tuple[int, int]:
            """Return the view of a key's slot and the number of its next change, which ``asker`` is told of from now on."""

        def reader(self, asker: Any, *, tells_own: bool) -> Any:
            """Return what notes the reads of another node's clients that are to hear of changes (`Session.tracking`).

            ``tells_own`` says that the other node tells its clients itself of what the commands change.
            """


_NAME: Final = "hypercache.near"


_command = partial(command, group="server")


@_command(f"{_NAME}|get", 3, "readonly fast", "Returns the value of a key, for a near cache.", keys=(2, 2, 1))
def near_get(session: Session, args: list[bytes]) -> bytes:
    """Answer the view of the key's slot, the number of its next change, the milliseconds that the key lives, and its value.

    A number of -1 says that the value is not to be kept; milliseconds of -1 that the key lives for ever.
    """
    key, store = args[2], session.store
    near = session.server.near
    view, sequence = (0, -1) if near is None or session.asker is None else near.reads(session.asker, store, key)
    value = store.get(key)
    if type(value) is not bytes:
        missing_string(value)
    deadline = store.deadline(key) if value is not None and store.volatile else None
    left = max(0, deadline - store.now_ms) if deadline else -1
    return array((integer(view), integer(sequence), integer(left), bulk_or_nil(session.resp, value)))


near = container(_NAME, "What a node answers to near caches.", (near_get,), arity=-3, group="server")


def near_request(key: bytes) -> list[bytes]:
    """Return the command that reads a key for a near cache."""
    return [b"hypercache.near", b"get", key]
