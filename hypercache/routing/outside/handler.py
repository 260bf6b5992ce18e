"""Runs ReplicateData from outside the cluster as a client's commands.

The messages for one store wait in one queue, in the order of their arrival on any link. Each batch of them is a pipeline on an
in-process connection to the client port. So they are routed, admitted and answered as any client's writes are.
"""

from collections import deque
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.internet.address import UNIXAddress
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from zope.interface import implementer

from hypercache.changes.apply import FULL, NO_STORE, NOT_A_MEMBER, REFUSED, RETRY_LATER
from hypercache.client.connection import Connection, IgnoredRequest, Request, pack
from hypercache.errors import CommandError, LinkLostError
from hypercache.interfaces import IMessageHandler
from hypercache.net.memory_transport import connect_in_memory
from hypercache.resp.arguments import is_integer
from hypercache.routing._limits import OUTSIDE_BATCH_MAX_COUNT, OUTSIDE_QUEUED_MAX_BYTES, OUTSIDE_WAIT_MS
from hypercache.routing.outside.versioned import WriteVersion, delete_version, expire_version, set_version
from hypercache.wire import More, Operation, tracing
from hypercache.wire.messages import DONE, ReplicateData, ReplicateResponse

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.client.connection import Argument
    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.wire import Extension
    from hypercache.wire.extension import Trace

_NS_PER_MS: Final = 1_000_000
_DEFAULT_STORE: Final = "default"
_ADDRESS: Final = UNIXAddress("cluster-port")
"""The address of the connections in CLIENT LIST, MONITOR and the slow log."""

_RESPONSES: Final = (
    ("OOM ", FULL),
    ("READONLY ", NOT_A_MEMBER),
    ("ERR unknown command", RETRY_LATER),  # a primary of 0.7.0 has no commands for versioned writes
    ("ERR ", REFUSED),
)
"""The responses by the start of an error reply. Any other error is temporary."""


class _Write(msgspec.Struct):
    command: bytes
    trace: Trace | None
    response: Deferred[ReplicateResponse]
    paused_link: PeerLink | None  # the link that is not read until this write has its response


class _Responses(Request):
    """Takes the replies to many commands, because a Deferred for each would cost more than the command."""

    def __init__(self) -> None:
        super().__init__()
        self.responses: list[ReplicateResponse] = []

    def callback(self, result: Any) -> None:
        self.responses.append(DONE)

    def on_error_reply(self, error: CommandError) -> None:
        self.responses.append(_response_to(error))

    def on_connection_lost(self, error: LinkLostError) -> None:
        self.responses.append(RETRY_LATER)


@implementer(IMessageHandler)
class OutsideWrites:
    """Handles ReplicateData that is not a member's replication, on a node or a proxy."""

    message_type = ReplicateData.TYPE
    requires_auth = True

    def __init__(self, clients: ClientFactory) -> None:
        self._clients = clients
        self._queues: dict[str, deque[_Write]] = {}  # by store, while it has a batch in progress
        self._queued_bytes = 0

    def handle(self, context: PeerContext, message: ReplicateData) -> ReplicateResponse | Deferred[ReplicateResponse]:
        """Queue a write, and return its response."""
        command, store = _command_for(message, context.extension), message.store or _DEFAULT_STORE
        if command is None:
            # A node that sends batches is about to become a member.
            return RETRY_LATER if message.operation == Operation.RECORDS else REFUSED
        queue = self._queues.get(store)
        if queue is None and is_integer(store.encode()):
            # SELECT would take the name for the number of a database.
            return NO_STORE
        write = _Write(pack(command), context.trace, Deferred(), None)
        self._queued_bytes += len(write.command)
        if self._queued_bytes > OUTSIDE_QUEUED_MAX_BYTES:
            write.paused_link = context.link
            context.link.pause_reading()
        if queue is None:
            self._queues[store] = deque([write])
            Deferred.fromCoroutine(self._drain(store))
        else:
            queue.append(write)
        return write.response

    async def _drain(self, store: str) -> None:
        queue = self._queues[store]
        while queue:
            batch = [queue.popleft() for _ in range(min(len(queue), OUTSIDE_BATCH_MAX_COUNT))]
            results: Sequence[ReplicateResponse | Failure]
            try:
                results = await self._run(store, batch)
            except (CommandError, LinkLostError) as error:
                response = _response_to(error)
                results = [NO_STORE if response is REFUSED else response] * len(batch)
            except Exception:  # noqa: BLE001 - a bug must not stop the queue; the links log it, and answer with an error
                results = [Failure()] * len(batch)
            for write, result in zip(batch, results, strict=True):
                self._queued_bytes -= len(write.command)
                if write.paused_link is not None:
                    write.paused_link.resume_reading()
                write.response.callback(result)
        del self._queues[store]

    async def _run(self, store: str, batch: Sequence[_Write]) -> list[ReplicateResponse]:
        """Return the responses to a batch. Raises CommandError or LinkLostError if the store cannot be selected."""
        if self._clients.is_draining:
            raise LinkLostError("this process is stopping")
        connection, server_side = Connection(), self._clients.buildProtocol(_ADDRESS)
        server_side.session.trust()
        connect_in_memory(connection, server_side, _ADDRESS, self._clients.clock)
        try:
            await _select(connection, store)
            replicas = self._replicas_to_await(server_side.session.store)
            responses = await _send(connection, batch)
            if replicas and DONE in responses and not await self._is_replicated(connection, server_side.session.store, replicas):
                return [RETRY_LATER if each is DONE else each for each in responses]
            return responses
        finally:
            connection.close()

    # An `async` store replies before it replicates, so WAIT follows each batch. The other levels reply after the commit.

    def _replicas_to_await(self, store: Any) -> int:
        copies = self._clients.server.cluster.copies
        if copies is None or copies.written.guaranteed_replicas(store) is not None:
            return 0
        return copies.written.replicas_in_sync(store)

    async def _is_replicated(self, connection: Connection, store: Any, replicas: int) -> bool:
        try:
            count: int = await connection.request("WAIT", replicas, OUTSIDE_WAIT_MS)
        except CommandError, LinkLostError:
            return False
        # A replica may have failed meanwhile.
        return count > 0 and count >= min(replicas, self._replicas_to_await(store))


