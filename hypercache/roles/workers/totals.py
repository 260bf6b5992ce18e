"""The statistics of a proxy with workers: the sums over its processes, and a section about each worker."""

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import ensureDeferred, gatherResults

from hypercache.errors import RequestError
from hypercache.net.metrics import MessageMetrics

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hypercache.roles.workers.process import WorkerProcess
    from hypercache.wire.schema import Schema

SUMMED_SECTIONS: Final = ("clients", "commands", "proxy", "plugins", "plugin_metrics", "links", "loop", "pauses", "tasks")
"""The sections of `/stats` that a worker reports."""

_MESSAGES: Final = "messages"
_MAXIMA: Final = frozenset(("max_clients", "used_ratio", "ring_version", "slowest_seconds", "average_seconds"))
_GAUGES: Final = frozenset(
    (
        *("gauges", "connected", "states", "unfinished_bytes", "commands_waiting", "commands_waiting_bytes", "ring_version"),
        *("reserved", "max_clients", "used_ratio"),
        *("near_keys", "near_bytes", "breakers_open", "filters_held", "filters_trusted", "filters_bytes", "average_seconds"),
    )
)
"""The values that end with their process. All others are counters."""


def add(total: dict[Any, Any], part: Mapping[Any, Any], *, counters_only: bool = False) -> None:
    """Add nested statistics to a total."""
    for key, value in part.items():
        if counters_only and key in _GAUGES:
            continue
        if isinstance(value, dict):
            add(total.setdefault(key, {}), value, counters_only=counters_only)
        else:
            total[key] = max(total.get(key, 0), value) if key in _MAXIMA else total.get(key, 0) + value


class WorkerTotals:
    """Adds up the workers' reports (`hypercache.roles.wiring.admin.ProcessGroup`).

    The counters of a process that has exited stay in the sums, because Prometheus takes any decrease for a reset to 0.
    """

    def __init__(self, workers: Sequence[WorkerProcess], own_metrics: MessageMetrics, schema: Schema) -> None:
        self.metrics = MessageMetrics(schema)
        self._workers = workers
        self._own_metrics = own_metrics
        self._exited: dict[str, Any] = {}
        for worker in workers:
            worker.on_exit.subscribe(partial(self._keep_counters, worker))

    async def refresh(self) -> None:
        """Request new reports. A worker that does not respond keeps its last one."""

        async def refresh(worker: WorkerProcess) -> None:
            with suppress(RequestError):
                await worker.refresh()

        await gatherResults([ensureDeferred(refresh(each)) for each in self._workers if each.is_responsive])

    def stats(self, own: dict[str, Any]) -> dict[str, Any]:
        """Return the supervisor's statistics with those of the workers added, and update `metrics`."""
        reports = [worker.report for worker in self._workers if worker.report]
        total: dict[str, Any] = {}
        add(total, {name: own[name] for name in SUMMED_SECTIONS} | {_MESSAGES: self._own_metrics.as_numbers()})
        for part in (self._exited, *(report["stats"] for report in reports)):
            add(total, part)
        self.metrics.load_numbers(total.pop(_MESSAGES))
        # A path counts as compiled if it is in all workers.
        paths = {
            name: min((report["paths"].get(name, state) for report in reports), key=lambda each: each["compiled"], default=state)
            for name, state in own["paths"].items()
        }
        memory = own["memory"] | {
            "rss": own["memory"]["rss"] + sum(report["rss"] for report in reports),
            "clients": sum(report["clients_bytes"] for report in reports),
        }
        return (
            own | total | {"paths": paths, "memory": memory, "workers": {str(each.number): _about(each) for each in self._workers}}
        )

    def reset(self) -> None:
        """Drop the counters of exited processes that CONFIG RESETSTAT covers."""
        for name in ("clients", "commands", "loop", "pauses"):
            self._exited.pop(name, None)

    def _keep_counters(self, worker: WorkerProcess, reason: str) -> None:
        add(self._exited, worker.report.get("stats", {}), counters_only=True)


def _about(worker: WorkerProcess) -> dict[str, Any]:
    report = worker.report
    return {
        "pid": worker.pid,
        "ready": int(worker.is_responsive and not report["not_ready"]),
        "restarts": worker.restarts,
        "clients": report["stats"]["clients"]["connected"] if report else 0,
        "cpu_seconds": report.get("cpu_seconds", 0.0),
        "rss": report.get("rss", 0),
    }
