"""The codes and limits that both ends of a forwarded wait use.

Only the primary ends a wait. It sends `SERVED` or `RETURNED`, and runs the command no more after either.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire import Message

# `WaitUpdate.status`

BLOCKED: Final = 1
"""The command has got nothing, and waits."""

SERVING: Final = 2
"""The reply to an attempt is delayed, for example by an fsync. The command may have had an effect."""

SERVED: Final = 3
"""The client's reply. The primary keeps it until `RELEASE` or `ABANDON`, in case the link breaks."""

RETURNED: Final = 4
"""The wait has ended without an effect."""

# `WaitEnd.action`

CANCEL: Final = 1
"""Return the wait, unless it has been served. On a new link, the primary repeats the reply."""

ABANDON: Final = 2
"""Return the wait, and undo the command if it has been served: no client will get the reply."""

RELEASE: Final = 3
"""Forget the wait and its reply. There is no update."""

RECOVERY_SECONDS: Final = 600.0
"""For how long after the loss of a link its waits can be settled on a new link."""


def send_now(link: PeerLink, message: Message) -> None:
    """Write a message now, ahead of the replies and changes of this reactor iteration. Raises as `PeerLink.send` does."""
    conn = link.conn
    if conn is not None and conn.gather_one_way(message):
        conn.flush()
    else:
        link.send(message)
        link.outgoing.settle()
