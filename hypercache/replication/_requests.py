"""Requests to members that are valid in one ring version, and are repeated until they succeed."""

from functools import partial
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
    """Sends requests in the current ring version. Its owner calls `cancel` when the ring changes."""

    def __init__(self, replicator: RingReplicator, clock: IReactorTime) -> None:
        self._replicator = replicator
        self._clock = clock
        self._latest: dict[int, object] = {}  # by member, identifies the request whose response counts
        self._retries: dict[int, Any] = {}

    def cancel(self) -> None:
        """Stop repeating the requests so far, and ignore their responses."""
        for node_id in list(self._latest):
            self._forget(node_id)

    def _forget(self, node_id: int) -> None:
        self._latest.pop(node_id, None)
        if (timer := self._retries.pop(node_id, None)) is not None and timer.active():
            timer.cancel()

    def repeat(self, node_id: int, request: Message, handle: Callable[[object], bool], retries: int = 0) -> None:
        """Send a member a request until ``handle`` returns True for its response or error. It replaces any earlier request."""
        self._forget(node_id)
        self._latest[node_id] = attempt = object()

        def counts() -> bool:
            return self._latest.get(node_id) is attempt

        def retry() -> None:
            self._retries[node_id] = self._clock.callLater(
                _RETRIES.delay(retries), self.repeat, node_id, request, handle, retries + 1
            )

        def on_response(number: int, response: object) -> None:
            if counts() and not handle(response) and counts():
                retry()

        link, extension = self._replicator.link_to(node_id), in_version(self._replicator.ring.view.version)
        if link is None:
            retry()
            return
        if (translated := self._replicator.ask_old(link, request)) is not None:
            translated.addErrback(lambda failure: failure.trap(HyperCacheError)).addCallback(partial(on_response, 0))
            return
        try:
            link.ask(request, on_response, timeout=link.factory.settings.bulk_timeout, extension=extension)
        except HyperCacheError:
            retry()
