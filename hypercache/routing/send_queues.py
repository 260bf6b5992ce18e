"""The forwarded commands that wait at their sender, so that a slow primary slows down its clients instead of failing them.

A write that is returned 64 times as the first command of its message gets ``-OOM``.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from hypercache.routing._limits import (
    FORWARD_QUEUED_COMMAND_BYTES,
    FORWARD_QUEUED_MAX_BYTES,
    FORWARD_REPEATS_MAX_COUNT,
    FORWARD_RETRY_FIRST_SECONDS,
    FORWARD_RETRY_SLICE_COUNT,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.session import Session
    from hypercache.routing.forwarding import CommandTask, Forwarding


@dataclass(slots=True)
class QueuedMessage:
    """The arguments of `Forwarding.send`, and the size of the commands in bytes."""

    node: int
    session: Session
    tasks: list[CommandTask]
    flags: int
    size: int

    @property
    def memory(self) -> int:
        """Its estimated memory, in bytes."""
        return self.size + len(self.tasks) * FORWARD_QUEUED_COMMAND_BYTES


@dataclass(slots=True)
class _Window:
    """The messages of one store that one node has returned with `hypercache.resp.execution.local_run.NOT_YET`."""

    in_flight_count: int = 0
    queue: deque[QueuedMessage] = field(default_factory=deque)  # empty unless the window is full


class SendQueues:
    """Holds the messages that exceed the limits of `Forwarding.is_full`, and those that their primary has returned.

    Returned messages are repeated a few at a time. All at once, they would use up those limits and the CPU time of both nodes.
    A connection has one pending batch, with one message for each node, so a wait does not reorder its commands.

    Args:
        timeout: the timeout of a forwarded command, in seconds.
        refuse: fails tasks that cannot wait.
    """

    def __init__(
        self, forwarding: Forwarding, clock: IReactorTime, timeout: float, refuse: Callable[[list[CommandTask]], None]
    ) -> None:
        self._forwarding = forwarding
        self._clock = clock
        self._timeout = timeout
        self._refuse = refuse
        self._overflow: deque[QueuedMessage] = deque()
        self._is_polling = False
        self._windows: dict[tuple[int, str], _Window] = {}  # by node and store
        self._bytes = 0  # the memory of all queued messages

    def renew(self, tasks: Iterable[CommandTask]) -> None:
        """Give tasks that have waited the full time for retries, so that they survive a failover or a slot move."""
        deadline = self._clock.seconds() + self._timeout
        for task in tasks:
            task.sink.deadline, task.attempts = deadline, 0

    def hold_until_room(self, message: QueuedMessage, *, is_read: bool) -> None:
        """Route a message again once it fits the limits. Reads go first, because no primary holds them."""
        if self._admit(message):
            (self._overflow.appendleft if is_read else self._overflow.append)(message)
            if not self._is_polling:
                self._poll_later(self._clock.seconds())

    def hold_repeat(self, node: int, session: Session, tasks: list[CommandTask], flags: int) -> bool:
        """Queue a returned message if its window is full. Return False if it may be sent now."""
        window = self._windows.get((node, session.store.name))
        if window is None or window.in_flight_count < FORWARD_REPEATS_MAX_COUNT:
            return False
        message = QueuedMessage(node, session, tasks, flags, sum(sum(map(len, task.request)) for task in tasks))
        if self._admit(message):
            window.queue.append(message)
        return True

    def repeat_sent(self, node: int, store: str) -> None:
        """Count a returned message that is in flight again."""
        self._windows.setdefault((node, store), _Window()).in_flight_count += 1

    def repeat_ended(self, node: int, store: str, *, has_replies: bool) -> None:
        """Send the next returned message. If the node has not replied, it may have failed, so route all of them again."""
        window = self._windows[node, store]
        window.in_flight_count -= 1
        while window.queue and window.in_flight_count < FORWARD_REPEATS_MAX_COUNT:
            message = self._take(window.queue)
            if has_replies:
                self._forwarding.send(node, message.session, message.tasks, message.flags)
            else:
                self._forwarding.schedule_retry(message.session, message.tasks)
        if not window.in_flight_count:
            self._windows.pop((node, store), None)

    def _admit(self, message: QueuedMessage) -> bool:
        if self._bytes + message.memory > FORWARD_QUEUED_MAX_BYTES:
            self._refuse(message.tasks)
            return False
        self._bytes += message.memory
        return True

    def _take(self, queue: deque[QueuedMessage]) -> QueuedMessage:
        message = queue.popleft()
        self._bytes -= message.memory
        self.renew(message.tasks)
        return message

    def _poll_later(self, moved_at: float) -> None:
        # The compiled core handles responses without calling Python, so no event reports that there is room.
        self._is_polling = True
        self._clock.callLater(FORWARD_RETRY_FIRST_SECONDS, self._poll, moved_at)

    def _poll(self, moved_at: float) -> None:
        """Route the messages that fit now. Refuse all if none has fitted for the length of the timeout."""
        queue, now, count = self._overflow, self._clock.seconds(), 0
        try:
            for _ in range(min(len(queue), FORWARD_RETRY_SLICE_COUNT)):
                count += len(queue[0].tasks)
                if self._forwarding.is_full(count, queue[0].size):
                    break
                message, moved_at = self._take(queue), now
                self._forwarding.schedule_retry(message.session, message.tasks)
            if now - moved_at >= self._timeout:
                moved_at = now
                for message in [self._take(queue) for _ in range(len(queue))]:
                    self._refuse(message.tasks)
        finally:
            self._is_polling = False
            if queue:
                self._poll_later(moved_at)
