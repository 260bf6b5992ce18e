"""Handling of a running script at shutdown: the node keeps all of the script's writes or none."""

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from hypercache.limits import SCRIPT_SLICE_SECONDS

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.resp import ServerContext

_log = Logger()


async def finish_script(server: ServerContext, changes: Changes, clock: IReactorTime, timeout: float) -> None:
    """Wait up to ``timeout`` seconds for the running script or transaction, then abandon it (`ScriptScheduler.abandoned`).

    Its writes cannot be undone in memory. So after that no change is logged or replicated, and no snapshot may be taken.
    """
    scheduler = server.scheduler
    if not scheduler.suspended or scheduler.abandoned:
        return
    if not server.scripting.stop() and timeout:
        _log.info("waiting up to {timeout:.0f} s for the running script to finish", timeout=timeout)
    ended: Deferred[None] = Deferred()
    scheduler.after(lambda: ended.callback(None))
    # A script that was told to end needs one more time slice.
    await ended.addTimeout(max(timeout, SCRIPT_SLICE_SECONDS), clock, lambda *_: _abandon(server, changes))


def _abandon(server: ServerContext, changes: Changes) -> None:
    _log.warn("the running script has not finished: none of its writes are kept, and no snapshot is taken at this stop")
    server.scheduler.abandon()
    changes.close()
    for client in server.clients:
        client.abort()
