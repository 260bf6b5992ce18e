"""Tracer that records its spans, with a fake clock."""

import random
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, succeed

from hypercache.config import TracingSettings
from hypercache.net.tracing import Tracer

if TYPE_CHECKING:
    from hypercache.net.tracing import Span

NOW_SECONDS = 1_800_000_000.0
NODE_ID = 7
TRACE_ID = "0af7651916cd43dd8448eb211c80319c"
SPAN_ID = "b7ad6b7169203331"
TRACEPARENT = f"00-{TRACE_ID}-{SPAN_ID}-01"


class Recorder:
    """Exporter that stores spans in a list."""

    def __init__(self) -> None:
        self.spans: list[Span] = []
        self.closed = False

    def export(self, span: Span) -> None:
        self.spans.append(span)

    def close(self) -> Deferred[None]:
        self.closed = True
        return succeed(None)


class RecordingTracer(Tracer):
    """Tracer with a `Recorder` and a manually set wall clock."""

    def __init__(self, sample: float = 0.0, *, node_id: int = NODE_ID, seed: int = 1) -> None:
        self.recorder = Recorder()
        self.now = NOW_SECONDS
        settings = TracingSettings(sample=sample)
        super().__init__(settings, rng=random.Random(seed), wall=lambda: self.now, node_id=node_id, exporter=self.recorder)

    @property
    def spans(self) -> list[Span]:
        return self.recorder.spans
