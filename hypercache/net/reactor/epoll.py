"""Reactor wrapper that serves all TCP and Unix sockets of a node from its own epoll instance.

Twisted calls each ready socket inside a logging context, and defers each write to the next iteration at the cost of two
``epoll_ctl`` calls. Without pipelining, that is half the cost of a request. `EpollReactor` registers its own epoll descriptor as a
single reader of the wrapped reactor, and serves all ready sockets in one tight loop. `DirectServer` and `DirectClient` write
directly if nothing is queued.

Zero-delay calls scheduled during an iteration, and calls from other threads, run within the same iteration. Each would otherwise
cost an iteration of the wrapped reactor and its system calls. Buffering, producers, TLS and closing remain Twisted's.
"""

import math
import os
import select
import socket
import threading
import time
from collections import deque
from socket import AF_UNIX
from typing import TYPE_CHECKING, Any, Final, cast

from twisted.internet import tcp, unix
from twisted.internet.base import DelayedCall
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IHalfCloseableDescriptor, IReactorFDSet, IReadDescriptor
from twisted.internet.main import CONNECTION_DONE
from twisted.internet.posixbase import PosixReactorBase
from twisted.logger import Logger
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure
from zope.interface import directlyProvides, implementer, providedBy

from hypercache._tasks import TaskScheduler
from hypercache.core._compiled import EventLoop
from hypercache.listeners import Listeners
from hypercache.net._limits import LOOP_FAILURES_MAX_COUNT
from hypercache.net.reactor._connection_pace import paced
from hypercache.net.reactor._loop_monitor import LoopMonitor
from hypercache.net.reactor._socket_wait import seconds_since_data
from hypercache.net.reactor.direct_send import DirectConnector, DirectSend
from hypercache.net.reactor.idle import IdleDetector
from hypercache.net.reactor.twisted_internals import check_internals, internal_readers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.internet.interfaces import IConnector, IDelayedCall, IListeningPort
    from twisted.internet.protocol import ClientFactory, ServerFactory

    from hypercache.net.reactor.interfaces import IReactor

NESTED_CALLS_MAX_COUNT: Final = 4
"""The maximum depth of nested zero-delay calls in one iteration. Deeper calls run in the next one."""
NESTED_CALLS_SECONDS: Final = 0.003
"""So do those after this time."""
FREQUENT_REQUESTS_SECONDS: Final = 0.005
"""While requests arrive at shorter intervals than this, the loop waits for the next one itself.

One iteration of the wrapped reactor costs as much as 5 requests.
"""
SHARED_ITERATION_SECONDS: Final = 0.0002
"""How long the loop may keep the thread if the wrapped reactor has, or may have, work that the loop cannot see."""
LONG_ITERATION_SECONDS: Final = 0.1
"""The maximum length of an iteration if the wrapped reactor has no sockets of its own.

A timeout shorter than the kernel's next tick makes the kernel reprogram its timer for each wait, which costs 20% of a request.
"""
SLOW_ITERATION_SECONDS: Final = 0.01
"""After an iteration of this length, the sockets of `EpollReactor.read_urgently` are read."""
_ACCEPTED_MAX_COUNT: Final = 32
"""The maximum number of connections that a port accepts per iteration."""
_CHECKED_MAX_COUNT: Final = 4
"""The maximum number of ready sockets whose waiting time is checked. epoll reports the earliest first."""

_POSIX: Final[Any] = PosixReactorBase

_log = Logger()


class DirectServer(DirectSend, tcp.Server):
    """The server side of a `DirectSend` TCP connection."""

    is_opening = True


class DirectUnixServer(DirectSend, unix.Server):
    """The server side of a `DirectSend` Unix connection, which can also pass file descriptors."""

    def doRead(self) -> ConnectionDone | ConnectionLost | None:  # type: ignore[override]
        """Read data and descriptors once. Return the reason if the connection has ended."""
        why: ConnectionDone | ConnectionLost | None = unix.Server.doRead(self)
        return self._read_error if isinstance(why, ConnectionLost) else why

    def sendFileDescriptor(self, fileno: int) -> None:
        """Queue a descriptor. Only Twisted's own write path sends it."""
        self._stop_direct_sends()
        super().sendFileDescriptor(fileno)


