"""Reports a script that blocks this node to `Serving` and in the log."""

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.serving import Event
from hypercache.serving.reasons import SCRIPT_REMEDY

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp import ServerContext
    from hypercache.resp.lua.runner import ScriptRun
    from hypercache.serving import Serving

_log = Logger()


class ScriptMonitor:
    """Keeps the reason "busy script" set while a script is overdue. ``seconds`` is the clock of ``serving``."""

    def __init__(self, serving: Serving, server: ServerContext, seconds: Callable[[], float]) -> None:
        self._serving = serving
        self._server = server
        self._seconds = seconds
        self._reported: ScriptRun | None = None
        server.scheduler.on_idle.subscribe(self.check)

    def check(self) -> None:
        """Compare the running script with the reported one. Call it several times per second."""
        scripting, reported = self._server.scripting, self._reported
        run = scripting.overdue if self._server.scheduler.suspended else None
        if reported is not None and reported is not scripting.running:
            self._reported = None
            self._serving.record(Event.SCRIPT_ENDED, self._seconds())
            _log.warn(
                "{script} has {how} after {seconds:.1f} s",
                script=_describe(reported),
                how="ended" if reported.abort_error is None else "been aborted",
                seconds=scripting.seconds() - reported.since,
            )
        if run is not None and self._reported is None:
            self._reported = run
            self._serving.record(Event.SCRIPT_OVERDUE, self._seconds(), _describe(run))
            _log.warn(
                "{script} of client {address} has run for {seconds:.1f} s and has {written}; this node is not ready until it ends. "
                "To end it, {remedy}",
                script=_describe(run),
                address=run.caller.address if not run.caller.forwarded else "on another member",
                seconds=scripting.seconds() - run.since,
                written="written" if run.wrote else "not written",
                remedy=SCRIPT_REMEDY,
            )


def _describe(run: ScriptRun) -> str:
    kind = "script" if run.script.named else "function"
    return f"{kind} {run.script.name.decode(errors='replace')} in store {run.store.name}"
