"""Selects commands to trace: a random sample, and the command after HYPERCACHE.TRACE."""

from math import log, log1p
from typing import TYPE_CHECKING, Final, Protocol

from hypercache.errors import CommandError
from hypercache.resp.replies import OK
from hypercache.resp.table import Command, command

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from hypercache.resp.session import Session

_NEVER: Final = 1 << 62

UNTRACED: Final = object()
"""Stored as a session's trace if the client asked not to sample its next command."""


class Sampler:
    """Samples each command with probability ``share`` (above 0, at most 1).

    The number of commands to skip is drawn once per sample, so the other commands cost only one subtraction per read.
    """

    __slots__ = ("_rng", "_share", "to_skip")

    def __init__(self, share: float, rng: random.Random) -> None:
        self._share = share
        self._rng = rng
        self.to_skip = self._draw()  # the compiled engine subtracts the commands that it runs

    def due(self, count: int) -> bool:
        """Return True if one of the next ``count`` commands is sampled; call `pick` for each. Otherwise skip them all."""
        if self.to_skip < count:
            return True
        self.to_skip -= count
        return False

    def pick(self) -> bool:
        """Return True if the next command is sampled."""
        if self.to_skip:
            self.to_skip -= 1
            return False
        self.to_skip = self._draw()
        return True

    def _draw(self) -> int:
        # The number of failures before a success has a geometric distribution.
        if self._share >= 1:
            return 0
        return int(min(log(1 - self._rng.random()) / log1p(-self._share), _NEVER))


class CommandTracer(Protocol):
    """The tracing interface of the RESP port, implemented by `hypercache.net.tracing.Tracer`. Traces are opaque."""

    @property
    def sampler(self) -> Sampler | None:
        """The sampler, or None if commands are traced only on request."""

    def root(self) -> object:
        """Return a new trace."""

    def accept(self, traceparent: bytes) -> object | None:
        """Return a trace under a client's span, None if it is not sampled. Raises CommandError if the traceparent is invalid."""

    def label(self, trace: object) -> str:
        """Return the trace's label for error messages."""

    def execute(
        self,
        trace: object,
        entry: Command | None,
        session: Session,
        request: list[bytes],
        run: Callable[[list[bytes]], bytes | None],
        since_ms: int = 0,
    ) -> bytes | None:
        """Run and record ``run(request)``, started at ``since_ms`` (0 for now).

        A deferred command returns None and is not recorded.
        """


@command(
    "hypercache.trace",
    2,
    "noscript loading stale fast",
    "Traces the connection's next command under the caller's span.",
    group="connection",
    since="7.0.0",
    complexity="O(1)",
)
def trace(session: Session, args: list[bytes]) -> bytes:
    """Set a W3C traceparent for the connection's next command. ``OFF`` clears it."""
    if args[1].upper() == b"OFF":
        session.trace = None
        return OK
    tracer = session.server.process.tracer
    if tracer is None:
        raise CommandError("ERR tracing is not available here")
    session.trace = tracer.accept(args[1]) or UNTRACED
    return OK
