"""Client-side MULTI/EXEC transactions."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Self

from twisted.internet.defer import Deferred

from hypercache.client.command_info import as_bytes, unsupported_reason
from hypercache.client.commands import Commands
from hypercache.client.connection import Argument, Connection, IgnoredRequest, Request, pack
from hypercache.client.connector import all_of
from hypercache.client.dispatcher import RETRYABLE_ERRORS, RoutedRequest
from hypercache.errors import CommandError, ConflictError, HyperCacheError, LinkLostError
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Sequence
    from types import TracebackType

    from hypercache.client.pool import ConnectionPool


class QueuedReply(Deferred[Any]):
    """Deferred reply to a command in a transaction."""

    def __await__(self) -> Generator[Deferred[Any], None, Any]:
        """Wait for the reply. Raises if the transaction has not run yet, since waiting would deadlock."""
        if not self.called:
            raise HyperCacheError("the commands of a transaction run when its block ends: await this after it, or use read()")
        return super().__await__()


class _QueueingReply(IgnoredRequest):
    """Receives the reply to MULTI or to a queued command, and records errors."""

    def __init__(self, errors: list[CommandError]) -> None:
        super().__init__()
        self._errors = errors

    def on_error_reply(self, error: CommandError) -> None:
        self._errors.append(error)


class TransactionRequest(RoutedRequest):
    """A whole transaction as one request. Its reply is the reply to EXEC."""

    commands: Sequence[tuple[Argument, ...]]  # the commands between MULTI and EXEC
    errors: list[CommandError]  # errors returned while the commands were queued

    def slot(self) -> int:
        """Return the slot of all keys, or -1 if there is no single slot."""
        command_table = self.dispatcher.command_table
        slots = {command_table.find(request).slot_of(request) for request in map(as_bytes, self.commands)} - {-1}
        return slots.pop() if len(slots) == 1 else -1

    def is_retryable(self) -> bool:
        """Return whether all commands are safe to retry."""
        command_table = self.dispatcher.command_table
        return all(command_table.find(request).is_read for request in map(as_bytes, self.commands))

    def send_on(self, connection: Connection) -> None:
        """Send the transaction in one write."""
        self.errors = send_transaction(connection, self, self.commands)

    def on_error_reply(self, error: CommandError) -> None:
        """Report the first queueing error instead of the generic EXECABORT."""
        super().on_error_reply(self.errors[0] if self.errors else error)


def send_transaction(connection: Connection, request: Request, commands: Sequence[tuple[Argument, ...]]) -> list[CommandError]:
    """Send MULTI, the commands and EXEC. The returned list holds the queueing errors once EXEC has its reply."""
    errors: list[CommandError] = []
    parts = [("MULTI",), *commands, ("EXEC",)]
    packed = b"".join(map(pack, parts))
    connection.send(request, packed, [_QueueingReply(errors) for _ in parts[1:]])
    return errors


class Transaction(Commands):
    """Queues commands and runs them atomically when the ``async with`` block ends.

    Each method returns a Deferred, as the client's methods do. It fires after the block has ended.
    """

    def __init__(
        self,
        run: Callable[[Sequence[tuple[Argument, ...]]], Deferred[Any]],
        pool: ConnectionPool,
        watched: tuple[bytes | str, ...],
        ended: Callable[[Sequence[tuple[Argument, ...]]], None],
    ) -> None:
        self._run = run
        self._pool = pool
        self._watched = watched
        self._on_end = ended
        self._connection: Connection | None = None
        self._commands: list[tuple[Argument, ...]] = []
        self._replies: list[Deferred[Any]] = []

    def execute(self, *arguments: Argument) -> Deferred[Any]:
        """Queue a command. Its Deferred fires after the block has ended."""
        if refusal := unsupported_reason(as_bytes(arguments)):
            raise HyperCacheError(refusal)
        self._commands.append(arguments)
        self._replies.append(QueuedReply())
        return self._replies[-1]

    async def read(self, *arguments: Argument) -> Any:
        """Run a command immediately, so that the queued commands can depend on its reply. Requires watched keys."""
        if self._connection is None:
            raise HyperCacheError("read() requires a transaction with watched keys: client.transaction(KEY, …)")
        return await self._pool.with_timeout(self._connection.request(*arguments))

    async def __aenter__(self) -> Self:
        """Watch the keys, if the transaction has any, and return the transaction."""
        if self._watched:
            keys = as_bytes(self._watched)
            slots = {slot_of(key) for key in keys}
            self._connection, _ = await self._pool.begin([b"WATCH", *keys], slots.pop() if len(slots) == 1 else -1)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        """Run the queued commands, unless the block has raised. Raises ConflictError if a watched key has changed or moved."""
        try:
            if kind is None and self._commands:
                await self._commit()
            elif kind is None and self._connection is not None:
                await self._connection.request("UNWATCH")
        finally:
            connection, self._connection = self._connection, None
            if connection is not None:
                if kind is not None:
                    connection.close()
                self._pool.release(connection)

    async def _commit(self) -> None:
        try:
            replies = await (self._run(self._commands) if self._connection is None else self._run_watched(self._connection))
        finally:
            self._on_end(self._commands)
        if replies is None:
            raise ConflictError(f"{', '.join(map(str, self._watched))}: changed by another client; the transaction was not run")
        for deferred, reply in zip(self._replies, replies, strict=True):
            if isinstance(reply, CommandError):
                deferred.errback(reply)
            else:
                deferred.callback(reply)
        await all_of(self._replies)

    async def _run_watched(self, connection: Connection) -> Any:
        request = Request()
        errors = send_transaction(connection, request, self._commands)
        try:
            return await self._pool.with_timeout(request)
        except CommandError as error:
            cause = errors[0] if errors else error
            if cause.line.partition(" ")[0] in {"MOVED", "ASK", *RETRYABLE_ERRORS}:
                raise ConflictError(f"the keys moved to another server; the transaction was not run: {cause}") from None
            raise cause from None
        except LinkLostError as error:
            raise LinkLostError(f"{error}; whether the transaction ran is unknown") from None
