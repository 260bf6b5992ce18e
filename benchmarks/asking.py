"""Client side of a benchmark process pair: reads one task per line from standard input and prints its timing."""

import sys
import time
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred, gatherResults
from twisted.internet.stdio import StandardIO
from twisted.protocols.basic import LineOnlyReceiver

if TYPE_CHECKING:
    from collections.abc import Callable


class Task(msgspec.Struct, frozen=True):
    """A workload.

    Attributes:
        count: number of requests.
        in_flight: number of concurrent requests.
        kind: the request type; valid values depend on the client.
        bytes_per_second: simulated bandwidth; 0 for no limit.
    """

    count: int
    in_flight: int
    kind: str = "requests"
    bytes_per_second: int = 0


class Took(msgspec.Struct, frozen=True):
    """The cost of a task, measured at the client.

    Attributes:
        seconds: time until the last response.
        cpu_seconds: the client's CPU time.
        sent_bytes: bytes sent over the network; 0 if unknown.
    """

    seconds: float
    cpu_seconds: float
    sent_bytes: int = 0


def keep_in_flight(ask: Callable[[], Deferred[Any]], task: Task) -> Deferred[None]:
    """Send the task's requests at its concurrency. The Deferred fires after the last response, or fails with the first error."""
    done: Deferred[None] = Deferred()
    unasked = task.count
    unanswered = task.count

    def following(answer: Any = None) -> None:
        nonlocal unasked
        if unasked:
            unasked -= 1
            ask().addCallbacks(answered, failed)

    def answered(answer: Any) -> None:
        nonlocal unanswered
        unanswered -= 1
        if unanswered:
            following()
        else:
            done.callback(None)

    def failed(failure: Any) -> None:
        if not done.called:
            done.errback(failure)

    for _ in range(task.in_flight):
        following()
    return done


def run_requests(ask: Callable[[], Deferred[Any]], task: Task) -> Deferred[Any]:
    """Like `keep_in_flight`, but for the kind ``coroutines`` each request is awaited."""

    async def ask_in_turn() -> None:
        for _ in range(task.count // task.in_flight):
            await ask()

    if task.kind != "coroutines":
        return keep_in_flight(ask, task)
    return gatherResults([ensureDeferred(ask_in_turn()) for _ in range(task.in_flight)])


class Asking(LineOnlyReceiver):
    """Reads one `Task` per line and replies with a `Took`.

    Args:
        ask: starts a task, and returns a Deferred that fires when it is complete.
        sent_bytes: returns the number of bytes sent so far.
    """

    delimiter = b"\n"

    def __init__(self, ask: Callable[[Task], Deferred[None]], sent_bytes: Callable[[], int] = lambda: 0) -> None:
        self._ask = ask
        self._sent_bytes = sent_bytes

    def lineReceived(self, line: bytes) -> None:
        """Run one task."""
        task = msgspec.json.decode(line, type=Task)
        sent, started, started_cpu = self._sent_bytes(), time.perf_counter(), time.process_time()

        def done(_: None) -> None:
            took = Took(time.perf_counter() - started, time.process_time() - started_cpu, self._sent_bytes() - sent)
            say(msgspec.json.encode(took).decode())

        self._ask(task).addCallbacks(done, lambda failure: say(failure.getErrorMessage()))


def say(line: str) -> None:
    """Print a line for the parent process."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def listen_to_orders(asking: Asking, reactor: Any) -> None:
    """Start reading tasks from standard input."""
    StandardIO(asking, reactor=reactor)
    say("ready")
