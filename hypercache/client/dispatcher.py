"""The way of a client's requests: to the right server, to another one where that is needed, and to an end in time."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, DeferredList

from hypercache.client.command_info import Rules, as_bytes
from hypercache.client.connection import Argument, Connection, Request, pack
from hypercache.client.topology import redirection_in
from hypercache.errors import BusyError, CommandError, DeadlineError, LinkLostError, UnreachableError
from hypercache.limits import CLIENT_REQUESTS_MAX_COUNT, CLIENT_RETRY_FIRST_SECONDS, CLIENT_RETRY_MAX_SECONDS
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from hypercache.client.cluster import Cluster
    from hypercache.client.link import Link
    from hypercache.client.servers import Address

_TICKS: Final = 10
"""A request may take so many: to look at the clock for each would cost more than to hash its key."""
_SILENT_TICKS: Final = 5
_AT_ONCE: Final = 4
LATER: Final = ("TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN")
"""Errors of a server that has not run the command, and may do so in a moment."""


class Routed(Request):
    """A request that finds its way by itself, until its time is over."""

    dispatcher: Dispatcher
    arguments: tuple[Argument, ...]
    attempts = 0  # how often a server has sent it elsewhere, or asked for patience
    refusal: CommandError | None = None  # what one has said last

    @property
    def name(self) -> str:
        """What errors call it."""
        name = self.arguments[0]
        return name.decode("utf-8", "replace") if isinstance(name, bytes) else str(name)

    def slot(self) -> int:
        """Return the slot of its keys; -1 where it is of no single one."""
        request = as_bytes(self.arguments)
        return self.dispatcher.rules.find(request).slot_of(request)

    def may_repeat(self) -> bool:
        """Say whether it may be sent again when nobody knows whether it ran."""
        request = as_bytes(self.arguments)
        return self.dispatcher.rules.find(request).may_repeat(request, writes=self.dispatcher.repeat_writes)

    def go(self, connection: Connection) -> None:
        """Leave over a connection."""
        connection.send(self, pack(self.arguments))

    def refuse(self, error: CommandError) -> None:
        """Go elsewhere, or wait a moment, where the server says so."""
        if not self.dispatcher.follow(self, error):
            self.errback(error)

    def lose(self, error: LinkLostError) -> None:
        """Go again, where that does no harm."""
        if self.called:
            return
        if self.may_repeat():
            self.dispatcher.hold(self, 0.0)
        else:
            self.errback(LinkLostError(f"{error}; whether {self.name} ran is unknown"))


class Dispatcher:
    """Sends requests."""

    def __init__(
        self,
        cluster: Cluster,
        rules: Rules,
        clock: Any,
        timeout: float,
        run_at: Callable[[Address, Routed], Coroutine[Deferred[Any], Any, Any]],
        *,
        repeat_writes: bool,
    ) -> None:
        self.rules = rules
        self.repeat_writes = repeat_writes  # whether writes are sent again that leave the same behind when they run twice
        self._cluster = cluster
        self._clock = clock
        self._timeout = timeout  # the seconds that a request may take, all attempts together
        self._run_at = run_at  # runs a request at a server that the others do not know as the one for it yet
        self._held: deque[Routed] = deque()
        self._tick = 0
        self._beat: Any = None
        self._release: Any = None
        self._is_closed = False

    def submit(self, arguments: tuple[Argument, ...]) -> Deferred[Any]:
        """Send a command that needs a connection to nobody else's disadvantage."""
        request = Routed()
        request.dispatcher = self
        request.arguments = arguments
        request.born = self._tick
        if self._beat is None:
            self._start()
            if self._is_closed:
                request.errback(_closed())
                return request
        cluster = self._cluster
        link = cluster.door
        if cluster.is_divided:
            rule = self.rules.by_spelling.get(arguments[0])
            if rule is not None and rule.key and rule.key < len(arguments):
                key = arguments[rule.key]
                link = cluster.owners[slot_of(key if type(key) is bytes else str(key).encode())]
            elif (slot := request.slot()) >= 0:
                link = cluster.owners[slot]
        connection = link.connection
        if connection is not None and cluster.is_known:
            connection.send(request, pack(arguments))
        else:
            self.dispatch(request)
        return request

    def begin(self, request: Routed, arguments: tuple[Argument, ...]) -> Deferred[Any]:
        """Send a request of another kind."""
        request.dispatcher = self
        request.arguments = arguments
        request.born = self._tick
        self._start()
        self.dispatch(request)
        return request

    def dispatch(self, request: Routed) -> None:
        """Send a request to whoever can be reached, or keep it until somebody can."""
        if request.called:
            return
        if self._is_closed:
            request.errback(_closed())
            return
        cluster = self._cluster
        door = cluster.door
        slot = request.slot() if cluster.is_divided else -1
        for link in (cluster.owners[slot], door) if slot >= 0 else (door,):
            link.want()
            if link.connection is not None and cluster.is_known:
                request.go(link.connection)
                return
            if link.fault is None:
                # It may be there in a moment.
                break
        if self._is_hopeless(door):
            assert door.fault is not None
            request.errback(door.fault)
        elif len(self._held) >= CLIENT_REQUESTS_MAX_COUNT:
            request.errback(BusyError(f"{CLIENT_REQUESTS_MAX_COUNT:,} requests wait for a server already"))
        else:
            self._held.append(request)

    def hold(self, request: Routed, pause: float) -> None:
        """Keep a request, and try again after a pause in seconds."""
        self._held.append(request)
        if self._release is None and not self._is_closed:
            self._release = self._clock.callLater(pause, self.release)

    def follow(self, request: Routed, error: CommandError) -> bool:
        """Do as a server's error says; return whether there is something to be done."""
        kind = error.line.partition(" ")[0]
        if kind not in {"MOVED", "ASK", *LATER} or request.called:
            return False
        request.refusal = error
        request.attempts += 1
        pause = 0.0
        if kind in LATER or request.attempts > _AT_ONCE:
            self._cluster.refresh()
            pause = min(CLIENT_RETRY_MAX_SECONDS, CLIENT_RETRY_FIRST_SECONDS * 2 ** min(request.attempts, 10))
        if kind in LATER:
            self.hold(request, pause)
            return True
        slot, address = redirection_in(error.line, self._cluster.door.address)
        if kind == "ASK":
            Deferred.fromCoroutine(self._run_at(address, request)).addCallbacks(request.callback, request.errback)
            return True
        self._cluster.move(slot, address)
        self.hold(request, pause)
        return True

    async def finish(self) -> None:
        """Take no more requests; return when those that were sent are answered, or their time is over."""
        if self._held:
            # It finds its way behind them, or does not, as they do.
            await DeferredList([self.submit(("PING",))], consumeErrors=True)
        self._is_closed = True
        for timer in (self._beat, self._release):
            if timer is not None and timer.active():
                timer.cancel()
        self._beat = self._release = None
        self._fail_held(lambda _: True, lambda _: _closed())
        connections = [link.connection for link in self._cluster.links() if link.connection is not None]
        # Their answers come last.
        last = [connection.request("PING").addTimeout(self._timeout, self._clock) for connection in connections if len(connection)]
        await DeferredList(last, consumeErrors=True)

    def _is_hopeless(self, door: Link) -> bool:
        """Say whether requests are better off with an error than with waiting for a server."""
        if not door.rests:
            return False
        for_long = self._clock.seconds() - door.down_since > self._timeout
        return isinstance(door.fault, CommandError) or not door.was_made or for_long

    def release(self) -> None:
        """Send what was kept, in its order."""
        if self._release is not None and self._release.active():
            self._release.cancel()
        self._release = None
        held, self._held = self._held, deque()
        for request in held:
            self.dispatch(request)

    def _start(self) -> None:
        """Have time pass, while requests wait."""
        if self._beat is None and not self._is_closed:
            self._beat = self._clock.callLater(self._timeout / _TICKS, self._pass)

    def _pass(self) -> None:
        """Give up what has taken too long, and connections that nothing comes over."""
        self._beat = None
        self._tick += 1
        late = self._tick - _TICKS
        waits = False
        for link in list(self._cluster.links()):
            connection = link.connection
            if connection is None:
                continue
            connection.expire(late, self._overdue)
            waits = waits or len(connection) > 0
            if connection.silence == _SILENT_TICKS:
                # Others may know that it is dead.
                self._cluster.refresh()
            elif connection.silence > _TICKS:
                connection.close()
        self._fail_held(lambda request: request.born <= late, self._unreached)
        if waits or self._held:
            self._start()

    def _fail_held(self, which: Callable[[Routed], bool], error: Callable[[Routed], Exception]) -> None:
        held, self._held = self._held, deque()
        failed: list[Routed] = []
        for request in held:
            (failed if which(request) else self._held).append(request)
        for request in failed:
            if not request.called:
                request.errback(error(request))

    def _overdue(self) -> DeadlineError:
        return DeadlineError(f"no answer came within {self._timeout:g} s; whether the command ran is unknown")

    def _unreached(self, request: Routed) -> Exception:
        fault = request.refusal or self._cluster.door.fault
        return UnreachableError(f"{request.name} found no server within {self._timeout:g} s{f': {fault}' if fault else ''}")


def _closed() -> UnreachableError:
    return UnreachableError("the client is closed")
