"""The metrics of plug-ins. They pass through ``/stats`` as numbers, so that a proxy can add up those of its workers."""

import json
from math import isfinite
from typing import TYPE_CHECKING, Any, Final

from prometheus_client import CollectorRegistry, Metric
from prometheus_client.registry import Collector
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache._hook_results import FAILURES
from hypercache.net.log_limiter import LogLimiter

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from twisted.internet.interfaces import IReactorTime

_CUMULATIVE: Final = frozenset(("counter", "histogram", "summary"))

_log = Logger()


class _Registry(CollectorRegistry):
    """A registry in which a failing collector, such as the function of a gauge, hides only its own metrics."""

    def __init__(self, clock: IReactorTime) -> None:
        super().__init__()
        self._collectors: list[Collector] = []
        self._reports = LogLimiter(_log, clock, "failures of the metrics of plug-ins")

    def register(self, collector: Collector) -> None:
        super().register(collector)
        self._collectors.append(collector)

    def unregister(self, collector: Collector) -> None:
        super().unregister(collector)
        self._collectors.remove(collector)

    def collect(self) -> Iterator[Metric]:
        for collector in self._collectors:
            try:
                yield from list(collector.collect())
            except FAILURES:
                self._reports.error("collecting {metric} failed", metric=collector, log_failure=Failure())


class PluginMetrics:
    """The registry of one process, and its conversion to and from numbers."""

    def __init__(self, clock: IReactorTime) -> None:
        self.registry: CollectorRegistry = _Registry(clock)
        self._families: list[Metric] = []  # as of the last `stats`

    def stats(self) -> dict[str, dict[str, dict[str, float]]]:
        """Return the values under ``counters`` or ``gauges``, by family, and by the sample's name and labels."""
        self._families = list(self.registry.collect())
        stats: dict[str, Any] = {"counters": {}, "gauges": {}}
        for family in self._families:
            stats[_group(family)][family.name] = {
                f"{sample.name} {json.dumps(sample.labels)}": sample.value
                for sample in family.samples
                if isfinite(sample.value) and sample.name != f"{family.name}_created"
            }
        return stats

    def families(self, stats: Mapping[str, Any]) -> Iterator[Metric]:
        """Yield the metrics, with the values of a result of `stats` or of a sum of several."""
        for own in self._families:
            family = Metric(own.name, own.documentation, own.type, own.unit)
            for key, value in stats[_group(own)].get(own.name, {}).items():
                name, _, labels = key.partition(" ")
                family.add_sample(name, json.loads(labels), value)
            yield family


def forwarding_registry(current: Callable[[], CollectorRegistry]) -> CollectorRegistry:
    """Return a registry with the metrics of another one, which may be replaced."""

    class Forwarding(Collector):
        def collect(self) -> Iterable[Metric]:
            return current().collect()

    registry = CollectorRegistry()
    registry.register(Forwarding())
    return registry


def _group(family: Metric) -> str:
    return "counters" if family.type in _CUMULATIVE else "gauges"
