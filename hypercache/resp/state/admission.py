"""The temporary conditions under which a node delays or refuses commands."""

from typing import TYPE_CHECKING

from hypercache.resp.lua.busy_primaries import BusyPrimaries
from hypercache.resp.state._command_memory import CommandMemory
from hypercache.resp.state._reply_limits import ReplyLimits
from hypercache.resp.state._write_watch import WriteWatch
from hypercache.resp.state.read_only import ReadOnlyStores

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import Throttle
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    _Wait = Callable[[Callable[[str | None], None]], None]


class CommandAdmission:
    """CLIENT PAUSE, throttled and refused writes, read-only stores and busy primaries. A change takes effect in both engines."""

    def __init__(self, server: ServerContext, clock: IReactorTime | None = None) -> None:
        self._server = server
        self._pause_until_ms = 0
        self._write_refusal = ""
        self.pause_writes_only = False  # whether CLIENT PAUSE affects only writes
        self.refuses_writes = False  # whether `write_refusal` is set; saves each write the call of a property
        # Returns the function that starts the wait of a command, while a starting member waits for the current users; else None.
        self.start_delay: Callable[[Session, Command], _Wait | None] | None = None
        self.read_only = ReadOnlyStores(server, clock)
        self.write_watch = WriteWatch(server, clock)
        self.busy_primaries = BusyPrimaries(server)
        self.reply_limits = ReplyLimits(server.choose_engine)
        self.memory = CommandMemory()
        self.throttle: Throttle | None = None  # None while no write has to wait
        self.throttled_count = 0  # the connections and forwarded messages that wait for it

    @property
    def pause_until_ms(self) -> int:
        """End of the CLIENT PAUSE in Unix milliseconds; 0 if not paused."""
        return self._pause_until_ms

    @pause_until_ms.setter
    def pause_until_ms(self, pause_until_ms: int) -> None:
        if bool(pause_until_ms) != bool(self._pause_until_ms):
            self._server.keyspace.keep_expired(kept=bool(pause_until_ms))
        self._pause_until_ms = pause_until_ms
        self._server.choose_engine()

    def pause(self, now_ms: int, timeout_ms: int, *, writes_only: bool) -> None:
        """Begin a CLIENT PAUSE. As in Redis, the stricter mode and the later end time win over those of a pause in force."""
        self.pause_writes_only = writes_only and (self.pause_writes_only or self._pause_until_ms <= now_ms)
        self.pause_until_ms = max(self._pause_until_ms, now_ms + timeout_ms)

    @property
    def write_refusal(self) -> str:
        """The error text for all local writes; empty if writes are allowed."""
        return self._write_refusal

    @write_refusal.setter
    def write_refusal(self, write_refusal: str) -> None:
        if write_refusal != self._write_refusal:
            self._write_refusal, self.refuses_writes = write_refusal, bool(write_refusal)
            self._server.choose_engine()

    def throttle_with(self, throttle: Throttle | None) -> None:
        """Set `throttle`. Only Python checks it, so the compiled core runs no commands while it is set."""
        if throttle is not self.throttle:
            self.throttle = throttle
            self._server.choose_engine()
