"""Fills the local tiers, and keeps them coherent with CLIENT TRACKING.

The server does not track HYPERCACHE.FETCH. So after a hit, a thread reads the key again on its own tracking connection. A value and
its invalidation then arrive in order on one connection, and callers never wait for that connection.

``BCAST`` would lack that order: a node could miss the writes of a primary that the client still reaches. The heartbeat is
``SENTINEL ckquorum``.
"""

import math
import selectors
import socket
import threading
import time
from collections.abc import Callable
from typing import Any, Final
from weakref import WeakSet

from redis.exceptions import ResponseError

from ._credentials import Login, TokenProvider
from .clients import Address, address_of, tracking_connection
from .forking import ProcessState
from .invalidations import own_invalidations
from .limits import (
    LOCAL_AGE_MAX_SECONDS,
    LOCAL_HEARTBEAT_SECONDS,
    LOCAL_IDLE_SECONDS,
    LOCAL_PENDING_MAX_COUNT,
    LOCAL_STALENESS_SECONDS,
    LOCAL_VALUE_MAX_BYTES,
    RECONNECT_SECONDS,
)
from .local import Copy, LocalTier
from .statistics import Warnings

_HEARTBEAT: Final = ("SENTINEL", "CKQUORUM", "mymaster")
"""Unlike PING, it fails on a node that is cut off from the cluster, and so does not see the writes."""
_PUSH: Final = object()
# `select` cannot handle large descriptors, and Windows has no `poll`.
_Selector: Final = getattr(selectors, "PollSelector", selectors.SelectSelector)

_Wanted = dict[str, tuple[LocalTier, int]]
"""The keys to copy, each with its tier and the hash of the value that the caller has seen."""


class Trackers(ProcessState, Warnings):
    """The tracking connections of one cache: one for each node that the client talks to."""

    def __init__(self) -> None:
        self._trackers: dict[Address | None, Tracker] = {}
        ProcessState.__init__(self)
        Warnings.__init__(self)

    def _reset(self) -> None:
        for tracker in self._trackers.values():
            tracker.abandon()
        self._trackers = {}
        self._lock = threading.RLock()

    def copy(self, client: Any, tier: LocalTier, key: str, data: bytes) -> None:
        """Copy a key to a tier soon, if it still has this value."""
        if len(data) > LOCAL_VALUE_MAX_BYTES:
            return
        address = address_of(client, key)
        with self._lock:
            tracker = self._trackers.get(address)
            if tracker is None or time.monotonic() >= tracker.replace_at:
                try:
                    tracker = self._trackers[address] = Tracker(self, tracking_connection(client, address))
                except Exception as error:  # noqa: BLE001 - the call has its value already
                    self.warn("the local tier cannot connect: %s", error)
                    return
        tracker.want(tier, key, data)


