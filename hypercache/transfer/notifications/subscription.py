"""Receives the change notifications of one primary."""

import re
import threading
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import hiredis

from hypercache.errors import TransferError
from hypercache.limits import TRANSFER_BATCH_BYTES
from hypercache.transfer._limits import IMPORT_STALE_MAX_COUNT, TRANSFER_TIMEOUT_SECONDS
from hypercache.transfer.connection import CommandParser, Connection, ConnectionLostError, ReplyError, pack
from hypercache.transfer.retry import call

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

TRACKING: Final = "tracking"
EVENTS: Final = "events"
ANY_DATABASE: Final = -1
"""Tracking does not say in which database a key has changed."""

DatabaseKey = tuple[int, bytes]

_EVENT_CHANNEL: Final = re.compile(rb"__keyevent@(\d{1,9})__:(.+)")
_CHANNELS_MAX_COUNT: Final = 10_000
_CLOSE_POLL_SECONDS: Final = 0.1


class NotificationsLostError(TransferError):
    """Changes of the source may have been missed. The message is the cause."""


class StaleKeys:
    """The keys that have changed since they were last read, oldest first. It is safe for threads."""

    def __init__(self) -> None:
        self._keys: dict[DatabaseKey, None] = {}
        self._lock = threading.Lock()

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, keys: Iterable[DatabaseKey]) -> None:
        """Add keys. Raises NotificationsLostError above the limit."""
        with self._lock:
            self._keys.update(dict.fromkeys(keys))
            if len(self._keys) > IMPORT_STALE_MAX_COUNT:
                raise NotificationsLostError(
                    f"the source changes faster than it is copied: over {IMPORT_STALE_MAX_COUNT:,} keys are waiting"
                )

    def take(self, count: int) -> list[DatabaseKey]:
        """Remove and return the oldest keys. Read them afterwards, so that a later change adds them again."""
        with self._lock:
            keys = list(islice(self._keys, count))
            for key in keys:
                del self._keys[key]
        return keys


