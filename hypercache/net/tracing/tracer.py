"""A node's tracer: creates and accepts trace contexts, records spans, and follows traced writes into replication."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from hypercache.changes.traced_keys import TracedKeys
from hypercache.errors import CommandError, ConfigurationError
from hypercache.net.tracing.marking import handling
from hypercache.net.tracing.spans import Exporter, Span
from hypercache.resp.placement import key_positions
from hypercache.resp.stats.tracing import Sampler
from hypercache.wire import Message, tracing
from hypercache.wire.extension import Trace, TraceLoopError
from hypercache.wire.messages import GenericError, ReplicateData

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from hypercache.config import TracingSettings
    from hypercache.net.peers.context import PeerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_NS_PER_SECOND: Final = 1_000_000_000
_NS_PER_MS: Final = 1_000_000
_DEFAULT_STORE: Final = "default"


class Tracer:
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
        if not 0 <= settings.sample <= 1:
            raise ConfigurationError(f"tracing.sample = {settings.sample:g} must be from 0 to 1")
        # Samples commands; None if only commands that request it are traced.
        self.sampler = Sampler(settings.sample, rng) if settings.sample else None
        self.replicates = False  # whether changes are replicated, so that traced keys must be remembered
        self.changed = TracedKeys()  # keys changed by traced requests and not yet replicated
        self.loops = 0  # traces that reached this node a second time
        self._rng = rng
        self._wall = wall
        self._node_id = node_id
        # If None, contexts are still propagated and still appear in log lines and error texts.
        self._exporter = exporter

    # Contexts

    def root(self) -> Trace:
        """Return the context for a request that starts a new trace."""
        return tracing.root(self._rng, self._now_ns())

    def accept(self, traceparent: bytes) -> Trace | None:
        """Return a request's context under a client's span, None if it is not sampled. Raises CommandError if it is invalid."""
        parent = tracing.parse_traceparent(traceparent.decode("ascii", "replace"))
        if parent is None:
            raise CommandError("ERR invalid traceparent")
        return tracing.root(self._rng, self._now_ns(), parent) if parent.sampled else None

    def child(self, trace: Trace) -> Trace:
        """Return the context of a request sent on behalf of another. Raises TraceLoopError if the path is too long or loops."""
        return tracing.child(trace, self._node_id, self._rng, self._now_ns())

    def admit(self, trace: Trace) -> None:
        """Raise TraceLoopError if the request has already passed through this node."""
        try:
            tracing.check_path(trace, self._node_id)
        except TraceLoopError:
            self.loops += 1
            raise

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

    def serve(self, handle: Callable[[Any, Any], Any], context: PeerContext, message: Message) -> Any:
        """Call the handler for a peer's traced message, and record its span.

        Returns or raises the handler's result. Raises TraceLoopError, without calling the handler, if the request has already
        passed through this node.
        """
        trace = context.trace
        assert trace is not None
        self.admit(trace)
        start_ns = self._now_ns()
        attributes: dict[str, str | int] = {
            "hypercache.message.type": message.TYPE,
            "hypercache.peer": str(context.node_id),
            "network.peer.address": context.link.address,
        }
        name = type(message).__name__
        try:
            with handling(trace):
                response = handle(context, message)
        except Exception as failure:
            self._record(name, trace, start_ns, attributes, type(failure).__name__)
            raise
        if self.replicates and message.__class__ is ReplicateData and not context.member:
            # A write that enters the cluster here is replicated to the members.
            self.changed.add(message.store or _DEFAULT_STORE, message.key, trace)

        def done(result: Any) -> Any:
            error = ""
            if isinstance(result, Failure):
                error = result.type.__name__ if result.type is not None else "Failure"
            elif isinstance(result, GenericError):
                error = f"0x{result.error_code:04x}"
            elif status := getattr(result, "status", 0):
                error = f"status {status}"
            self._record(name, trace, start_ns, attributes, error)
            return result

        return response.addBoth(done) if isinstance(response, Deferred) else done(response)

    def stop(self) -> Deferred[None]:
        """Fire when the spans are out, or given up."""
        return self._exporter.close() if self._exporter is not None else succeed(None)

    def _now_ns(self) -> int:
        return int(self._wall() * _NS_PER_SECOND)

    def _record(self, name: str, trace: Trace, start_ns: int, attributes: dict[str, str | int], error: str) -> None:
        if self._exporter is None:
            return
        attributes["hypercache.node"] = str(self._node_id)
        attributes["hypercache.hops"] = len(trace.path)
        # The wall clock may be set back meanwhile.
        self._exporter.export(Span(name, trace, start_ns, max(start_ns, self._now_ns()), attributes, error))
