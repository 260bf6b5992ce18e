"""Replication lag, measured by sampling the feeds, so that sending a change costs nothing more."""

from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.replication.stream.peer_feed import PeerFeed


class _Checkpoint(msgspec.Struct):
    """The changes that a replica had not acknowledged at one time."""

    time: float
    requests: frozenset[int] | None = None  # the requests that carry the last of them; None while some are unsent


class LagMonitor:
    """Tracks for how long each replica has lacked changes of this node. ``seconds`` is a monotonic clock."""

    def __init__(self, peers: Mapping[int, PeerFeed], seconds: Callable[[], float]) -> None:
        self._peers = peers
        self._seconds = seconds
        self._checkpoints: dict[int, _Checkpoint] = {}

    def sample(self) -> None:
        """Replace the checkpoints that the replicas have reached. The interval between calls is the resolution of the lag."""
        now, previous, self._checkpoints = self._seconds(), self._checkpoints, {}
        for node_id, peer in self._peers.items():
            feed = peer.feed
            has_unsent = bool(feed.waiting or feed.overflowed)
            checkpoint = previous.get(node_id) or _Checkpoint(now)
            if peer.link is None:
                # Requests in flight were queued again.
                checkpoint.requests = None
            elif checkpoint.requests is not None and checkpoint.requests.isdisjoint(feed.window.requests):
                checkpoint = _Checkpoint(now)
            if checkpoint.requests is None and not has_unsent:
                checkpoint.requests = frozenset(feed.window.requests)
            if has_unsent or feed.window:
                self._checkpoints[node_id] = checkpoint

    def lags(self) -> dict[int, float]:
        """Return the lag of each replica in seconds, by node id."""
        self.sample()
        now = self._seconds()
        return dict.fromkeys(self._peers, 0.0) | {node_id: now - each.time for node_id, each in self._checkpoints.items()}
