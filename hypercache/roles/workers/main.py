"""The life cycle of a worker's process."""

import ctypes
import signal
import socket
import sys
from typing import Final

from twisted.logger import Logger, globalLogBeginner, globalLogPublisher

from hypercache.config.pipes import PIPES
from hypercache.errors import ConfigurationError, PluginError, StorageError
from hypercache.net.reactor.epoll import epoll_reactor
from hypercache.net.reactor.interfaces import installed_reactor
from hypercache.net.tracing import mark_traced
from hypercache.roles.process.launch import Launch
from hypercache.roles.process.log_output import json_observer
from hypercache.roles.process.tuning import gc_paused, stop_once, use_monotonic_clock
from hypercache.roles.workers.assignment import CHANNEL_DESCRIPTOR, HANDOVER_DESCRIPTOR, REMOVED_STATUS, Assignment, from_text
from hypercache.roles.workers.worker import WorkerService

_log = Logger()
_SET_PARENT_DEATH_SIGNAL: Final = 1


def run_worker() -> int:
    """Run the worker that standard input describes, and return its exit status."""
    # A killed proxy must free its ports and directories at once.
    ctypes.CDLL(None).prctl(_SET_PARENT_DEATH_SIGNAL, signal.SIGKILL)
    assignment = from_text(sys.stdin.read(), Assignment)
    PIPES.delivered, PIPES.may_wait = assignment.piped, False
    settings, reactor = assignment.settings, installed_reactor()
    globalLogPublisher.addObserver(mark_traced)
    globalLogBeginner.beginLoggingTo([json_observer(sys.stdout, settings.log)])
    use_monotonic_clock(reactor)
    stop_once(reactor)
    control, handover = (socket.socket(fileno=each) for each in (CHANNEL_DESCRIPTOR, HANDOVER_DESCRIPTOR))
    for each in (control, handover):
        each.set_inheritable(False)

    try:
        with gc_paused():
            worker = WorkerService(assignment, control, handover, epoll_reactor(reactor, alone=True))
    except (ConfigurationError, PluginError, StorageError) as error:
        _log.critical("cannot start: {reason}", reason=error)
        return 1
    # New settings come from the supervisor. SIGHUP to a worker only reloads its keys and certificates.
    launch = Launch(lambda _: worker, settings, lambda: settings, reactor, None, watches_passwords=False)
    launch.privilegedStartService()
    launch.startService()
    reactor.addSystemEventTrigger("before", "shutdown", launch.stopService)
    reactor.run()
    return REMOVED_STATUS if worker.was_removed else 0
