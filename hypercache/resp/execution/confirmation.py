"""Delays the reply to a command that has run locally until the other nodes and proxies act on it too."""

from typing import TYPE_CHECKING

import msgspec

from hypercache.resp.contracts import Barrier

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session


class Confirmation(msgspec.Struct, frozen=True):
    """The `Session.later` of a forwarded command that has run, and whose reply only waits for a barrier."""

    barrier: Barrier
    reply: bytes

    def __call__(self, done: Callable[[bytes], None]) -> None:
        """Pass the reply to ``done`` after the barrier."""
        self.barrier.wait(lambda: done(self.reply))


def confirmed(session: Session, reply: bytes) -> bytes | None:
    """Return what a command must return so that its reply is sent after a cluster barrier.

    For a client this holds the connection's output, so it works inside a transaction, and published messages cannot overtake the
    confirmation of their subscription. Further subscriptions take effect at once, because many clients do not wait for their
    confirmations. All other commands wait (`Session.holds`).
    """
    barrier = session.server.cluster.barrier
    if barrier is None or not barrier.has_peers:
        return reply
    if session.hold_output is not None:
        barrier.wait(session.hold_output())
    elif session.forwarded:
        session.later = Confirmation(barrier, reply)
        return None
    return reply
