"""All TCP and Unix connections of a node behind one reader of the reactor, and a first send without a detour.

A reactor calls each ready socket within a logging context, and a transport's write waits for the next turn with two system
calls of registration. At one request a read that is half of what a request costs. `LeanReactor` has an epoll of its own, whose
descriptor is a single reader of the real reactor: when it is ready, all sockets that are get their turn in one tight loop.
`LeanServer` and `DirectClient` send at once where nothing is queued. What is put off for no time while they are served, and what
other threads hand over, runs at the end of that same turn: each hop would cost a turn of the real reactor and its system calls.
Everything else (buffering, producers, TLS, closing) stays Twisted's.
"""

from __future__ import annotations

import os
import select
import threading
from collections import deque
from typing import TYPE_CHECKING, Any, Final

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

from hypercache.core import COMPILED
from hypercache.limits import LOOP_FAILURES_MAX_COUNT
from hypercache.net.reactor.direct_send import DirectConnector, DirectSend
from hypercache.net.reactor.idle import Rest
from hypercache.net.reactor.twisted_internals import internal_readers, warn_of_missing_internals

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IConnector, IDelayedCall, IListeningPort
    from twisted.internet.protocol import ClientFactory, ServerFactory

EVENTS_PER_TURN: Final = 512
"""How many sockets are served before timers and other readers get their turn."""
ROUNDS_PER_TURN: Final = 4
"""How often what is put off by what was put off runs within one turn, before it has to wait for the next."""
JOINED_SECONDS: Final = 0.005
"""While requests are closer together than this, the loop waits for the next one itself: an iteration of the real reactor costs as
much as five requests."""
SHARED_TURN_SECONDS: Final = 0.0002
"""How long the loop may keep the thread if the real reactor has, or may have, other work that the loop cannot see."""
LONG_TURN_SECONDS: Final = 0.1
"""How long a turn may be where the real reactor has nothing to watch. The kernel sets a timer that is nearer than its own
next tick anew for each wait, which costs a fifth of a request."""
_ACCEPTED_MAX_COUNT: Final = 32
"""New connections that a port takes in a turn."""

_POSIX: Final[Any] = PosixReactorBase

_log = Logger()


class LeanServer(DirectSend, tcp.Server):
    """A server's side of a TCP connection whose first send is direct."""


class LeanUnixServer(DirectSend, unix.Server):
    """The same for a Unix socket, which can also pass file descriptors."""

    doRead = unix.Server.doRead

    def sendFileDescriptor(self, fileno: int) -> None:
        """Queue a descriptor. Only Twisted's own write path sends it."""
        self._stop_direct_sends()
        super().sendFileDescriptor(fileno)


class LeanPort(tcp.Port):
    """A listening port whose connections are `LeanServer`s."""

    transport = LeanServer

    def doRead(self) -> None:
        """Take some of those that wait: who is refused holds a descriptor until the next turn, and there must be some left."""
        self.numberAccepts = min(self.numberAccepts, _ACCEPTED_MAX_COUNT)
        super().doRead()


