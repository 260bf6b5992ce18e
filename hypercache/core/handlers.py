"""Base classes of the message handlers that the compiled receiver may bypass.

The receiver (`peers/receiver.pxi`) processes a frame itself only if the handler of its type derives from one of these classes. Any
other handler, such as that of a plug-in, gets every message through ``handle``. The methods are abstract, so a handler that lacks
one fails at start-up instead of silently running on the Python path.
"""

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable


class CommandFastPath(ABC):
    """Handler of Command messages whose commands the core may run."""

    begun: Any = None  # the `hypercache.replication.stream._begun_requests.BegunRequests` in which the core records them

    @abstractmethod
    def runner_for(self, link: Any, name: bytes, resp: int) -> Any:
        """Return the executor for a store name and RESP version, or None if the message must go to ``handle``."""


class ReplicationFastPath(ABC):
    """Handler of ReplicateData messages whose records the core may apply."""

    @abstractmethod
    def store_for(self, link: Any, name: bytes, size: int, now_ms: int) -> tuple[Any, int, Callable[[Any], bool] | None] | None:
        """Return the store, the latest acceptable stamp time and a memory check, or None if the message must go to ``handle``."""

    @abstractmethod
    def stream_of(self, link: Any) -> Any:
        """Return the state of a member's units, or None if it sends none."""

    @abstractmethod
    def finish_unit(self, link: Any, batch: bytes, first: int, now_ms: int) -> bool:
        """Apply the records of a unit from index ``first`` on. Return False if the message must go to ``handle``."""

    def replay_function(self) -> Any:
        """Return the function that runs the commands of a delta, or None if deltas must go to ``handle``."""
        return None

    def owes_acks(self, link: Any) -> bool:
        """Return True if a request for acknowledgements must go to ``handle``, because that has batched some itself."""
        return True

    @abstractmethod
    def watch(self, conn: Any) -> None:
        """Make sure that the acknowledgements that the core has batched on a connection are sent in time."""


class ImmediateFastPath(ABC):
    """Handler of Publish, Interests or Barrier messages that the core may decode and deliver, if they are from a member."""

    @abstractmethod
    def handle_at_once(self, link: Any, message: Any) -> Any:
        """Return the response or None. Return NotImplemented, with nothing done, if the message must go to ``handle``."""


class PublishFastPath:
    """Handler of Publish messages that lets the core pass those of clients to the subscribers."""

    channels: Any  # the node's `hypercache.resp.pubsub.channels.Channels`


class RaftFastPath(ABC):
    """Handler of Raft requests that the core may decode and deliver."""

    @abstractmethod
    def take(self, link: Any, message: Any, promise: Any) -> Any:
        """Process a request. Return the response, None if there is none, or ``promise`` if that will be called with it later."""
