"""Keyspace events and published messages that wait for the commit of the writes that they follow.

They wait at most ``cluster.forward_timeout``. If the writes are given up, so are the messages. The publisher of such a
message gets an error. A write that is given up may survive, so its events count as lost. So do the messages of a forwarded
script, whose client may get the original reply from the next primary.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.listeners import Listeners
from hypercache.memory_share import MemoryShare
from hypercache.resp._limits import HELD_EVENTS_MAX_BYTES, HELD_MESSAGES_MAX_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.core._compiled import Commits, Table
    from hypercache.resp.pubsub.channels import Channels

KEY_EVENT_PREFIXES: Final = (b"__keyspace@", b"__keyevent@")

_MESSAGE_OVERHEAD_BYTES: Final = 150


class _Batch(msgspec.Struct, eq=False):
    """Consecutive messages that wait for the same position."""

    commits: Commits
    position: int
    discards: int  # `Commits.discards` at its start
    messages: list[tuple[int, bytes, bytes]] = []
    size: int = 0  # the memory of its messages, in bytes
    sent_count: int = 0  # `Channels.sent_count` after its last message for another node
    may_be_resent: bool = False  # whether a message is that of a forwarded script

    @property
    def is_given_up(self) -> bool:
        return self.discards != self.commits.discards


class HeldMessages:
    """Publishes messages at a commit, in the order in which they were added.

    Attributes:
        memory: lowers the limits if the process has little free memory.
        mark_written: `hypercache.replication.commits.Committer.mark_written`, on a node that has replicas.
    """

    def __init__(self, channels: Channels) -> None:
        self.memory = MemoryShare()
        self.mark_written: Callable[[Table], None] = lambda table: None
        self._channels = channels
        self._batches: list[_Batch] = []
        self._size = 0
        # Called when keyspace events are dropped, and when the messages of forwarded scripts are. A command may be running.
        self.events_dropped: Listeners[[]] = Listeners()
        self.messages_dropped: Listeners[[]] = Listeners()

    @property
    def is_full(self) -> bool:
        """Whether commands must add no further messages. Keyspace events have a higher limit."""
        return self._size >= min(HELD_MESSAGES_MAX_BYTES, self.memory.buffer_bytes)

    @property
    def used_bytes(self) -> int:
        """The memory of the messages."""
        return self._size

    def must_hold(self, commits: Commits, position: int) -> bool:
        """Return whether a message after a position must wait. It must not overtake those that are about to be released."""
        return position > commits.committed or any(each.position <= commits.committed for each in self._batches)

    def add(
        self, commits: Commits, position: int, kind: int, channel: bytes, message: bytes, *, may_be_resent: bool = False
    ) -> None:
        """Publish a message on all nodes once a position is committed. Drop it at `HELD_EVENTS_MAX_BYTES`, or without memory."""
        if self._size >= HELD_EVENTS_MAX_BYTES or (self.memory.is_exhausted and self._size >= 2 * self.memory.buffer_bytes):
            self.events_dropped()
            return
        batches, channels = self._batches, self._channels
        if not batches or batches[-1].position != position or batches[-1].is_given_up:
            batches.append(_Batch(commits, position, commits.discards))
            commits.hold(position, partial(self._release, batches[-1]))
        batches[-1].messages.append((kind, channel, message))
        size = _MESSAGE_OVERHEAD_BYTES + len(channel) + len(message)
        batches[-1].size += size
        batches[-1].may_be_resent |= may_be_resent
        self._size += size
        if channels.may_have_remote_subscribers and channels.remote.has_subscribers(kind, channel):
            # The reply to the command then waits for the delivery.
            batches[-1].sent_count = channels.count_sent()

    def has_any(self, since: int) -> bool:
        """Return whether messages for other nodes are held that were added after a `Channels.sent_count`."""
        return bool(self._added_after(since))

    def after_release(self, since: int, done: Callable[[], object]) -> None:
        """Call ``done``, possibly at once, when those messages are sent or dropped."""
        if batches := self._added_after(since):
            batches[0].commits.hold(max(each.position for each in batches), lambda _: done())
        else:
            done()

    def _added_after(self, since: int) -> list[_Batch]:
        return [each for each in self._batches if each.sent_count > since and not each.is_given_up]

    def _release(self, batch: _Batch, is_committed: bool) -> None:
        self._batches.remove(batch)
        self._size -= batch.size
        if is_committed:
            for each in batch.messages:
                self._channels.publish(*each)
        elif batch.may_be_resent:
            self.messages_dropped()
        elif any(channel.startswith(KEY_EVENT_PREFIXES) for _, channel, _ in batch.messages):
            self.events_dropped()
