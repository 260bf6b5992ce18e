"""Requests to members that are valid in one ring version, and are repeated until they succeed."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.backoff import Backoff
from hypercache.errors import HyperCacheError
from hypercache.wire import ErrorCode, Extension, More
from hypercache.wire.messages import GenericError

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.wire import Message

NOT_YET: Final = GenericError(ErrorCode.STALE_RING, 0, "this node has another ring version, or is not ready for that")

_RETRIES: Final = Backoff(0.005, 0.1)


def in_version(version: int) -> Extension:
    """Return the extension of a request that names a ring version."""
    return Extension(more=More(view=version))


class Requests:
    """Sends requests in the current ring version. After `cancel`, no handler is called."""

    def __init__(self, replicator: RingReplicator, clock: IReactorTime) -> None:
        self._replicator = replicator
        self._clock = clock
        self._extension = in_version(replicator.ring.view.version)
        self._retries: dict[int, Any] = {}
        self._is_cancelled = False

    def cancel(self) -> None:
        """Send nothing more, and ignore the responses."""
        self._is_cancelled = True
        for timer in self._retries.values():
            if timer.active():
                timer.cancel()

    def repeat(self, node_id: int, request: Message, handle: Callable[[object], bool], retries: int = 0) -> None:
        """Send a member a request until ``handle`` returns True for its response or error. One request per member at a time."""

        def retry() -> None:
            self._retries[node_id] = self._clock.callLater(
                _RETRIES.delay(retries), self.repeat, node_id, request, handle, retries + 1
            )

        def on_response(number: int, response: object) -> None:
            if not (self._is_cancelled or handle(response) or self._is_cancelled):
                retry()

        link = self._replicator.link_to(node_id)
        if link is None:
            retry()
            return
        try:
            link.ask(request, on_response, timeout=link.factory.settings.bulk_timeout, extension=self._extension)
        except HyperCacheError:
            retry()
