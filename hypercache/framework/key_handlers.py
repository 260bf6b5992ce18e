"""The handlers of `hypercache.KeyRequest`: their context, and the way from any member to the key's primary."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, maybeDeferred, succeed

from hypercache.errors import (
    CommandError,
    ConfigurationError,
    DeadlineError,
    HyperCacheError,
    RefusedError,
    RequestError,
    SchemaError,
)
from hypercache.framework.key_requests import SEQUENCE_BITS, KeyRequests
from hypercache.net.peers.handler_errors import shortened
from hypercache.net.peers.pending_requests import sink_of
from hypercache.slots import tag_of
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from hypercache.client.connection import Argument
    from hypercache.net.peers.context import PeerContext
    from hypercache.net.services import Services
    from hypercache.wire import Message
    from hypercache.wire.requests import KeyRequest

HANDLE: Final = "hypercache.handle"
"""The internal command that runs a handler (`hypercache.plugin_loader.key_command`)."""

RESPONSE, ERROR = b"+", b"-"
"""The first byte of that command's reply, which the body of the response or of a GenericError follows."""

_TRANSIENT_ERRORS: Final = frozenset(
    ("UNKNOWN", "MISCONF", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "BUSY", "NOREPLICAS")
)
"""The errors after which a repetition may succeed. After the first two, the handler may have run."""


class KeyContext:
    """The first argument of the handler of a `hypercache.KeyRequest`. It is valid until the handler returns.

    Attributes:
        key: the request's key.
        caller: as `PeerContext.caller`; empty if a plug-in has sent the request with `Plugin.request`.
        now_ms: the store's time, in Unix milliseconds.
    """

    __slots__ = ("_execute", "caller", "key", "now_ms")

    def __init__(self, key: bytes, caller: str, now_ms: int, execute: Callable[[tuple[Argument, ...]], Any]) -> None:
        self.key = key
        self.caller = caller
        self.now_ms = now_ms
        self._execute = execute

    def execute(self, *arguments: Argument) -> Any:
        """Run a command on keys, and return its reply as `hypercache.Client.execute` does. Raises CommandError for an error reply.

        The keys must be in the hash slot of the request's key, or be that key if the store has a storage tier.
        """
        return self._execute(arguments)


class KeyDelivery:
    """Passes the requests that arrive at this member, or that its plug-ins make, to the primaries of their keys."""

    def __init__(self, services: Services, rng: Random) -> None:
        self._services = services
        self._requests = KeyRequests(services.clock, rng)

    def handle(self, plugin: str, context: PeerContext, message: KeyRequest[Any]) -> Deferred[Message]:
        """Return the response for a peer. One that has sent a stamp repeats the request itself."""
        if context.stamp:
            return self._attempt(plugin, context.caller, message, context.stamp)
        timeout = min(context.time_left, self._services.settings.cluster.request_timeout)
        return self._repeat(plugin, context.caller, message, timeout).addErrback(_as_response)

    def request(self, plugin: str, message: KeyRequest[Any], timeout: float | None) -> Deferred[Any]:
        """Return the response for a plug-in of this member."""
        if timeout is None:
            timeout = self._services.settings.cluster.request_timeout
        response: Deferred[Any] = Deferred(lambda _: sending.cancel())
        sink = sink_of(response, message)
        sending = self._repeat(plugin, "", message, timeout).addCallbacks(lambda outcome: sink(0, outcome), response.errback)
        return response

    def _repeat(self, plugin: str, caller: str, message: KeyRequest[Any], timeout: float) -> Deferred[Message]:
        def attempt(stamp: int, seconds: float) -> Deferred[Message]:
            sending = maybeDeferred(self._attempt, plugin, caller, message, stamp).addCallback(_raise_if_unavailable)
            return sending.addTimeout(max(seconds, 0), self._services.clock, _timed_out)

        return self._requests.request(attempt, timeout, int(self._services.wall() * 1000))

    def _attempt(self, plugin: str, caller: str, message: KeyRequest[Any], stamp: int) -> Deferred[Message]:
        key = message.key()
        if not isinstance(key, str | bytes):
            raise SchemaError(f"{type(message).__name__}.key must return str or bytes, not {type(key).__name__}")
        key = record = key.encode() if isinstance(key, str) else key
        if message.IDEMPOTENT:
            stamp = 0
        else:
            record = b"hypercache:response:{%b}:%016x" % (tag_of(key), stamp % (1 << SEQUENCE_BITS))
        try:
            client = self._services.client(message.STORE)
        except ConfigurationError as error:
            return succeed(GenericError(ErrorCode.UNKNOWN_MESSAGE_TYPE, 0, str(error)))
        reply: Deferred[Any] = client.execute(
            HANDLE, key, record, stamp >> SEQUENCE_BITS, plugin, message.ID, caller, message.encode_body()
        )
        return reply.addCallbacks(_decode, _refusal, callbackArgs=(message,))


def _decode(reply: bytes, request: KeyRequest[Any]) -> Message:
    cls: Any = request.RESPONSE if reply.startswith(RESPONSE) else GenericError
    response: Message = cls.decode_body(reply[1:])
    return response


def _refusal(failure: Any) -> GenericError:
    failure.trap(HyperCacheError)
    error = failure.value
    if isinstance(error, CommandError) and error.line.partition(" ")[0] not in _TRANSIENT_ERRORS:
        return GenericError(ErrorCode.COMMAND_REFUSED, 0, shortened(error.line))
    return GenericError(ErrorCode.UNAVAILABLE, 0, shortened(str(error)))


def _raise_if_unavailable(response: Message) -> Message:
    if isinstance(response, GenericError) and response.error_code == ErrorCode.UNAVAILABLE:
        raise RefusedError(response.error_code, response.message)
    return response


def _timed_out(_: object, timeout: float) -> Any:
    raise DeadlineError("the request timed out")


def _as_response(failure: Any) -> GenericError:
    failure.trap(RequestError)
    return GenericError(ErrorCode.CANCELLED, 0, shortened(str(failure.value)))