@implementer(IReactorFDSet, IReadDescriptor)
class LeanReactor:
    """Stands in for a reactor; what it has no part in goes to the real one.

    Args:
        alone: whether the process runs nothing but this role. While requests keep coming and the real reactor has no sockets of
            its own, the loop then keeps the thread until the next timer is due.

    Attributes:
        ends_turns: what is put off for no time while sockets are served runs when they all are.
        alone: as given.
        began: when it was made, by its own clock.
        rest: whether the process rests; whatever is read may end that.
        door: serves clients' connections in compiled code, those that it was given; None where there is none.
        on_failure: called if the loop has failed for good and closes all its sockets.
    """

    ends_turns = True

    def __init__(self, reactor: Any, *, alone: bool = False) -> None:
        warn_of_missing_internals(reactor)
        self._reactor = reactor
        self.alone = alone
        # It is asked for with each request: `__getattr__` would be the dearest part of that.
        self.seconds: Callable[[], float] = reactor.seconds
        self.began = self.seconds()
        self.rest = Rest(self)
        self._epoll = select.epoll()
        # What the real reactor reads for its own sake; None if the loop must never keep the thread for long.
        self._internal = internal_readers(reactor) if alone else None
        self._is_shared = self._internal is None
        self.door = door_of(self._epoll.fileno(), alone=not self._is_shared)
        self.on_failure: Callable[[], object] = lambda: None
        # Consecutive iterations that ended with an exception.
        self._failures = 0
        self._has_failed = False
        self._masks: dict[int, int] = {}
        self._sockets: dict[int, Any] = {}
        self._numbers: dict[Any, int] = {}
        # Numbers that were given up during this turn.
        self._closed: set[int] = set()
        self._serving = False
        # What is to run before the turn ends.
        self._put_off: list[DelayedCall] = []
        # What other threads want run; whoever finds the loop not woken wakes it.
        self._handed_over: deque[tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]] = deque()
        self._woken = False
        self._closing = threading.Lock()
        self._waker = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._epoll.register(self._waker, select.EPOLLIN)
        if self._internal is not None:
            # What wakes the real reactor ends a turn.
            self._epoll.register(reactor.waker.fileno(), select.EPOLLIN)
        # Endpoints choose their ways by what a reactor provides.
        directlyProvides(self, providedBy(reactor))
        reactor.addReader(self)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def listenTCP(self, port: int, factory: ServerFactory, backlog: int = 50, interface: str = "") -> IListeningPort:
        """Listen as the real reactor does, with lean connections."""
        listening = LeanPort(port, factory, max(backlog, 511), interface, self)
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
        """Listen as the real reactor does, with TLS over lean connections."""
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
        """Connect as the real reactor does, with a lean connection."""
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
        """Connect as the real reactor does, with TLS over a lean connection."""
        wrapped: Any = TLSMemoryBIOFactory(contextFactory, True, factory)
        return self.connectTCP(host, port, wrapped, timeout, bindAddress)

    # IReactorUNIX, IReactorSocket. Twisted's own methods register the sockets with the reactor that they are given as `self`.

    def listenUNIX(self, address: str, factory: ServerFactory, backlog: int = 50, mode: int = 0o666, wantPID: bool = False) -> Any:  # noqa: N803 - IReactorUNIX's signature
        """Listen as the real reactor does, with lean connections."""
        return _with_lean_servers(_POSIX.listenUNIX(self, address, factory, max(backlog, 511), mode, wantPID))

    def connectUNIX(self, *args: Any, **kw: Any) -> Any:
        """Connect as the real reactor does, with a connection that this loop serves."""
        return _POSIX.connectUNIX(self, *args, **kw)

    def adoptStreamPort(self, *args: Any, **kw: Any) -> Any:
        """Listen on an inherited socket (systemd's socket activation), with lean connections."""
        return _with_lean_servers(_POSIX.adoptStreamPort(self, *args, **kw))

    # IReactorTime, IReactorFromThreads

    def callLater(self, delay: float, callable: Callable[..., Any], *args: object, **kw: object) -> IDelayedCall:  # noqa: A002
        """Call later; what waits for no time is called at the end of the turn, where there is one."""
        if self._serving and delay < LONG_TURN_SECONDS and self.door is not None:
            self.door.end_within(delay)
        if delay or not self._serving:
            later: IDelayedCall = self._reactor.callLater(delay, callable, *args, **kw)
            return later
        seconds = self._reactor.seconds
        call = DelayedCall(seconds(), callable, args, kw, _nothing, self._rearm, seconds)
        self._put_off.append(call)
        return call

    def callFromThread(self, callable: Callable[..., Any], *args: object, **kw: object) -> None:  # noqa: A002
        """Have the loop call something soon; for other threads."""
        if self._epoll.closed:
            self._reactor.callFromThread(callable, *args, **kw)
            return
        self._handed_over.append((callable, args, kw))
        if not self._woken:
            self._woken = True
            with self._closing:
                # Else the number may be that of another file by now.
                if not self._epoll.closed:
                    os.eventfd_write(self._waker, 1)

    # IReactorFDSet

    def addReader(self, reader: Any) -> None:
        """Watch a socket for input."""
        self._watch(reader, select.EPOLLIN)

    def addWriter(self, writer: Any) -> None:
        """Watch a socket for room to write."""
        self._watch(writer, select.EPOLLOUT)

    def removeReader(self, reader: Any) -> None:
        """Watch a socket for input no more."""
        self._unwatch(reader, select.EPOLLIN)

    def removeWriter(self, writer: Any) -> None:
        """Watch a socket for room to write no more."""
        self._unwatch(writer, select.EPOLLOUT)

    def removeAll(self) -> list[Any]:
        """Forget all sockets and return them."""
        sockets = list(self._numbers)
        for each in sockets:
            self._unwatch(each, select.EPOLLIN | select.EPOLLOUT)
        return sockets

    def getReaders(self) -> list[Any]:
        """Return what is watched for input."""
        return [each for each, number in self._numbers.items() if self._masks[number] & select.EPOLLIN]

    def getWriters(self) -> list[Any]:
        """Return what is watched for room to write."""
        return [each for each, number in self._numbers.items() if self._masks[number] & select.EPOLLOUT]

    # IReadDescriptor, towards the real reactor

    def fileno(self) -> int:
        """Return the epoll's descriptor."""
        return -1 if self._epoll.closed else self._epoll.fileno()

    def logPrefix(self) -> str:
        """Return the name in log lines."""
        return "LeanReactor"

    def connectionLost(self, reason: Failure) -> None:
        """Close everything: the real reactor stops, or `doRead` has given up."""
        if self._has_failed:
            self.on_failure()
        for each in self.removeAll():
            _end(each, reason)
        with self._closing:
            self._epoll.close()
            os.close(self._waker)
        while self._handed_over:
            function, args, kw = self._handed_over.popleft()
            self._reactor.callFromThread(function, *args, **kw)

    def end(self) -> None:
        """Serve nothing any more, though the real reactor goes on."""
        self._reactor.removeReader(self)
        self.connectionLost(Failure(CONNECTION_DONE))

    def doRead(self) -> None:
        """Serve the sockets that are ready, and recover from an exception that no connection has handled.

        If recovery fails, or after `LOOP_FAILURES_MAX_COUNT` failures in a row, this raises: the real reactor then calls
        `connectionLost`.
        """
        try:
            self._iterate()
        except BaseException as error:
            self._serving = False
            self._failures += 1
            # It stays set if the recovery raises, too.
            self._has_failed = True
            self._reschedule_put_off()
            if self._failures >= LOOP_FAILURES_MAX_COUNT:
                raise
            _log.failure("an iteration of the event loop failed; continuing")
            if self.door is not None:
                self.door.recover(error)
            self._has_failed = False
        else:
            self._failures = 0

    def _iterate(self) -> None:
        """Serve what is ready. Go on while requests keep coming and the real reactor has nothing to do."""
        door = self.door
        self._turn()
        if door is None or self._internal is None:
            return
        while door.lively and not self._epoll.closed:
            self._is_shared = not self._has_no_others()
            if self._is_shared:
                break
            timeout = self._reactor.timeout()
            if timeout is not None and timeout <= 0:
                break
            self._turn(LONG_TURN_SECONDS if timeout is None else min(timeout, LONG_TURN_SECONDS))

    def _has_no_others(self) -> bool:
        """Say whether the real reactor watches nothing but this one, and what wakes it."""
        if self._internal is None or self._reactor.getWriters():
            return False
        return len(self._reactor.getReaders()) <= len(self._internal) + 1

    def _turn(self, seconds: float = 0.0) -> None:
        """Serve what is ready, or comes within some seconds, then run what was put off meanwhile."""
        self._serving = True
        self._serve(seconds)
        for _ in range(ROUNDS_PER_TURN):
            calls = self._put_off
            if not calls:
                break
            self._put_off = []
            for call in calls:
                self._run(call)
        self._serving = False
        if self._put_off:
            self._reschedule_put_off()
        if self.rest.is_on:
            self.rest.look()

    def _reschedule_put_off(self) -> None:
        calls, self._put_off = self._put_off, []
        for call in calls:
            self._rearm(call)

    def _serve(self, seconds: float) -> None:
        sockets: dict[int, Any] = self._sockets
        closed = self._closed
        closed.clear()
        if self.door is None:
            events = self._epoll.poll(0, EVENTS_PER_TURN)
        elif seconds:
            events = self.door.serve(seconds, waits=True)
        else:
            events = self.door.serve(SHARED_TURN_SECONDS) if self._is_shared else self.door.serve()
        for number, event in events:
            # One may have closed another, or itself, since the poll; its number may even be a new one's already.
            each = sockets.get(number)
            if each is None or (closed and number in closed):
                if number == self._waker:
                    self._take_over()
                elif each is None and self.door is not None:
                    # The real reactor may have been woken.
                    self.door.lively = False
                continue
            why: Any = None
            reading = False
            try:
                if event & select.EPOLLIN:
                    why = each.doRead()
                    reading = bool(why)
                if not why and event & select.EPOLLOUT and number not in closed:
                    why = each.doWrite()
                if not why and event & (select.EPOLLHUP | select.EPOLLERR) and not event & select.EPOLLIN:
                    why = ConnectionLost()
            except BaseException as error:  # noqa: BLE001 - one connection's fault must not end the others
                _log.failure("a connection failed")
                why = error
            if why:
                self._disconnect(each, why, reading=reading)

    def _disconnect(self, each: Any, why: BaseException, *, reading: bool) -> None:
        self.removeReader(each)
        reason = Failure(why)
        # The far side has closed its half; after a write the same means that this side is done.
        if reading and isinstance(why, ConnectionDone) and IHalfCloseableDescriptor.providedBy(each):
            try:
                each.readConnectionLost(reason)
            except BaseException as error:  # noqa: BLE001 - see above
                _log.failure("a connection failed")
                reason = Failure(error)
            else:
                return
        self.removeWriter(each)
        _end(each, reason)

    def _take_over(self) -> None:
        """Call what other threads handed over until now."""
        # In this order: who hands something over behind the reading wakes the loop again, and its waking is not read away.
        os.eventfd_read(self._waker)
        self._woken = False
        handed_over = self._handed_over
        for _ in range(len(handed_over)):
            function, args, kw = handed_over.popleft()
            try:
                function(*args, **kw)
            except BaseException:  # noqa: BLE001 - one thread's fault must not end the others
                _log.failure("what a thread handed over failed")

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
        except BaseException:  # noqa: BLE001 - one call's fault must not end the others
            _log.failure("what was put off failed")

    def _rearm(self, call: DelayedCall) -> None:
        """Have the real reactor see to a call of a turn that was given another time, or for which the turn was too short."""
        self._reactor.callLater(max(0.0, call.time - self._reactor.seconds()), self._run, call)

    def _watch(self, each: Any, bit: int) -> None:
        number = each.fileno()
        mask = self._masks.get(number)
        if mask is None:
            self._epoll.register(number, bit)
            self._masks[number] = bit
            self._sockets[number] = each
            self._numbers[each] = number
        elif not mask & bit:
            self._masks[number] = mask | bit
            self._epoll.modify(number, mask | bit)

    def _unwatch(self, each: Any, bit: int) -> None:
        # By the socket, not by its descriptor: a closed one has none any more.
        number = self._numbers.get(each)
        if number is None:
            return
        if self.door is not None and bit & select.EPOLLIN:
            # First: replies that it holds may have the socket watched for room.
            self.door.close(number)
        mask = self._masks[number] & ~bit
        if mask == self._masks[number]:
            return
        if mask:
            self._masks[number] = mask
            self._epoll.modify(number, mask)
            return
        del self._masks[number], self._sockets[number], self._numbers[each]
        self._closed.add(number)
        if each.fileno() == number:
            self._epoll.unregister(number)


def _with_lean_servers(port: Any) -> Any:
    port.transport = LeanUnixServer if isinstance(port, unix.Port) else LeanServer
    return port


def door_of(epoll: int, *, alone: bool) -> Any:
    """Return what serves connections in compiled code; None where there is none."""
    if not COMPILED:
        return None
    from hypercache.core._compiled import Door

    return Door(epoll, JOINED_SECONDS, LONG_TURN_SECONDS) if alone else Door(epoll)


def _nothing(call: DelayedCall) -> None:
    """A call that was cancelled is passed over."""


def _end(each: Any, reason: Failure) -> None:
    try:
        each.connectionLost(reason)
    except BaseException:  # noqa: BLE001 - what a protocol does at its end must not end the others
        _log.failure("a connection failed at its end")


def lean_reactor(reactor: Any, *, alone: bool = False) -> Any:
    """Return a `LeanReactor` where the platform has epoll, else the reactor itself; so, too, where that is one."""
    return reactor if isinstance(reactor, LeanReactor) or not hasattr(select, "epoll") else LeanReactor(reactor, alone=alone)
