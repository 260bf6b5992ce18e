"""Writes to streams that concern no blocked reader."""

from contextlib import nullcontext
from typing import TYPE_CHECKING

from hypercache.resp.typed import changed

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session
    from hypercache.values.streams import Stream


def changed_quietly(session: Session, key: bytes, value: Stream, event: str, by: Sequence[bytes] | None) -> None:
    """Like `hypercache.resp.typed.changed`, for a change that adds no entry, and neither moves back nor destroys a group.

    Blocked readers are not retried. Otherwise each XACK would cost one attempt per consumer group.
    """
    awaited = session.store.awaited
    with nullcontext() if awaited is None else awaited.muted():
        changed(session, key, value, "t", event, by)
