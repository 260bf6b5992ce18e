"""Reconstructs a value from a queued base record and the deltas that follow it."""

from typing import TYPE_CHECKING

from msgspec.structs import replace
from twisted.logger import Logger

from hypercache.errors import BackendRefusedError
from hypercache.raft_stores.command_replay import Replayer
from hypercache.storage_tier.write_behind.queue import Kind, QueuedChange
from hypercache.values import decoded, encoded
from hypercache.values.tags import split_tags, with_tags

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.storage_tier.records import StoredRecord

_log = Logger()


def merge_deltas(changes: Sequence[QueuedChange]) -> StoredRecord:
    """Apply one key's queued changes in order and return the resulting record.

    Raises BackendRefusedError if there is a gap between them or a command cannot be replayed.
    """
    first, *deltas = changes
    key, stamp = first.record.key, first.record.stamp
    error = BackendRefusedError(f"cannot apply the queued deltas of the key {key[:64]!r} in {first.record.store}")
    if first.kind is Kind.DELTA:
        raise error
    if not deltas:
        return first.record
    replay = Replayer(_report).replay
    if first.record.value is None:
        raise error
    data, tag_list = split_tags(first.record.value)
    value = decoded(data)
    for each in deltas:
        if value is None or each.follows != stamp:
            raise error
        if each.record.value:
            value = replay(key, value, each.record.value)
        stamp = each.record.stamp
    if value is None:
        raise error
    return replace(deltas[-1].record, value=encoded(with_tags(value, tag_list)))


def _report(command: str, failure: Exception) -> None:
    _log.error("cannot replay {command} from the write-behind queue: {failure}", command=command, failure=failure)
