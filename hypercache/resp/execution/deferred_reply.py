"""Batches of pipelined commands that await their replies from another node or the Raft log, and their size limit."""

from collections.abc import Sequence

import msgspec

from hypercache.limits import FORWARD_BATCH_BYTES
from hypercache.resp.contracts import StoreLog
from hypercache.resp.table import Command


class PendingBatch(msgspec.Struct):
    """Consecutive commands of one connection whose replies arrive together."""

    entries: list[Command]
    log: StoreLog | None  # the Raft log that they were submitted to, if any
    writes: bool  # False for reads, which run once the read barrier has passed
    trace: object | None  # the trace of a single command, if any
    since_ms: int  # submission time in Unix milliseconds
    since_ns: int  # submission time by the timer of `hypercache.resp.stats.slowlog_monitor`
    answered: bool = False
    # One reply per command, or all replies joined if none is an error, or one error text for all. None if reads may now run.
    outcome: Sequence[bytes] | bytes | str | None = None
    is_routed: bool = False  # whether the router has deferred their replies
    sent_count: int = 0  # `Channels.sent_count` at the submission


def together(requests: Sequence[list[bytes]], read: int) -> int:
    """Return how many leading commands fit in one message to a node; at least 1.

    The rest wait until this batch has its replies, so no command overtakes an earlier one of its connection, whatever happens to
    the message. ``read`` is an upper limit on the total size of all commands except the first.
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
