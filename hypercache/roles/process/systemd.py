"""systemd notifications: sd_notify(3) and sd_watchdog_enabled(3)."""

import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from hypercache.net.reactor.periodic import PeriodicTask
from hypercache.roles.process._limits import SERVICE_MANAGER_EXTEND_SECONDS

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime


class ServiceManager:
    """Sends notifications to the service manager, if there is one.

    ``NOTIFY_SOCKET`` in the environment gives the address, ``WATCHDOG_USEC`` the watchdog timeout, and ``WATCHDOG_PID`` the watched
    process.
    """

    def __init__(self, environment: Mapping[str, str], clock: IReactorTime) -> None:
        address = environment.get("NOTIFY_SOCKET", "")
        # A leading @ stands for the zero byte of an abstract socket name.
        self._address = "\0" + address[1:] if address.startswith("@") else address
        # Opened once, so that watchdog pings continue when the process runs out of descriptors.
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) if address else None
        watched = environment.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._silence = int(environment.get("WATCHDOG_USEC", "0")) / 1e6 if watched else 0.0
        self._alive = PeriodicTask(lambda: self.notify("WATCHDOG=1"), clock)
        self._busy = PeriodicTask(lambda: self.notify(f"EXTEND_TIMEOUT_USEC={int(2e6 * SERVICE_MANAGER_EXTEND_SECONDS)}"), clock)

    def notify(self, *assignments: str) -> None:
        """Send a notification. Errors are ignored."""
        if self._socket is not None:
            with suppress(OSError):
                self._socket.sendto("\n".join(assignments).encode(), socket.MSG_DONTWAIT, self._address)

    def starting(self) -> None:
        """Begin to extend the start timeout periodically, and to ping the watchdog."""
        if self._socket is not None:
            self._busy.start(SERVICE_MANAGER_EXTEND_SECONDS)
            if self._silence:
                self._alive.start(self._silence / 2)

    def ready(self) -> None:
        """Report readiness."""
        self._busy.stop()
        self.notify("READY=1")

    def stopping(self) -> None:
        """Report the stop, and begin to extend the stop timeout periodically."""
        self.notify("STOPPING=1")
        if self._socket is not None:
            self._busy.start(SERVICE_MANAGER_EXTEND_SECONDS)
