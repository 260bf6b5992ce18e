"""A node's tracer: creates and accepts trace contexts, records spans, and follows traced writes into replication."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.changes.traced_keys import TracedKeys
from hypercache.errors import CommandError
from hypercache.net.tracing._link_tracer import LinkTracer
from hypercache.net.tracing.marking import handling
from hypercache.net.tracing.spans import Exporter
from hypercache.resp.placement import key_positions
from hypercache.resp.stats.tracing import Sampler
from hypercache.wire import tracing
from hypercache.wire.extension import Trace

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from hypercache.config import TracingSettings
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_NS_PER_MS: Final = 1_000_000


class Tracer(LinkTracer):
    """Traces the requests that one node handles. Raises ConfigurationError if the sample rate is not between 0 and 1."""

    def __init__(
        self,
        settings: TracingSettings,
        *,
        rng: random.Random,
        wall: Callable[[], float],
        node_id: int,
        exporter: Exporter | None = None,
    ) -> None:
        super().__init__(settings, rng=rng, wall=wall, node_id=node_id, exporter=exporter)
        # Samples commands; None if only commands that request it are traced.
        self.sampler = Sampler(settings.sample, rng) if settings.sample else None
        self.replicates = False  # whether changes are replicated, so that traced keys must be remembered
        self.changed = TracedKeys()  # keys changed by traced requests and not yet replicated

    # Contexts

    def accept(self, traceparent: bytes) -> Trace | None:
        """Return a request's context under a client's span, None if it is not sampled. Raises CommandError if it is invalid."""
        parent = tracing.parse_traceparent(traceparent.decode("ascii", "replace"))
        if parent is None:
            raise CommandError("ERR invalid traceparent")
        return tracing.root(self._rng, self._now_ns(), parent) if parent.sampled else None

    def label(self, trace: Any) -> str:
        """Return the label of a traced request for log lines and error texts."""
        return tracing.label(trace)

    # Spans

    def execute(
        self,
        trace: Any,
        entry: Command | None,
        session: Session,
        request: list[bytes],
        run: Callable[[list[bytes]], bytes | None],
        since_ms: int = 0,
    ) -> bytes | None:
        """Run a client command and record its span. ``since_ms`` is 0 for now. If it is held back, return None without a span."""
        store = session.store.name
        start_ns = since_ms * _NS_PER_MS or self._now_ns()
        with handling(trace):
            reply = run(request)
        if reply is None:
            return None
        failed = reply[:1] == b"-"
        if not failed and self.replicates and entry is not None and "write" in entry.flags and entry.has_keys:
            for index in key_positions(entry, request):
                self.changed.add(store, request[index], trace)
        if self._exporter is not None:
            # Avoid leaking data: omit the name of an unknown command, and record only an error's code, not its text.
            name = entry.name if entry is not None else "unknown command"
            error = reply[1:].split(None, 1)[0].decode("ascii", "replace") if failed else ""
            self._record(name, trace, start_ns, {"hypercache.store": store}, error)
        return reply
