"""Guesses which version of a large value a member has, if this node has not sent it: after a failover, a restart or a join.

Without a base, the first small change would send the whole value. A wrong guess costs one refused unit.
"""

from typing import TYPE_CHECKING

from hypercache.changes.stamps import milliseconds_of, origin_of
from hypercache.replication.stream._limits import ASSUMED_BASE_MIN_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.changes.outbox import Change
    from hypercache.replication.stream.feed import Feed
    from hypercache.store import Store


class AssumedBases:
    """A member that is in sync has a key as it was before its queued changes. ``started_ms`` is the start of this boot."""

    def __init__(self, started_ms: int) -> None:
        self._started_ms = started_ms
        # By store, the stamp at the last report. Only Python sends a value without a base, so its earlier changes were reported.
        self._reported: dict[str, int] = {}

    def on_changed(self, store: Store, keys: Mapping[bytes, Change], feeds: Callable[[], Iterable[Feed]]) -> None:
        """Give the feeds of the members in sync a base for changed keys, before they are queued."""
        name, log, table = store.name, store.operation_log, store.table
        reported, self._reported[name] = self._reported.get(name, 0), store.stamp
        for key in log.keys() & keys.keys() if log else ():
            if table.size_of(key) < ASSUMED_BASE_MIN_BYTES:
                continue
            stamp, idle = table.stamp_of(key), [feed for feed in feeds() if key not in feed.outbox.keys_of(name)]
            lacking = [feed for feed in idle if log.commands_since(key, feed.writer.versions.of(name, key), stamp) is None]
            versions = reversed(log.versions(key, stamp) if lacking else ())
            base = next((each for each in versions if not self._is_new(each, origin_of(stamp), reported)), 0)
            # A chain may begin with a stamp that is no version (`begin_at`).
            for feed in lacking if milliseconds_of(base) else ():
                feed.writer.versions.record_sent(name, key, base, is_full_value=True)

    def _is_new(self, stamp: int, own_id: int, reported: int) -> bool:
        """Return whether this node has made a version since the last report."""
        return origin_of(stamp) == own_id and stamp > reported and milliseconds_of(stamp) >= self._started_ms