class Tracker:
    """A tracking connection and its thread. Both end when the connection fails or no copy is left."""

    def __init__(self, owner: Trackers, connection: Any) -> None:
        self.trusted_until = -math.inf  # until then, all invalidations but those within the staleness bound have been handled
        self.replace_at = math.inf
        self._owner = owner
        self._connection = connection
        self._login: Login | None = None
        if isinstance(connection.credential_provider, TokenProvider):
            self._login = connection.credential_provider = Login(connection.credential_provider)
        self._lock = threading.RLock()
        self._wanted: _Wanted = {}
        self._reading: _Wanted = {}  # the current pipeline; an invalidation removes its key
        self._tiers: WeakSet[LocalTier] = WeakSet()  # those with copies from this connection
        self._alarm, self._wake = socket.socketpair()
        threading.Thread(target=self._run, name="hypercache-tracking", daemon=True).start()

    def want(self, tier: LocalTier, key: str, data: bytes) -> None:
        """Queue a key for the next pipeline."""
        wanted = tier, hash(data)
        with self._lock:
            if self.replace_at == math.inf and len(self._wanted) < LOCAL_PENDING_MAX_COUNT and self._reading.get(key) != wanted:
                if not self._wanted:
                    self._wake.send(b"!")
                self._wanted[key] = wanted

    def abandon(self) -> None:
        """Close a forked process's descriptors, without shutting down the parent's connection."""
        for each in (self._connection._sock, self._alarm, self._wake):
            if each is not None:
                each.close()

    def _run(self) -> None:
        try:
            self._connection.connect()
            self._connection._parser.set_invalidation_push_handler(self._invalidate)
            self._connection.send_command("CLIENT", "TRACKING", "ON")
            if isinstance(reply := self._reply(), ResponseError):
                raise reply  # noqa: TRY301
            with _Selector() as selector:
                selector.register(self._connection._sock, selectors.EVENT_READ)
                selector.register(self._alarm, selectors.EVENT_READ)
                self._serve(selector.select)
        except Exception as error:  # noqa: BLE001 - without the thread, calls use the server
            self._owner.warn("the local tier is empty, because its connection has failed: %s", error)
        finally:
            self.trusted_until = -math.inf
            self._clear()
            with self._lock:
                self.replace_at = time.monotonic() + RECONNECT_SECONDS
                self._wanted, self._reading = {}, {}
            self._connection.disconnect()
            self.abandon()

    def _serve(self, select: Callable[[float], object]) -> None:
        """Send one request or pipeline at a time, because a node holds invalidations back while it forwards a read."""
        heartbeat_at, idle_at = -math.inf, time.monotonic() + LOCAL_IDLE_SECONDS
        while (now := time.monotonic()) < idle_at or self._wanted:
            if now >= heartbeat_at:
                self._beat(now)
                heartbeat_at = now + LOCAL_HEARTBEAT_SECONDS
            elif self._wanted:
                idle_at = now + LOCAL_IDLE_SECONDS
                self._read_wanted(now)
            elif self._connection.can_read(0):
                self._read()
            else:
                select(heartbeat_at - now)

    def _beat(self, began: float) -> None:
        if self._login is not None:
            self._login.renew(self._connection, self._reply)
        self._connection.send_command(*_HEARTBEAT)
        # Any other error, such as a missing permission, still shows that the node is alive.
        if isinstance(reply := self._reply(), ResponseError) and str(reply).startswith("NOQUORUM"):
            raise reply
        if time.monotonic() >= self.trusted_until:
            # A node that was frozen may not know yet that its keys have a new primary.
            self._clear()
        self.trusted_until = began + LOCAL_STALENESS_SECONDS

    def _read_wanted(self, began: float) -> None:
        with self._lock:
            self._reading, self._wanted = self._wanted, {}
            self._alarm.recv(1)
        keys, invalidations = list(self._reading), own_invalidations.count
        commands = [command for key in keys for command in (("GET", key), ("PTTL", key), ("HYPERCACHE.TAG", "LIST", key))]
        self._connection.send_packed_command(self._connection.pack_commands(commands))
        for key in keys:
            data, ttl_ms, tags = replies = self._reply(), self._reply(), self._reply()
            tier, expected = self._reading.pop(key, (None, None))
            if error := next((each for each in replies if isinstance(each, ResponseError)), None):
                self._owner.warn("%s was not copied to the local tier: %s", key, error)
            elif tier is not None and data is not None and hash(data) == expected:
                fresh_seconds = math.inf if ttl_ms == -1 else (ttl_ms - tier.kept_ms) / 1000
                fresh_until = began + min(fresh_seconds, LOCAL_AGE_MAX_SECONDS)
                self._tiers.add(tier)
                tier.put((self._owner, key), Copy(data, self, fresh_until, (key, *tags), invalidations))

    def _reply(self) -> Any:
        """Return the next reply, after handling the invalidations before it."""
        while (reply := self._read()) is _PUSH:
            pass
        return reply

    def _read(self) -> Any:
        """Return a reply, an error reply or `_PUSH`. A connection of redis-py 5 drops ``push_request`` if hiredis is installed."""
        return self._connection._parser.read_response(disable_decoding=True, push_request=True)

    def _invalidate(self, message: list[Any]) -> object:
        if message[1] is None:
            self._reading.clear()
            self._clear()
        for encoded in message[1] or ():
            key = self._connection.encoder.decode(encoded, force=True)
            self._reading.pop(key, None)
            for tier in self._tiers:
                tier.discard((self._owner, key))
        return _PUSH

    def _clear(self) -> None:
        for tier in self._tiers:
            tier.clear()
        self._tiers.clear()
