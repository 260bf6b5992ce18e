"""Trace contexts and spans of the messages on links."""

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from hypercache.errors import ConfigurationError
from hypercache.net.tracing.marking import current_trace, handling
from hypercache.net.tracing.spans import Exporter, Span
from hypercache.wire import Message, tracing
from hypercache.wire.extension import Trace, TraceLoopError
from hypercache.wire.header import CUSTOM_TYPES
from hypercache.wire.messages import GenericError

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from hypercache.config import TracingSettings
    from hypercache.net.peers.context import PeerContext
    from hypercache.net.peers.pending_requests import Sink

_NS_PER_SECOND: Final = 1_000_000_000


class LinkTracer:
    """Traces the messages of one process. Raises ConfigurationError if the sample rate is not between 0 and 1."""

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
        self.loops = 0  # traces that reached this node a second time
        self.sample = settings.sample
        self._rng = rng
        self._wall = wall
        self._node_id = node_id
        # If None, contexts are still propagated and still appear in log lines and error texts.
        self._exporter = exporter

    def root(self) -> Trace:
        """Return the context for a request that starts a new trace."""
        return tracing.root(self._rng, self._now_ns())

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

    def serve(self, handle: Callable[[Any, Any], Any], context: PeerContext, message: Message) -> Any:
        """Call the handler for a peer's traced message, and record its span.

        Returns or raises the handler's result. Raises TraceLoopError, without calling the handler, if the request has already
        passed through this node.
        """
        trace = context.trace
        assert trace is not None
        self.admit(trace)
        start_ns = self._now_ns()
        name, attributes = type(message).__name__, _attributes(message, context.link)
        try:
            with handling(trace):
                response = handle(context, message)
        except Exception as failure:
            self._record(name, trace, start_ns, attributes, type(failure).__name__)
            raise

        def done(result: Any) -> Any:
            self._record(name, trace, start_ns, attributes, _error_in(result, message))
            return result

        return response.addBoth(done) if isinstance(response, Deferred) else done(response)

    def begin(self) -> Trace | None:
        """Return the context of a custom message that is being sent: under the current trace, or a new one if it is sampled."""
        current = current_trace()
        if current is not None:
            return self._below(current)
        return self.root() if self.sample and self._rng.random() < self.sample else None

    def request(self, trace: Trace, link: Any, message: Message, sink: Sink) -> tuple[Trace, Sink]:
        """Start the caller's span of a request. Return the context for its handler, and a callback that ends the span."""
        start_ns = self._now_ns()

        def done(number: int, outcome: Any) -> None:
            name = f"request {type(message).__name__}"
            self._record(name, trace, start_ns, _attributes(message, link), _error_in(outcome, message))
            sink(number, outcome)

        done.sender = sink  # type: ignore[attr-defined]  # for `hypercache.routing._origins`
        return self._below(trace), done

    def _below(self, trace: Trace) -> Trace:
        """Like `child`, but without a path: a plug-in may call its caller, and a trace must not make that fail."""
        return replace(self.child(replace(trace, path=())), path=())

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


def _attributes(message: Message, link: Any) -> dict[str, str | int]:
    return {"hypercache.message.type": message.TYPE, "hypercache.peer": str(link.node_id), "network.peer.address": link.address}


def _error_in(result: object, request: Message) -> str:
    """Return the error of a span, given the outcome of its request; empty if there is none."""
    if isinstance(result, Failure):
        result = result.value
    if isinstance(result, BaseException):
        return type(result).__name__
    if isinstance(result, GenericError):
        return f"0x{result.error_code:04x}"
    # A custom response's field of that name may mean anything, and may have a user's data.
    status = 0 if request.TYPE in CUSTOM_TYPES else getattr(result, "status", 0)
    return f"status {status}" if status else ""
