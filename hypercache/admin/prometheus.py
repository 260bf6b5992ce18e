"""Prometheus exposition of the values in `/stats` (docs/reference/metrics.md)."""

import re
from copy import copy
from typing import TYPE_CHECKING, Any, Final

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, InfoMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from hypercache.admin import metrics as specs
from hypercache.admin.metrics import Kind, MetricSpec, Section

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from hypercache.framework._metrics import PluginMetrics
    from hypercache.net.histogram import Latency
    from hypercache.net.metrics import MessageMetrics

_OPENMETRICS: Final = "application/openmetrics-text"
_PIECE_SAMPLES_COUNT: Final = 100
_COMMENT_LINES: Final = re.compile(rb"\A(#.*\n)*")

EXPORTED_BOUNDS_SECONDS: Final = (*(float(f"{step}e{exponent}") for exponent in range(-6, 1) for step in (1, 2, 5)), 10.0)
"""The exported bucket bounds: a third of the internal ones, because each adds a line per message type to every scrape."""

_BUCKET_NAMES: Final = tuple(floatToGoString(bound) for bound in EXPORTED_BOUNDS_SECONDS)


_FAMILIES: Final = {Kind.COUNTER: CounterMetricFamily, Kind.GAUGE: GaugeMetricFamily, Kind.HISTOGRAM: HistogramMetricFamily}


def _family(spec: MetricSpec, *labels: str, **value: float) -> Any:
    """Return a metric family, either with a value or empty with labels."""
    return _FAMILIES[spec.kind](spec.name, spec.help, labels=labels or None, **value)


class NodeCollector(Collector):
    """Converts the statistics of `/stats` to Prometheus metrics at each scrape."""

    def __init__(self, metrics: MessageMetrics, stats: Callable[[], dict[str, Any]], plugins: PluginMetrics | None = None) -> None:
        self._metrics = metrics
        self._stats = stats
        self._plugins = plugins

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics."""
        stats = self._stats()
        node = stats["node"]
        yield InfoMetricFamily(
            specs.INFO.name, "The node's identity.", value={key: str(node[key]) for key in ("name", "id", "version")}
        )
        yield _family(specs.BOOT, value=node["boot"])
        yield _family(specs.RESTING, value=node.get("resting", 0))
        for name, section in specs.SECTIONS.items():
            if name in stats:
                yield from _section_metrics(section, stats[name])
        if "commands" in stats:
            yield from _command_metrics(stats["commands"])
        paths = GaugeMetricFamily(specs.COMPILED.name, specs.COMPILED.help, labels=("path", "reason"))
        for path, state in stats.get("paths", {}).items():
            paths.add_metric((path, state["reason"]), state[specs.COMPILED.key])
        yield paths
        links = stats["links"]
        states = _family(specs.STATES, "state")
        for state, count in links["states"].items():
            states.add_metric((state,), count)
        yield states
        yield _family(specs.UNFINISHED, value=links["unfinished_bytes"])
        for spec in specs.LINKS.metrics:
            yield _family(spec, value=getattr(self._metrics, spec.key))
        yield from self._message_metrics()
        if self._plugins is not None:
            yield from self._plugins.families(stats["plugin_metrics"])

    def _message_metrics(self) -> Iterator[Metric]:
        families = [_family(spec, specs.MESSAGES.label) for spec in specs.MESSAGES.metrics]
        sent, received, errors, round_trips, handling = families
        for name, meter in self._metrics:
            label = (name,)
            sent.add_metric(label, meter.sent)
            received.add_metric(label, meter.received)
            errors.add_metric(label, meter.errors)
            _add_histogram(round_trips, label, meter.round_trips)
            _add_histogram(handling, label, meter.handling)
        yield from families


def _section_metrics(section: Section, stats: Mapping[str, Any]) -> Iterator[Metric]:
    for spec in section.metrics:
        if spec.kind is Kind.HISTOGRAM:
            yield HistogramMetricFamily(spec.name, spec.help, list(stats["within"].items()), stats[spec.key])
            continue
        if not section.label:
            yield _family(spec, value=stats[spec.key])
            continue
        family = _family(spec, *section.labels)
        for name, values in stats.items():
            first = values[section.label_key] if section.label_key else name
            family.add_metric((first, *(values[label] for label in section.labels[1:])), values[spec.key])
        yield family


def _command_metrics(commands: Mapping[str, Mapping[str, Any]]) -> Iterator[Metric]:
    families = [_family(spec, specs.COMMANDS.label) for spec in specs.COMMANDS.metrics]
    *counters, seconds = families
    for name, stats in commands.items():
        for spec, family in zip(specs.COMMANDS.metrics, counters, strict=False):
            family.add_metric((name,), stats[spec.key])
        seconds.add_metric((name,), list(stats["within"].items()), stats["seconds"])
    yield from families


def _add_histogram(family: HistogramMetricFamily, label: tuple[str], latency: Latency) -> None:
    count = latency.count
    if count:
        buckets = list(zip(_BUCKET_NAMES, latency.cumulative(EXPORTED_BOUNDS_SECONDS), strict=True))
        family.add_metric(label, [*buckets, ("+Inf", count)], latency.total_seconds)


class Exposition:
    """Renders `/metrics` and `/stats`: the node's statistics and the process metrics."""

    def __init__(self, metrics: MessageMetrics, stats: Callable[[], dict[str, Any]], plugins: PluginMetrics | None = None) -> None:
        # A private registry, so that several nodes can run in one process.
        self._registry = CollectorRegistry(auto_describe=False)
        self._metrics = metrics
        self._stats = stats
        self._registry.register(NodeCollector(metrics, stats, plugins))
        for collector in (ProcessCollector, PlatformCollector, GCCollector):
            collector(registry=self._registry)

    def stats(self) -> dict[str, Any]:
        """Return all statistics, including those per message type, as JSON data."""
        return self._stats() | {"messages": self._metrics.message_stats()}

    def render(self, accept: str) -> tuple[bytes, str]:
        """Return the body and content type: OpenMetrics if ``accept`` names it, else the Prometheus text format."""
        pieces, content_type = self.render_in_pieces(accept)
        return b"".join(pieces), content_type

    def render_in_pieces(self, accept: str) -> tuple[Iterator[bytes], str]:
        """Like `render`, but each piece of the body takes little time."""
        # The header is not passed on, because the library fails on a non-numeric version.
        encode, content_type = choose_encoder(_OPENMETRICS if _OPENMETRICS in accept else "")
        return _pieces(self._registry.collect(), encode), content_type


class _Families(Collector):
    def __init__(self, *families: Metric) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        """Return the families."""
        return self._families


def _pieces(families: Iterable[Metric], encode: Callable[[Any], bytes]) -> Iterator[bytes]:
    end = encode(_Families())
    for family in families:
        part = copy(family)
        for start in range(0, len(family.samples) or 1, _PIECE_SAMPLES_COUNT):
            part.samples = family.samples[start : start + _PIECE_SAMPLES_COUNT]
            piece = encode(_Families(part)).removesuffix(end)
            yield _COMMENT_LINES.sub(b"", piece) if start else piece
    yield end