def _command_for(message: ReplicateData, extension: Extension | None) -> tuple[Argument, ...] | None:
    """Return the command that does a message's operation, or None if only members may send that operation."""
    operation, key = message.operation, message.key
    if extension is not None and extension.stamp:
        more = extension.more or More()
        version = msgspec.json.encode(WriteVersion(extension.stamp, message.ttl, more.follows, more.version_vector))
        if operation == Operation.SET:
            return set_version.name, key, version, message.value
        if operation == Operation.DELETE:
            return delete_version.name, key, version
        return (expire_version.name, key, version) if operation == Operation.EXPIRE else None
    ttl_ms = -(-message.ttl // _NS_PER_MS)
    if operation == Operation.SET:
        return ("SET", key, message.value, "PX", ttl_ms) if ttl_ms else ("SET", key, message.value)
    if operation == Operation.DELETE:
        return "DEL", key
    if operation == Operation.EXPIRE:
        return ("PEXPIRE", key, ttl_ms) if ttl_ms else ("PERSIST", key)
    return None


async def _select(connection: Connection, store: str) -> None:
    """Select a store. One that does not exist is created, because the protocol has no message for that."""
    try:
        await connection.request("SELECT", store)
    except CommandError as error:
        if not error.line.startswith("ERR no such store"):
            raise
        try:
            await connection.request("HYPERCACHE.STORE", "CREATE", store)
        except CommandError as refusal:
            # After ERR, another node may have created the store first.
            if _response_to(refusal) is not REFUSED:
                raise
        await connection.request("SELECT", store)


async def _send(connection: Connection, batch: Sequence[_Write]) -> list[ReplicateResponse]:
    """Send a batch as one pipeline, and return its responses. Raises LinkLostError if the connection is closed."""
    if not connection.is_open:
        raise LinkLostError("there is no connection")
    collector, last = _Responses(), Request()
    commands: list[bytes] = []
    requests: list[Request] = []
    for write in batch:
        if write.trace is not None:
            traceparent = f"00-{tracing.trace_id(write.trace).hex()}-{tracing.span_id(write.trace).hex()}-01"
            commands.append(pack(("HYPERCACHE.TRACE", traceparent)))
            requests.append(IgnoredRequest())
        commands.append(write.command)
        requests.append(collector)
    connection.send(last, b"".join(commands), before=requests[:-1])
    try:
        await last
    except (CommandError, LinkLostError) as error:
        return [*collector.responses, _response_to(error)]
    return [*collector.responses, DONE]


def _response_to(error: BaseException) -> ReplicateResponse:
    line = error.line if isinstance(error, CommandError) else ""
    return next((response for start, response in _RESPONSES if line.startswith(start)), RETRY_LATER)
