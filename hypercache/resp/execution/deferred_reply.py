"""Commands whose replies come later."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from hypercache.limits import FORWARD_BATCH_BYTES
from hypercache.resp.contracts import StoreLog
from hypercache.resp.table import Command


class Run(msgspec.Struct):
    """Commands of one connection, one directly after the other, that are answered together."""

    entries: list[Command]
    log: StoreLog | None  # what they went through; None for a single one that sees to its reply itself
    writes: bool  # False for reads, which may be run once they are answered
    trace: object | None  # what a single one belongs to; None for nothing
    since_ms: int  # when they were handed over, Unix milliseconds
    since_ns: int  # the same by `hypercache.resp.stats.slowlog_monitor.Observed.timer`
    answered: bool = False
    # A reply for each, or all of them joined where no error is among them, or the error line for all; None where reads may be run.
    outcome: Sequence[bytes] | bytes | str | None = None


def together(requests: Sequence[list[bytes]], read: int) -> int:
    """Return how many of the first commands may run together: one, and further ones that fit in a message to a node.

    The rest waits for the next run, which begins when this one is answered. So whatever becomes of a message, no command overtakes
    an earlier one of its connection. All but the first command have ``read`` bytes together at most.
    """
    size = sum(map(len, requests[0]))
    if size + read <= FORWARD_BATCH_BYTES:
        return len(requests)
    for count, request in enumerate(requests):
        if count:
            size += sum(map(len, request))
            if size > FORWARD_BATCH_BYTES:
                return count
    return len(requests)
