"""Process life cycle of a role: start (in the foreground, as a daemon or under systemd), reload and stop."""

import atexit
import os
import time
from contextlib import chdir, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.application.service import Service
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.config.pipes import PIPES
from hypercache.errors import ConfigurationError
from hypercache.persistence.identity import Removal
from hypercache.roles.process._limits import START_WATCHED_SECONDS
from hypercache.roles.process._removal import POD_VARIABLE, move_old_files, record_removal
from hypercache.roles.process.fatal_signals import log_fatal_signals
from hypercache.roles.process.huge_pages import use_huge_pages
from hypercache.roles.process.log_output import configure_log
from hypercache.roles.process.log_queue import LOG, exit_at_once
from hypercache.roles.process.ownership import DataDirectoryOwner
from hypercache.roles.process.signals import install_signal_handlers
from hypercache.roles.process.systemd import ServiceManager
from hypercache.roles.process.tuning import abort_start, exit_after_failure, keep_free_memory, tune_garbage_collection
from hypercache.roles.settings._password_files import PasswordFiles

if TYPE_CHECKING:
    from collections.abc import Callable, MutableMapping

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.roles.role import Role

_log = Logger()


class Launch(Service):
    """The twistd service that runs a role.

    A daemon's role is built after twistd forks, because threads and some kernel objects do not survive a fork. The parent waits a
    limited time for the start, so that the user sees start-up errors. The constructor raises ConfigurationError, PluginError or
    StorageError if the role cannot be built. A daemon reports these errors later.
    """

    def __init__(
        self,
        make: Callable[[Settings], Role],
        settings: Settings,
        read: Callable[[], Settings],
        reactor: IReactor,
        twistd: MutableMapping[str, Any] | None,
        watches_passwords: bool = True,  # False for a worker, which gets them from its supervisor
    ) -> None:
        self._watches_passwords = watches_passwords
        self._password_files: PasswordFiles | None = None
        self._make = make
        self._read = read  # rereads the settings; raises ConfigurationError if they are invalid
        self._reactor = reactor
        # twistd's options; empty if something else runs the service.
        self._twistd = twistd = twistd or {}
        self._settings = settings
        self._serves = False
        self._directory = Path.cwd()
        self._forks = not twistd.get("nodaemon", True)
        # Descriptors to which the result of the start is reported: the terminal and twistd's status pipe.
        self._terminal = self._status_pipe = -1
        self._timeout: Any = None
        self._role: Role | None = None
        self._start_failure: Failure | None = None
        self._owner: DataDirectoryOwner | None = None
        if twistd.get("uid") and os.geteuid() == 0:
            self._owner = DataDirectoryOwner(Path(settings.node.data_dir), twistd["uid"], twistd.get("gid"))
        if self._forks:
            with suppress(OSError):
                self._terminal = os.dup(2)
        else:
            self._role = self._make_role()

    def _make_role(self) -> Role:
        move_old_files(Path(self._settings.node.data_dir))
        role = self._make(self._settings)
        if self._owner is not None:
            self._owner.transfer()
        return role

    def setServiceParent(self, parent: Any) -> None:
        """Join the application, and set up its log."""
        super().setServiceParent(parent)
        configure_log(self._settings.log, self._twistd, parent)

    def privilegedStartService(self) -> None:
        """Build the role if this is a daemon."""
        log_fatal_signals(self._twistd, self._directory)
        LOG.start()
        if self._forks:
            try:
                # twistd may have changed directory. Paths in the settings are relative to the original one.
                with chdir(self._directory):
                    self._role = self._make_role()
            except Exception:  # noqa: BLE001 - reported by startService
                self._start_failure = Failure()

    def startService(self) -> None:
        """Start the role."""
        super().startService()
        PIPES.may_wait = False
        self._manager = ServiceManager(os.environ, self._reactor)
        self._manager.starting()
        if self._forks:
            # Take over the status pipe, or twistd would report success now.
            self._status_pipe, self._twistd["statusPipe"] = self._twistd.get("statusPipe") or -1, None
            self._timeout = self._reactor.callLater(START_WATCHED_SECONDS, self._report_start, "")
        install_signal_handlers(self._reactor, self._reload)
        if self._role is not None:
            self._role.on_removed.subscribe(self._stop_after_removal)
            self._role.on_failure.subscribe(lambda: exit_after_failure(self._reactor))
            self._watch_passwords()
            self._role.startService()
            self._role.started.addCallbacks(lambda _: self._has_started(), self._cannot_start)
            self._role.ready.addCallback(lambda _: self._is_ready())
        elif self._start_failure is not None:
            self._cannot_start(self._start_failure)

    def stopService(self) -> Deferred[Any]:
        """Stop the role gracefully."""
        self._manager.stopping()
        PIPES.may_wait = True
        if self._password_files is not None:
            self._password_files.stop()
        stopping: Deferred[Any] = maybeDeferred(self._role.stopService) if self._role is not None else succeed(None)
        return stopping.addCallback(lambda _: super(Launch, self).stopService())

    def _has_started(self) -> None:
        """Tune the process for serving."""
        tune_garbage_collection()
        keep_free_memory()
        use_huge_pages()

    def _is_ready(self) -> None:
        """Notify the service manager and twistd."""
        self._cancel_timeout()
        self._serves = True
        self._manager.ready()
        self._report_start("")

    def _stop_after_removal(self) -> None:
        """Stop at the role's request. A start that a removal prevents has failed."""
        assert self._role is not None, "it has asked to stop"
        removal, node, pod = self._role.identity.removal, self._role.settings.node, os.environ.get(POD_VARIABLE)
        if removal is not None and pod and node.replace_former_self:
            record_removal(self._directory / node.data_dir, removal, pod)
        if removal is Removal.AT_START:
            # As in `abort_start`.
            atexit.register(exit_at_once, 1)
        self._reactor.callLater(0, self._reactor.stop)

    def _cannot_start(self, failure: Failure) -> None:
        """Log the error and exit."""
        self._cancel_timeout()
        error = abort_start(self._reactor, failure)
        self._manager.notify(f"STATUS={error}")
        # Report at exit, when the ports are closed and the pid file is removed.
        atexit.register(self._report_start, error)

    def _cancel_timeout(self) -> None:
        if self._timeout is not None and self._timeout.active():
            self._timeout.cancel()

    def _report_start(self, error: str) -> None:
        terminal, status_pipe = self._terminal, self._status_pipe
        self._terminal = self._status_pipe = -1
        with suppress(OSError):
            if terminal >= 0:
                os.write(terminal, f"hypercache: {error}\n".encode() if error else b"")
                os.close(terminal)
            if status_pipe >= 0:
                os.write(status_pipe, b"1 it cannot start" if error else b"0")
                os.close(status_pipe)

    def _watch_passwords(self) -> None:
        if self._password_files is not None:
            self._password_files.stop()
        if self._watches_passwords and self._role is not None and self._role.client_factory is not None:
            self._password_files = PasswordFiles(self._settings.resp, self._directory, self._reactor, self._use_passwords)
            self._password_files.start()

    def _use_passwords(self, password: str, second: str) -> None:
        assert self._role is not None, "it has started"
        before = self._settings
        self._settings = replace(before, resp=replace(before.resp, password=password, second_password=second))
        with chdir(self._directory):
            self._role.reload(before, self._settings)

    def _reload(self) -> None:
        """Reload the settings, keys and certificates that can change at run time."""
        if self._serves:
            self._manager.notify("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")
        assert self._role is not None, "it has started"
        try:
            with chdir(self._directory):
                settings = self._read()
                self._role.reload(self._settings, settings)
            self._settings = settings
            self._watch_passwords()
        except ConfigurationError as error:
            _log.error("keeping the current settings: {reason}", reason=error)
            self._role.record_invalid_reload()
        if self._serves:
            self._manager.ready()