class Subscription:
    """Adds changed keys to ``stale``. A thread reads the connection, so that the source buffers little. Call `close` when done.

    Both kinds use Pub/Sub in RESP2. The source then applies its output buffer limit for subscribers, and not its idle timeout.
    With a token file, the connection uses RESP3, because a subscriber cannot send AUTH otherwise.

    Args:
        connection: it belongs to the subscription from now on.
        kinds: `TRACKING` or `EVENTS`, in the order in which they are tried. Raises TransferError if all are refused.
    """

    def __init__(self, connection: Connection, kinds: Sequence[str], stale: StaleKeys) -> None:
        self._connection = connection
        self._stale = stale
        self._parser = CommandParser()
        self._channels: dict[bytes, tuple[int, str]] = {}  # the database and the event of each channel that had a message
        self._condition = threading.Condition()  # also serializes the use of the socket, which TLS requires
        self._pongs = 0
        self._failure = ""
        self._is_closed = False
        self.event_count = 0
        self.has_flush = False  # whether tracking has invalidated all keys
        self._renewal = connection.end_renewal()
        if self._renewal is not None and isinstance(connection.attempt("HELLO", 3), ReplyError):
            self._renewal = None
        self.kind = self._subscribe(kinds)
        self._thread = threading.Thread(target=self._run, name="import subscription", daemon=True)
        self._thread.start()

    @property
    def events(self) -> set[str]:
        """The names of the keyspace events that have arrived."""
        return {event for _, event in self._channels.copy().values()}

    def catch_up(self) -> None:
        """Wait for the notifications of all changes so far. Raises NotificationsLostError or ConnectionLostError."""
        # Tracking sends its messages at the end of an iteration of the event loop, which may be after the first reply.
        for _ in range(2):
            self._ping()

    def close(self) -> None:
        """End the thread, which then closes the connection."""
        self._is_closed = True

    def _ping(self) -> None:
        with self._condition:
            before = self._pongs
            if not self._failure:
                self._connection.send(pack("PING"))
            if not self._condition.wait_for(lambda: self._failure or self._pongs > before, TRANSFER_TIMEOUT_SECONDS):
                raise NotificationsLostError(f"{self._connection.name} does not respond")
            if self._failure:
                raise NotificationsLostError(self._failure)

    def _subscribe(self, kinds: Sequence[str]) -> str:
        connection, refusals = self._connection, []
        for kind in kinds:
            try:
                if kind == TRACKING:
                    call(connection, "CLIENT", "TRACKING", "ON", "REDIRECT", call(connection, "CLIENT", "ID"), "BCAST")
                    self._enter("SUBSCRIBE", "__redis__:invalidate")
                else:
                    self._enter("PSUBSCRIBE", "__keyevent@*__:*")
                return kind
            except ConnectionLostError:
                raise
            except TransferError as error:
                command = "CLIENT TRACKING" if kind == TRACKING else "PSUBSCRIBE"
                refusals.append(f"{command} ({str(error).partition(': ')[2].partition(', with args')[0]})")
                connection.attempt("CLIENT", "TRACKING", "OFF")
        advice = "use a user who may run that, or stop the writers and import without --follow"
        raise TransferError(f"{connection.name} refused {' and '.join(refusals)}; {advice}")

    def _enter(self, command: str, channel: str) -> None:
        """Subscribe. This bypasses the connection's parser, which would keep the messages that follow the reply."""
        self._connection.send(pack(command, channel))
        while not (replies := self._receive()):
            pass
        if isinstance(replies[0], ReplyError):
            raise TransferError(f"{self._connection.name} refused {command}: {replies[0]}")
        self._handle(replies[1:])

    def _receive(self) -> list[Any]:
        try:
            return self._parser.parse(self._connection.receive(TRANSFER_BATCH_BYTES))
        except hiredis.ProtocolError:
            raise ConnectionLostError(f"{self._connection.name} sent an invalid notification", self._connection) from None

    def _run(self) -> None:
        failure = f"the subscription at {self._connection.name} has ended"
        try:
            while not self._is_closed:
                if self._renewal is not None and (auth := self._renewal.command()):
                    with self._condition:
                        self._connection.send(pack(*auth))
                if self._connection.is_readable(_CLOSE_POLL_SECONDS):
                    with self._condition:
                        self._handle(self._receive())
                        self._condition.notify_all()
        except ConnectionLostError as error:
            failure = f"{error} for notifications (see its client-output-buffer-limit pubsub)"
        except TransferError as error:
            failure = str(error)
        finally:
            with self._condition:
                self._failure = failure
                self._connection.socket.close()
                self._condition.notify_all()

    def _handle(self, messages: list[Any]) -> None:
        keys: list[DatabaseKey] = []
        for message in messages:
            if self._renewal is not None and (
                message == b"OK" or (isinstance(message, ReplyError) and "WRONGPASS" in str(message))
            ):
                self._renewal.conclude(message)
            elif isinstance(message, ReplyError):
                raise NotificationsLostError(f"{self._connection.name} is not available: {message}")
            elif message[0] == b"pmessage":
                if origin := self._channels.get(message[2]) or self._parse_channel(message[2]):
                    self.event_count += 1
                    keys.append((origin[0], message[3]))
            elif message[0] not in (b"message", b"invalidate"):
                self._pongs += 1
            elif isinstance(message[-1], list):
                keys += [(ANY_DATABASE, key) for key in message[-1]]
            elif message[-1] is None:
                self.has_flush = True
        self._stale.add(keys)

    def _parse_channel(self, channel: bytes) -> tuple[int, str] | None:
        if (match := _EVENT_CHANNEL.fullmatch(channel)) is None:
            return None
        origin = int(match[1]), match[2].decode(errors="replace")
        if len(self._channels) < _CHANNELS_MAX_COUNT:
            self._channels[channel] = origin
        return origin
