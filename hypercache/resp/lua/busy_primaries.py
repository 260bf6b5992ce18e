"""Makes the other nodes reply BUSY too while a script exceeds the busy threshold on the primary of an unsharded store.

They would otherwise accept commands, such as those queued after MULTI, that a single Redis server refuses.
"""

from typing import TYPE_CHECKING, Any, Final

from hypercache.resp.lua._limits import BUSY_NOTICE_SECONDS
from hypercache.resp.replies import OK
from hypercache.resp.session import Session, internal_session
from hypercache.resp.table import command

if TYPE_CHECKING:
    from hypercache.resp.context import ServerContext

_BUSY: Final = "hypercache.busy"
_RENEWALS_COUNT: Final = 4
"""Notices per `BUSY_NOTICE_SECONDS`. A notice expires by itself, because its sender may die."""


class BusyPrimaries:
    """Sends this node's notices, and keeps those of the other nodes."""

    def __init__(self, server: ServerContext) -> None:
        self._server = server
        self.errors: dict[str, str] = {}  # by store, the BUSY error of its primary
        self._expiries: dict[str, Any] = {}
        self._renew_at = 0.0  # when this node's next notice is due; 0 if none is in force

    def script_continues(self) -> None:
        """Send or renew the notice if the suspended script has exceeded the threshold."""
        scripting = self._server.scripting
        now = scripting.seconds()
        if now >= self._renew_at and scripting.is_busy:
            self._renew_at = now + BUSY_NOTICE_SECONDS / _RENEWALS_COUNT
            self._send(scripting.busy_error)

    def script_ended(self) -> None:
        """Withdraw the notice, if there is one."""
        if self._renew_at:
            self._renew_at = 0.0
            self._send("")

    def _send(self, error: str) -> None:
        server, router = self._server, self._server.router
        if router is None:
            return
        stores = [store for store in server.keyspace.all_stores() if router.is_unsharded(store) and router.owned(store) is None]
        if stores:
            internal = internal_session(server, stores[0], server.keyspace.now_ms)
            request = [_BUSY.encode(), error.encode(), *(store.name.encode() for store in stores)]
            router.run_on_others(internal, busy, request, lambda _: None)

    def receive(self, store: str, error: str) -> None:
        """Handle a notice about a store. An empty error withdraws it."""
        expiry = self._expiries.pop(store, None)
        if expiry is not None and expiry.active():
            expiry.cancel()
        self.errors.pop(store, None)
        clock = self._server.scheduler.clock
        if error and clock is not None:
            self.errors[store] = error
            self._expiries[store] = clock.callLater(BUSY_NOTICE_SECONDS, self.receive, store, "")
        self._server.choose_engine()


@command(
    _BUSY,
    -3,
    "noscript stale allow_busy",
    "Reports that the primary of stores is busy with a script.",
    group="scripting",
    cluster_wide=True,
    between_nodes=True,
)
def busy(session: Session, args: list[bytes]) -> bytes:
    """Handle a notice: ``error store [store …]``."""
    for store in args[2:] if session.forwarded else ():
        session.server.admission.busy_primaries.receive(store.decode(errors="replace"), args[1].decode(errors="replace"))
    return OK
