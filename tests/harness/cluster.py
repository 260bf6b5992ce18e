"""The interface of a test cluster."""

from abc import ABC, abstractmethod
from contextlib import closing
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Collection


class Client(Protocol):
    """A connection to one node."""

    def ask(self, *command: object) -> Any:
        """Send a command and return its reply. An error reply is returned as a `hiredis.ReplyError`."""

    def close(self) -> None:
        """Disconnect."""


class Cluster(ABC):
    """Nodes numbered from 1, and the network between them."""

    @abstractmethod
    def start(self, *numbers: int) -> None:
        """Start nodes that were stopped or killed, without waiting until they are ready."""

    @abstractmethod
    def stop(self, *numbers: int) -> None:
        """Shut nodes down gracefully, all at once, and wait until they have exited."""

    @abstractmethod
    def kill(self, *numbers: int) -> None:
        """Kill nodes, as with SIGKILL."""

    @abstractmethod
    def pause(self, *numbers: int) -> None:
        """Freeze nodes, as with SIGSTOP."""

    @abstractmethod
    def resume(self, *numbers: int) -> None:
        """Let paused nodes continue."""

    @abstractmethod
    def partition(self, some: Collection[int], others: Collection[int], *, one_way: bool = False) -> None:
        """Block the traffic between two groups of nodes, or only that from the first. Clients still reach all nodes."""

    @abstractmethod
    def heal(self) -> None:
        """End all partitions."""

    @abstractmethod
    def is_ready(self, number: int) -> bool:
        """Return whether a node is up, serves and holds its replicas."""

    @abstractmethod
    def client(self, number: int) -> Client:
        """Connect to a node."""

    @abstractmethod
    def wait(self, condition: Callable[[], object], seconds: float = ...) -> None:
        """Let the cluster run until a condition is true. Fail the test after ``seconds``."""

    def wait_ready(self, *numbers: int) -> None:
        """Wait until nodes are ready."""
        self.wait(lambda: all(map(self.is_ready, numbers)))

    def ask(self, number: int, *command: object) -> Any:
        """Send a command on a new connection, and return its reply."""
        with closing(self.client(number)) as client:
            return client.ask(*command)


def encoded(command: tuple[object, ...]) -> list[bytes]:
    """Return the words of a command as bytes."""
    return [word if isinstance(word, bytes) else str(word).encode() for word in command]