class DirectPort(tcp.Port):
    """A listening port whose connections are `DirectServer`s."""

    transport = DirectServer

    def createInternetSocket(self) -> socket.socket:
        """Return the socket. On ``[::]`` it accepts IPv4 too, regardless of ``net.ipv6.bindv6only``."""
        created: socket.socket = super().createInternetSocket()
        if created.family == socket.AF_INET6:
            created.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        return created

    def doRead(self) -> None:
        """Accept a limited batch. A rejected client holds a descriptor until the next iteration, so some must stay free.

        A factory whose connections are expensive to begin sets a lower limit in ``accepted_max_count``.
        """
        self.numberAccepts = min(self.numberAccepts, getattr(self.factory, "accepted_max_count", _ACCEPTED_MAX_COUNT))
        super().doRead()


@implementer(IReactorFDSet, IReadDescriptor)
class EpollReactor:
    """Reactor wrapper with its own epoll loop. Calls that it does not implement go to the wrapped reactor.

    Args:
        alone: whether the process runs nothing but this role. While requests keep coming and the wrapped reactor has no sockets of
            its own, the loop then keeps the thread until the next timer is due.

    Attributes:
        ends_turns: zero-delay calls scheduled while sockets are served run at the end of the same iteration.
        alone: see the argument.
        began: the reactor time of construction.
        rest: the idle detector. Any read may end the idle state.
        event_loop: the compiled event loop, which serves the connections registered with it.
        loop_monitor: times the cycles. They include the wrapped reactor's timers only if the process runs nothing but this role.
        task_scheduler: runs the slices of background work.
        on_failure: called if the loop fails permanently, before it closes all its sockets.
    """

    ends_turns = True

    def __init__(self, reactor: IReactor, *, alone: bool = False) -> None:
        check_internals(reactor)
        self._reactor = reactor
        self.alone = alone
        # Bound here because it is called per request, and `__getattr__` would dominate the cost of the call.
        self.seconds: Callable[[], float] = reactor.seconds
        self.began = self.seconds()
        self.rest = IdleDetector(reactor)
        self._epoll = select.epoll()
        # The wrapped reactor's internal readers; None if the loop must never keep the thread for long.
        self._internal = internal_readers(reactor) if alone else None
        self._is_shared = self._internal is None
        fd = self._epoll.fileno()
        self.event_loop = EventLoop(fd) if self._is_shared else EventLoop(fd, FREQUENT_REQUESTS_SECONDS, LONG_ITERATION_SECONDS)
        self.loop_monitor = LoopMonitor()
        self._cycles = self.loop_monitor.clock
        self.event_loop.cycles = self._cycles
        self.task_scheduler = TaskScheduler(cast("IReactor", self), time.perf_counter)
        self.on_failure: Listeners[[]] = Listeners()
        # Consecutive iterations that ended with an exception.
        self._failures = 0
        self._has_failed = False
        self._masks: dict[int, int] = {}
        self._sockets: dict[int, Any] = {}
        self._fds: dict[Any, int] = {}
        # Descriptors that were unregistered during this iteration.
        self._closed: set[int] = set()
        self._urgent: dict[DirectSend, Callable[[], bool]] = {}
        self._serving = False
        self._timers_due_at = math.inf
        # The function of `call_while_busy`, and when it is due.
        self._busy_call: Callable[[], object] = tuple
        self._busy_call_at = math.inf
        # Zero-delay calls to run at the end of this iteration.
        self._soon_calls: list[DelayedCall] = []
        # Calls from other threads. A thread that finds `_woken` unset wakes the loop.
        self._thread_calls: deque[tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]] = deque()
        self._woken = False
        self._close_lock = threading.Lock()
        self._waker = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._epoll.register(self._waker, select.EPOLLIN)
        if self._internal is not None:
            # Waking the wrapped reactor must also end an iteration of this loop.
            self._epoll.register(reactor.waker.fileno(), select.EPOLLIN)  # type: ignore[attr-defined]
            self._run_timers = reactor.runUntilCurrent  # type: ignore[attr-defined]
            vars(reactor)["runUntilCurrent"] = self._run_timers_timed
            self._cycles.on_wake = self._on_wake
        # Endpoints check which interfaces the reactor provides.
        directlyProvides(self, providedBy(reactor))
        reactor.addReader(self)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def listenTCP(self, port: int, factory: ServerFactory, backlog: int = 50, interface: str = "") -> IListeningPort:
        """Listen on a TCP port, with `DirectServer` transports."""
        listening = DirectPort(port, factory, max(backlog, 511), interface, self)
        listening.startListening()
        return listening

    def listenSSL(
        self,
        port: int,
        factory: ServerFactory,
        contextFactory: Any,  # noqa: N803 - IReactorSSL's name
        backlog: int = 50,
        interface: str = "",
    ) -> IListeningPort:
        """Listen on a TCP port, with TLS over `DirectServer` transports."""
        wrapped: Any = TLSMemoryBIOFactory(contextFactory, False, factory)
        return self.listenTCP(port, wrapped, backlog, interface)

    def connectTCP(
        self,
        host: str,
        port: int,
        factory: ClientFactory[Any],
        timeout: float = 30,
        bindAddress: Any = None,  # noqa: N803 - IReactorTCP's name
    ) -> IConnector:
        """Connect with a `DirectClient` transport."""
        connector = DirectConnector(host, port, factory, timeout, bindAddress, self)
        connector.connect()
        return connector

    def connectSSL(
        self,
        host: str,
        port: int,
        factory: ClientFactory[Any],
        contextFactory: Any,  # noqa: N803 - IReactorSSL's name
        timeout: float = 30,
        bindAddress: Any = None,  # noqa: N803 - IReactorSSL's name
    ) -> IConnector:
        """Connect with TLS over a `DirectClient` transport."""
        wrapped: Any = TLSMemoryBIOFactory(contextFactory, True, factory)
        return self.connectTCP(host, port, wrapped, timeout, bindAddress)

    # IReactorUNIX, IReactorSocket. Twisted's own methods register the sockets with the reactor that they are given as `self`.

    def listenUNIX(self, address: str, factory: ServerFactory, backlog: int = 50, mode: int = 0o666, wantPID: bool = False) -> Any:  # noqa: N803 - IReactorUNIX's signature
        """Listen on a Unix socket, with `DirectUnixServer` transports."""
        return _with_direct_transports(_POSIX.listenUNIX(self, address, factory, max(backlog, 511), mode, wantPID))

    def connectUNIX(self, *args: Any, **kw: Any) -> Any:
        """Connect to a Unix socket, with a transport that this loop serves."""
        return _POSIX.connectUNIX(self, *args, **kw)

    def adoptStreamPort(self, *args: Any, **kw: Any) -> Any:
        """Listen on an inherited socket (systemd socket activation), with `DirectSend` transports."""
        return _with_direct_transports(_POSIX.adoptStreamPort(self, *args, **kw))

    def adoptStreamConnection(self, fileDescriptor: int, addressFamily: int, factory: ServerFactory) -> Any:  # noqa: N803 - IReactorSocket's names
        """Serve a connected socket, with a `DirectSend` transport. One of the wrapped reactor would shorten all iterations."""
        if addressFamily == AF_UNIX:
            return DirectUnixServer._fromConnectedSocket(fileDescriptor, factory, self)
        return DirectServer._fromConnectedSocket(fileDescriptor, addressFamily, factory, self)

    # IReactorTime, IReactorFromThreads

    def callLater(self, delay: float, callable: Callable[..., Any], *args: object, **kw: object) -> IDelayedCall:  # noqa: A002
        """Schedule a call. During an iteration, a zero-delay call runs at the end of that iteration."""
        if self._serving and delay < LONG_ITERATION_SECONDS:
            self.event_loop.end_within(delay)
        if delay or not self._serving:
            later: IDelayedCall = self._reactor.callLater(delay, callable, *args, **kw)
            return later
        seconds = self._reactor.seconds
        call = DelayedCall(seconds(), callable, args, kw, _nothing, self._rearm, seconds)
        self._soon_calls.append(call)
        return call

    def call_after_round(self, function: Callable[[], object]) -> None:
        """Like a zero-delay call, but it runs when each ready socket has been read once, and the compiled loop then goes on."""
        if not self.event_loop.call_after_round(function):
            self.callLater(0, function)

    def call_while_busy(self, delay: float, function: Callable[[], None]) -> None:
        """Call a function after the first iteration that ends after a delay, in place of any earlier such call.

        Unlike a timer, this neither wakes an idle process nor shortens the waits of a busy one.
        """
        self._busy_call, self._busy_call_at = function, self.seconds() + delay
        self.event_loop.yield_ns = int(delay * 1e9)

    def _run_busy_call(self) -> None:
        if self.seconds() >= self._busy_call_at:
            self._busy_call_at = math.inf
            self._busy_call()

    def callFromThread(self, callable: Callable[..., Any], *args: object, **kw: object) -> None:  # noqa: A002
        """Schedule a call from another thread."""
        if self._epoll.closed:
            self._reactor.callFromThread(callable, *args, **kw)
            return
        self._thread_calls.append((callable, args, kw))
        if not self._woken:
            self._woken = True
            with self._close_lock:
                # After closing, the descriptor number may belong to another file.
                if not self._epoll.closed:
                    os.eventfd_write(self._waker, 1)

    # IReactorFDSet

    def addReader(self, reader: Any) -> None:
        """Watch a socket for readability."""
        self._watch(reader, select.EPOLLIN)

    def addWriter(self, writer: Any) -> None:
        """Watch a socket for writability."""
        self._watch(writer, select.EPOLLOUT)

    def removeReader(self, reader: Any) -> None:
        """Stop watching a socket for readability."""
        self._unwatch(reader, select.EPOLLIN)

    def removeWriter(self, writer: Any) -> None:
        """Stop watching a socket for writability."""
        self._unwatch(writer, select.EPOLLOUT)

    def removeAll(self) -> list[Any]:
        """Unregister all sockets and return them."""
        sockets = list(self._fds)
        for selectable in sockets:
            self._unwatch(selectable, select.EPOLLIN | select.EPOLLOUT)
        return sockets

    def getReaders(self) -> list[Any]:
        """Return the sockets that are watched for readability."""
        return [selectable for selectable, fd in self._fds.items() if self._masks[fd] & select.EPOLLIN]

    def getWriters(self) -> list[Any]:
        """Return the sockets that are watched for writability."""
        return [selectable for selectable, fd in self._fds.items() if self._masks[fd] & select.EPOLLOUT]

    # IReadDescriptor, called by the wrapped reactor

    def fileno(self) -> int:
        """Return the epoll descriptor."""
        return -1 if self._epoll.closed else self._epoll.fileno()

    def logPrefix(self) -> str:
        """Return the prefix for log lines."""
        return "EpollReactor"

    def connectionLost(self, reason: Failure) -> None:
        """Close all sockets, because the wrapped reactor is stopping or `doRead` has failed permanently."""
        if self._has_failed:
            self.on_failure()
        self.loop_monitor.stop()
        if self._internal is not None:
            vars(self._reactor)["runUntilCurrent"] = self._run_timers
            self._cycles.on_wake = None
        for selectable in self.removeAll():
            _notify_lost(selectable, reason)
        with self._close_lock:
            self._epoll.close()
            os.close(self._waker)
        while self._thread_calls:
            function, args, kw = self._thread_calls.popleft()
            self._reactor.callFromThread(function, *args, **kw)

    def end(self) -> None:
        """Shut this loop down, leaving the wrapped reactor running."""
        self._reactor.removeReader(self)
        self.connectionLost(Failure(CONNECTION_DONE))

    def doRead(self) -> None:
        """Serve the ready sockets, and recover from an exception that no connection has handled.

        If recovery fails, or after `LOOP_FAILURES_MAX_COUNT` consecutive failures, this raises, and the wrapped reactor calls
        `connectionLost`.
        """
        try:
            self._iterate()
        except BaseException as error:
            self._serving = False
            self._failures += 1
            # It stays set if the recovery raises, too.
            self._has_failed = True
            self._reschedule_soon_calls()
            if self._failures >= LOOP_FAILURES_MAX_COUNT:
                raise
            _log.failure("an iteration of the event loop failed; continuing")
            self.event_loop.recover(error)
            self._has_failed = False
        else:
            self._failures = 0
        if self._internal is None:
            self._cycles.end()

    def _run_timers_timed(self) -> None:
        """Run the wrapped reactor's timers. They are the last work before its poll, so they continue the cycle of `doRead`."""
        self._cycles.begin()
        try:
            self._run_timers()
            self._run_busy_call()
        finally:
            timeout = self._reactor.timeout()  # type: ignore[attr-defined]
            self._timers_due_at = math.inf if timeout is None else self.seconds() + timeout
            self._cycles.end()

    def _on_wake(self, slept_ns: int) -> None:
        """Report for how long a timer or a request was due while the loop slept."""
        waits = [self.seconds() - self._timers_due_at]
        for fd, event in self._epoll.poll(0, _CHECKED_MAX_COUNT):
            if event & select.EPOLLIN and isinstance(each := self._sockets.get(fd), DirectSend):
                waits.append(seconds_since_data(each.socket))
        self.loop_monitor.note_late_wake(min(slept_ns / 1e9, max(waits)))

    def _iterate(self) -> None:
        """Run one iteration, and more while requests keep coming and the wrapped reactor has no work."""
        event_loop = self.event_loop
        self._run_iteration()
        if self._internal is None:
            return
        while event_loop.is_busy and not self._epoll.closed:
            self._is_shared = not self._is_only_reader()
            if self._is_shared:
                break
            timeout = self._reactor.timeout()  # type: ignore[attr-defined]
            if timeout is not None and timeout <= 0:
                break
            self._run_iteration(LONG_ITERATION_SECONDS if timeout is None else min(timeout, LONG_ITERATION_SECONDS))

    def _is_only_reader(self) -> bool:
        """Return whether the wrapped reactor watches only this loop and its own internal readers."""
        if self._internal is None or self._reactor.getWriters():
            return False
        return len(self._reactor.getReaders()) <= len(self._internal) + 1

    def _run_iteration(self, seconds: float = 0.0) -> None:
        """Run one iteration: serve ready sockets, waiting up to ``seconds``, then run the zero-delay calls."""
        self._serving = True
        began = self.seconds()
        self._serve(seconds)
        if self._urgent and self.seconds() - began > SLOW_ITERATION_SECONDS:
            self._read_urgent()
        if self._soon_calls:
            self._run_soon_calls()
        self._serving = False
        if self._soon_calls:
            self._reschedule_soon_calls()
        if self.rest.is_on:
            self.rest.poll()
        self._run_busy_call()

    def _run_soon_calls(self) -> None:
        end = self.seconds() + NESTED_CALLS_SECONDS
        for _ in range(NESTED_CALLS_MAX_COUNT):
            calls, self._soon_calls = self._soon_calls, []
            for call in calls:
                self._run(call)
            if not self._soon_calls or self.seconds() >= end:
                break

    def _reschedule_soon_calls(self) -> None:
        calls, self._soon_calls = self._soon_calls, []
        for call in calls:
            self._rearm(call)

    def read_urgently(self, socket: DirectSend, is_overdue: Callable[[], bool]) -> None:
        """Read a socket after each slow iteration in which it is overdue. epoll reports it after all that were ready earlier."""
        self._urgent = {each: check for each, check in self._urgent.items() if each.connected} | {socket: is_overdue}

    def _read_urgent(self) -> None:
        fds = [self._fds[each] for each, is_overdue in self._urgent.items() if each in self._fds and is_overdue()]
        self._handle([(fd, select.EPOLLIN) for fd in fds if self._masks[fd] & select.EPOLLIN])

    def _serve(self, seconds: float) -> None:
        self._closed.clear()
        if seconds:
            events = self.event_loop.serve(seconds, waits=True)
        else:
            events = self.event_loop.serve(SHARED_ITERATION_SECONDS) if self._is_shared else self.event_loop.serve()
        if events:
            self._handle(paced(events, self._sockets, self.seconds))

    def _handle(self, events: Iterable[tuple[int, int]]) -> None:
        sockets: dict[int, Any] = self._sockets
        closed = self._closed
        for fd, event in events:
            # The socket may have been closed since the poll, and its descriptor may even have been reused.
            selectable = sockets.get(fd)
            if selectable is None or (closed and fd in closed):
                if fd == self._waker:
                    self._run_thread_calls()
                elif selectable is None:
                    # This may be the wrapped reactor's waker, so return control to it.
                    self.event_loop.is_busy = False
                continue
            why: Any = None
            reading = False
            try:
                if event & select.EPOLLIN:
                    why = selectable.doRead()
                    reading = bool(why)
                if not why and event & select.EPOLLOUT and fd not in closed:
                    why = selectable.doWrite()
                # Otherwise the read or the write has got the error.
                if event & (select.EPOLLHUP | select.EPOLLERR) and not event & (select.EPOLLIN | select.EPOLLOUT):
                    why = ConnectionLost()
            except BaseException as error:  # noqa: BLE001 - an error on one connection must not affect the others
                _log.failure("a connection failed")
                why = error
            if why:
                self._disconnect(selectable, why, reading=reading)

    def _disconnect(self, selectable: Any, why: BaseException, *, reading: bool) -> None:
        self.removeReader(selectable)
        reason = Failure(why)
        # Half-close by the peer. After a write, ConnectionDone would instead mean that this side has finished.
        if reading and isinstance(why, ConnectionDone) and IHalfCloseableDescriptor.providedBy(selectable):
            try:
                selectable.readConnectionLost(reason)
            except BaseException as error:  # noqa: BLE001 - see above
                _log.failure("a connection failed")
                reason = Failure(error)
            else:
                return
        self.removeWriter(selectable)
        _notify_lost(selectable, reason)

    def _run_thread_calls(self) -> None:
        """Run the calls that other threads have queued so far."""
        # Read the eventfd before clearing the flag. Otherwise the read could consume the wake-up for a later call.
        os.eventfd_read(self._waker)
        self._woken = False
        calls = self._thread_calls
        for _ in range(len(calls)):
            function, args, kw = calls.popleft()
            try:
                function(*args, **kw)
            except BaseException:  # noqa: BLE001 - one failing call must not affect the others
                _log.failure("a call from another thread failed")

    def _run(self, call: DelayedCall) -> None:
        if call.cancelled or call.called:
            return
        if call.delayed_time > 0:
            call.activate_delay()
            self._rearm(call)
            return
        call.called = 1
        try:
            call.func(*call.args, **call.kw)
        except BaseException:  # noqa: BLE001 - one failing call must not affect the others
            _log.failure("a delayed call failed")

    def _rearm(self, call: DelayedCall) -> None:
        """Move a zero-delay call to the wrapped reactor, because it was rescheduled or did not fit in the iteration."""
        self._reactor.callLater(max(0.0, call.time - self._reactor.seconds()), self._run, call)

    def _watch(self, selectable: Any, bit: int) -> None:
        fd = selectable.fileno()
        mask = self._masks.get(fd)
        if mask is None:
            self._epoll.register(fd, _events_of(bit))
            self._masks[fd] = bit
            self._sockets[fd] = selectable
            self._fds[selectable] = fd
        elif not mask & bit:
            self._masks[fd] = mask | bit
            self._epoll.modify(fd, _events_of(mask | bit))

    def _unwatch(self, selectable: Any, bit: int) -> None:
        # Look up by object, because a closed socket no longer has a descriptor.
        fd = self._fds.get(selectable)
        if fd is None:
            return
        if bit & select.EPOLLIN:
            # First, because flushing its buffered replies may register the socket for writing.
            self.event_loop.close(fd)
        mask = self._masks[fd] & ~bit
        if mask == self._masks[fd]:
            return
        if mask:
            self._masks[fd] = mask
            self._epoll.modify(fd, _events_of(mask))
            return
        del self._masks[fd], self._sockets[fd], self._fds[selectable]
        self._closed.add(fd)
        if selectable.fileno() == fd:
            self._epoll.unregister(fd)


def _events_of(mask: int) -> int:
    """Return the events to register. Those of a reader also show whether the peer has closed, for `paced`."""
    return mask | select.EPOLLRDHUP if mask & select.EPOLLIN else mask


def _with_direct_transports(port: Any) -> Any:
    port.transport = DirectUnixServer if isinstance(port, unix.Port) else DirectServer
    return port


def _nothing(call: DelayedCall) -> None:
    """Do nothing on cancellation; a cancelled call is skipped when it is due."""


def _notify_lost(selectable: Any, reason: Failure) -> None:
    try:
        selectable.connectionLost(reason)
    except BaseException:  # noqa: BLE001 - a failing connectionLost must not affect other connections
        _log.failure("closing a connection failed")


def epoll_reactor(reactor: IReactor, *, alone: bool = False) -> IReactor:
    """Wrap a reactor in a `EpollReactor`, unless it is one already."""
    if isinstance(reactor, EpollReactor):
        return reactor
    return cast("IReactor", EpollReactor(reactor, alone=alone))
