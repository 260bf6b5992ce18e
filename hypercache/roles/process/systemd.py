"""What a service manager hears of the process: sd_notify(3) and sd_watchdog_enabled(3) of systemd."""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from hypercache.limits import MANAGER_PATIENCE_SECONDS
from hypercache.net.reactor.periodic import PeriodicTask


class ServiceManager:
    """Who has started the process and watches over it, where somebody does.

    ``NOTIFY_SOCKET`` in its environment says where to tell, ``WATCHDOG_USEC`` how often, ``WATCHDOG_PID`` who.
    """

    def __init__(self, environment: Mapping[str, str], clock: Any) -> None:
        address = environment.get("NOTIFY_SOCKET", "")
        # An abstract socket's name begins with a zero byte, and is written with an @.
        self._address = "\0" + address[1:] if address.startswith("@") else address
        # Opened once: the watchdog must hear of this process though it may open no file just now.
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) if address else None
        watched = environment.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        self._silence = int(environment.get("WATCHDOG_USEC", "0")) / 1e6 if watched else 0.0
        self._alive = PeriodicTask(lambda: self.tell("WATCHDOG=1"), clock)
        self._busy = PeriodicTask(lambda: self.tell(f"EXTEND_TIMEOUT_USEC={int(2e6 * MANAGER_PATIENCE_SECONDS)}"), clock)

    def tell(self, *assignments: str) -> None:
        """Send assignments; a manager that does not listen is none of a node's troubles."""
        if self._socket is not None:
            with suppress(OSError):
                self._socket.sendto("\n".join(assignments).encode(), socket.MSG_DONTWAIT, self._address)

    def starting(self) -> None:
        """Say that the start goes on, however long it takes, and that this process lives."""
        if self._socket is not None:
            self._busy.start(MANAGER_PATIENCE_SECONDS)
            if self._silence:
                self._alive.start(self._silence / 2)

    def ready(self) -> None:
        """Say that the process serves."""
        self._busy.stop()
        self.tell("READY=1")

    def stopping(self) -> None:
        """Say that the process ends, and then that this goes on."""
        self.tell("STOPPING=1")
        if self._socket is not None:
            self._busy.start(MANAGER_PATIENCE_SECONDS)
