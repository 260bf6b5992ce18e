"""Span export to an OpenTelemetry collector, using the OpenTelemetry SDK (the ``otel`` extra)."""

import logging
import re
import threading
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import ALWAYS_ON
from opentelemetry.trace import NonRecordingSpan, SpanContext, SpanKind, Status, StatusCode, TraceFlags, set_span_in_context
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from hypercache.errors import ConfigurationError
from hypercache.masking import MASK, masked
from hypercache.net._limits import TRACE_BATCH_MAX_COUNT, TRACE_FLUSH_SECONDS, TRACE_SPANS_MAX_COUNT
from hypercache.version import __version__
from hypercache.wire.tracing import parent_span_id, span_id, trace_id

if TYPE_CHECKING:
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.tracing.spans import Span

_log = Logger()
_SAMPLED: Final = TraceFlags(TraceFlags.SAMPLED)
_NAME: Final = "hypercache"
_URL_OPTIONS: Final = re.compile(r"(?<=\?)\S*=\S+")


class _GivenIds(IdGenerator):
    """Makes the SDK use the ids that the wire protocol has already assigned."""

    trace_id = span_id = 0

    def generate_trace_id(self) -> int:
        return self.trace_id

    def generate_span_id(self) -> int:
        return self.span_id


def _mask_url_options(record: logging.LogRecord) -> bool:
    """Filter the SDK's log, which quotes the options of a URL that it cannot reach. They may contain a token."""
    record.msg, record.args = _URL_OPTIONS.sub(MASK, record.getMessage()), None
    return True


class OTLPExporter:
    """Passes spans to the SDK, which sends them from its own thread.

    The SDK queues up to `TRACE_SPANS_MAX_COUNT` spans and then drops the oldest. ``endpoint`` is the collector's URL and defaults
    to OpenTelemetry's environment variables. Raises ConfigurationError if it is not a URL.
    """

    def __init__(
        self, endpoint: str = "", *, reactor: IReactor, node_id: int, name: str = "", sender: SpanExporter | None = None
    ) -> None:
        parts = urlsplit(endpoint)
        if endpoint and not (parts.scheme in ("http", "https") and parts.hostname):
            raise ConfigurationError(f"tracing.endpoint = {masked(endpoint)!r} is not a URL; write http://HOST:4318/v1/traces")
        logging.getLogger(OTLPSpanExporter.__module__).addFilter(_mask_url_options)
        self._endpoint = endpoint
        self._reactor = reactor
        self._sender = sender  # sends batches, in the SDK's thread; None for OTLP over HTTP
        self._identity = {
            "service.name": _NAME,
            "service.version": __version__,
            "service.instance.id": str(node_id),
            "hypercache.node": name,
        }
        self._ids = _GivenIds()
        self._provider: TracerProvider | None = None
        self._closed = False

    def export(self, span: Span) -> None:
        """Queue a span. Skip it if a peer supplied all-zero ids, which W3C Trace Context forbids."""
        self._ids.trace_id = int.from_bytes(trace_id(span.trace))
        self._ids.span_id = int.from_bytes(span_id(span.trace))
        if self._closed or not (self._ids.trace_id and self._ids.span_id):
            return
        recorded = (
            self._started()
            .get_tracer(_NAME, __version__)
            .start_span(span.name, self._parent(span), kind=SpanKind.SERVER, attributes=span.attributes, start_time=span.start_ns)
        )
        if span.error:
            recorded.set_attribute("error.type", span.error)
            recorded.set_status(Status(StatusCode.ERROR))
        recorded.end(span.end_ns)

    def close(self) -> Deferred[None]:
        """Stop accepting spans. The Deferred fires when the queue is flushed, or after `TRACE_FLUSH_SECONDS`."""
        provider = self._provider
        if self._closed or provider is None:
            self._closed = True
            return succeed(None)
        self._closed = True
        done: Deferred[None] = Deferred()

        def flush() -> None:
            try:
                provider.shutdown()
            finally:
                # The Deferred ignores this if it has already timed out.
                self._reactor.callFromThread(done.callback, None)

        def too_slow(_result: Any, _seconds: float) -> None:
            _log.warn("dropping the remaining spans: the collector is not accepting them")

        # A daemon thread, because a reactor pool thread would delay process exit for as long as the collector stalls.
        threading.Thread(target=flush, daemon=True).start()
        return done.addTimeout(TRACE_FLUSH_SECONDS, self._reactor, too_slow)

    def _started(self) -> TracerProvider:
        """Return the SDK's provider. It is created for the first span, so that its thread starts after daemonising."""
        if self._provider is None:
            self._provider = TracerProvider(
                sampler=ALWAYS_ON, resource=Resource.create(self._identity), id_generator=self._ids, shutdown_on_exit=False
            )
            self._provider.add_span_processor(
                BatchSpanProcessor(
                    self._sender or OTLPSpanExporter(endpoint=self._endpoint or None),
                    max_queue_size=TRACE_SPANS_MAX_COUNT,
                    max_export_batch_size=TRACE_BATCH_MAX_COUNT,
                )
            )
        return self._provider

    def _parent(self, span: Span) -> Context:
        parent = int.from_bytes(parent_span_id(span.trace))
        if not parent:
            return Context()
        context = SpanContext(self._ids.trace_id, parent, is_remote=True, trace_flags=_SAMPLED)
        return set_span_in_context(NonRecordingSpan(context), Context())
