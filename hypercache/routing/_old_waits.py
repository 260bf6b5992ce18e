"""Returns the waits that members of release 0.7.0 send to a primary. It exists only for rolling upgrades from that release.

After a returned wait, such a member subscribes to the keys as this release does (`hypercache.resp.execution.remote_blocking`).
"""

from typing import TYPE_CHECKING, Final

from hypercache.net.peers.handlers import OneWayHandler
from hypercache.wire.messages import EndWaits, StartWait, WaitUpdate, WaitUpdates

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink

_RETURNED: Final = 4  # `WaitUpdate.status`


def old_wait_handlers() -> list[OneWayHandler]:
    """Return the handlers of StartWait and EndWaits."""
    return [OneWayHandler(StartWait, _on_start), OneWayHandler(EndWaits, _on_ends)]


def _on_start(link: PeerLink, message: StartWait) -> None:
    _return_wait(link, message.token)


def _on_ends(link: PeerLink, message: EndWaits) -> None:
    # The member asks on a new link about the waits whose update the previous link has lost.
    for end in message.ends:
        _return_wait(link, end.token)


def _return_wait(link: PeerLink, token: int) -> None:
    if link.connected_now:
        link.send(WaitUpdates((WaitUpdate(_RETURNED, token, 0, b"", b""),)))
