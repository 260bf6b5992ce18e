"""The interface between a node's subscriptions and those of the other nodes."""

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


class RemoteChannels(Protocol):
    """The subscribers on other nodes (`hypercache.cluster.clients.pubsub`). A name is a kind and a channel or pattern."""

    def count_changed(self, name: tuple[int, bytes], count: int) -> bool:
        """Report the new number of a name's local subscribers. Return True if the other nodes act as if they knew it already."""

    def refresh_counts(self, done: Callable[[], None]) -> None:
        """Call ``done`` later, when the counts of the other nodes' subscribers are exact (`Channels.has_stale_counts`)."""

    def publish(self, kind: int, channel: bytes, message: bytes) -> int:
        """Publish a message on the other nodes and return their number of receivers."""

    def begin_publishing(self, kind: int, channel: bytes) -> tuple[int, list[Any] | None]:
        """Return the number of remote receivers, and the links for which the core may now gather messages; None if it may not."""

    def after_delivery(self, next_link: object, done: Callable[[], None], since: int = 0) -> None:
        """Call ``done``, possibly at once, when the notifications after number ``since`` have arrived, except on ``next_link``."""

    def is_delivered(self, since: int) -> bool:
        """Return whether the notifications after a `Channels.sent_count` have arrived."""

    def redirected(self, link: Any, keys: Iterable[bytes]) -> None:
        """Count an invalidation that is about to be sent to a REDIRECT target on another node, for `after_delivery`."""

    def has_subscribers(self, kind: int, channel: bytes) -> bool:
        """Return True if `publish` must see a channel's messages. `Channels.forget` must be called when the result changes."""

    def count(self, name: tuple[int, bytes]) -> int:
        """Return the number of a name's remote subscribers."""

    def receivers(self, kind: int, channel: bytes) -> int:
        """Return the number of remote subscribers that a message would reach."""

    def names(self) -> Iterable[tuple[int, bytes]]:
        """Return the names that have remote subscribers, possibly with repetitions."""

    def notify_node(self, link: Any, store: str, key: bytes, kind: str, found: str) -> None:
        """Tell the node on a link, whose clients wait for a value of type ``kind``, that the key has one of type ``found``."""


class NoRemoteChannels:
    """The `RemoteChannels` of an engine without a cluster."""

    def count_changed(self, name: tuple[int, bytes], count: int) -> bool:
        """Return False."""
        return False

    def refresh_counts(self, done: Callable[[], None]) -> None:
        """Call ``done`` at once."""
        done()

    def publish(self, kind: int, channel: bytes, message: bytes) -> int:
        """Return 0."""
        return 0

    def begin_publishing(self, kind: int, channel: bytes) -> tuple[int, list[Any] | None]:
        """Return no receivers."""
        return 0, None

    def after_delivery(self, next_link: object, done: Callable[[], None], since: int = 0) -> None:
        """Call ``done`` at once."""
        done()

    def is_delivered(self, since: int) -> bool:
        """Return True."""
        return True

    def redirected(self, link: Any, keys: Iterable[bytes]) -> None:
        """Do nothing."""

    def has_subscribers(self, kind: int, channel: bytes) -> bool:
        """Return False."""
        return False

    def count(self, name: tuple[int, bytes]) -> int:
        """Return 0."""
        return 0

    def receivers(self, kind: int, channel: bytes) -> int:
        """Return 0."""
        return 0

    def names(self) -> Iterable[tuple[int, bytes]]:
        """Return no names."""
        return ()

    def notify_node(self, link: Any, store: str, key: bytes, kind: str, found: str) -> None:
        """Do nothing."""
