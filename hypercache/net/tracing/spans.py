"""Spans and span exporters."""

from typing import TYPE_CHECKING, Protocol

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from hypercache.errors import ConfigurationError
from hypercache.wire.extension import Trace
from hypercache.wire.tracing import parent_span_id, span_id, trace_id

if TYPE_CHECKING:
    from hypercache.config import TracingSettings
    from hypercache.net.reactor.interfaces import IReactor

_log = Logger()


class Span(msgspec.Struct, frozen=True):
    """One request, as seen by the node that handled it."""

    name: str  # the name of the command or message type
    trace: Trace  # the request's trace context: ids and path
    start_ns: int  # Unix nanoseconds
    end_ns: int  # Unix nanoseconds, never before the start
    attributes: dict[str, str | int]  # never contains a key, a value or any other argument
    error: str = ""  # a short error type; empty on success


class Exporter(Protocol):
    """A destination for spans. It never blocks, and drops spans that it cannot accept immediately."""

    def export(self, span: Span) -> None:
        """Export a span."""

    def close(self) -> Deferred[None]:
        """Stop accepting spans. The Deferred fires when the accepted ones are sent or dropped."""


class ConsoleExporter:
    """Writes each span as a log line."""

    def export(self, span: Span) -> None:
        """Log a span."""
        shown = "".join(f" {name}={value}" for name, value in span.attributes.items())
        _log.info(
            "span {name} {milliseconds:.3f} ms trace={trace_id} span={span_id} parent={parent_id}{shown}{error}",
            name=span.name,
            milliseconds=(span.end_ns - span.start_ns) / 1e6,
            trace_id=trace_id(span.trace).hex(),
            span_id=span_id(span.trace).hex(),
            parent_id=parent_span_id(span.trace).hex(),
            shown=shown,
            error=f" error={span.error}" if span.error else "",
        )

    def close(self) -> Deferred[None]:
        """Do nothing, because nothing is buffered."""
        return succeed(None)


def make_exporter(settings: TracingSettings, *, reactor: IReactor, node_id: int, name: str = "") -> Exporter | None:
    """Return the configured exporter, or None. Raises ConfigurationError if the SDK is missing or the endpoint is invalid."""
    if settings.export == "console":
        return ConsoleExporter()
    if settings.export == "otlp":
        try:
            # Imported here because the SDK is optional, and costs nothing unless it is used.
            from hypercache.net.tracing.otlp import OTLPExporter
        except ImportError as error:
            raise ConfigurationError(
                'tracing.export = "otlp" needs OpenTelemetry: '
                f"pip install opentelemetry-sdk opentelemetry-exporter-otlp-proto-http ({error})"
            ) from None
        return OTLPExporter(settings.endpoint, reactor=reactor, node_id=node_id, name=name)
    return None
