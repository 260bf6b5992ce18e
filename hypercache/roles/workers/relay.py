"""The supervisor's answers to the workers' requests, which it passes on to the other workers."""

from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import ensureDeferred, gatherResults

from hypercache.errors import CommandError, LinkLostError, RequestError
from hypercache.resp.acl.sources import PASSWORD_NAMES
from hypercache.resp.execution.import_source import IMPORT_MODE
from hypercache.resp.state._write_watch import IMPORT_WATCH
from hypercache.roles.settings.reload import CLUSTER_WIDE

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache.resp.parameters import Parameters
    from hypercache.roles.workers.process import WorkerProcess


def parameter_pairs(arguments: list[bytes]) -> list[tuple[str, str]]:
    """Return the names and values in the arguments of CONFIG SET."""
    words = [each.decode("utf-8", "surrogateescape") for each in arguments]
    return list(zip(words[::2], words[1::2], strict=True))


class Relay:
    """Connects the workers. ``parameters`` are the supervisor's own, which new workers inherit.

    Most results are a pair: the outcome, and why it is incomplete, which is empty if all workers that run have responded.
    """

    def __init__(self, workers: Sequence[WorkerProcess], parameters: Parameters, reset_totals: Callable[[], None]) -> None:
        self._workers = workers
        self._parameters = parameters
        self._reset_totals = reset_totals
        self._changed: dict[str, None] = {}

    def topics(self, origin: int) -> dict[str, Callable[..., Any]]:
        """Return the functions that answer the worker with a number."""
        return {
            "run": partial(self._run, origin),
            "configure": self._configure,
            "reset_stats": partial(self._reset_stats, origin),
        }

    def changed_parameters(self) -> list[tuple[str, str]]:
        """Return the current values of the local parameters that CONFIG SET has changed."""
        return [(name, self._parameters.all()[name].read()) for name in self._changed]

    async def _run(self, origin: int, request: list[bytes]) -> tuple[list[Any], str]:
        # A worker that has not reported yet has no clients.
        return await _ask([each for each in self._workers if each.number != origin and each.report], "run", request=request)

    async def _reset_stats(self, origin: int) -> tuple[list[Any], str]:
        self._reset_totals()
        return await self._run(origin, [b"config", b"resetstat"])

    async def _configure(self, arguments: list[bytes]) -> tuple[list[Any], str]:
        """Apply the local parameters. The sender gets them too, so that concurrent changes have the same order everywhere."""
        shared, main_name = {*CLUSTER_WIDE.values(), IMPORT_MODE, IMPORT_WATCH, *PASSWORD_NAMES}, self._parameters.main_name
        pairs = [(name, value) for name, value in parameter_pairs(arguments) if main_name(name) not in shared]
        if not pairs:
            return [], ""
        try:
            self._parameters.set_all(pairs)
        except CommandError as refusal:
            return [], refusal.line.removeprefix("ERR ")
        self._changed |= {main_name(name): None for name, _ in pairs}
        local = [word.encode("utf-8", "surrogateescape") for pair in pairs for word in pair]
        for worker in self._workers:
            if worker.channel is not None and not worker.report:
                worker.channel.notify("configure", arguments=local)
        return await _ask([each for each in self._workers if each.report], "configure", arguments=local)


async def _ask(workers: Iterable[WorkerProcess], topic: str, **arguments: Any) -> tuple[list[Any], str]:
    results, failures = [], []

    async def ask(worker: WorkerProcess) -> None:
        try:
            results.append(await worker.request(topic, **arguments))
        except LinkLostError:
            # Its clients are disconnected, and its successor gets the current parameters.
            pass
        except RequestError as error:
            failures.append(f"worker {worker.number}: {error}")

    await gatherResults([ensureDeferred(ask(each)) for each in workers], consumeErrors=True)
    return results, "; ".join(sorted(failures))
