"""Commands that run together, from MULTI to EXEC."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Self

from twisted.internet.defer import Deferred

from hypercache.client.command_info import as_bytes, refusal_of
from hypercache.client.commands import Commands
from hypercache.client.connection import Argument, Connection, Request, Unheeded, pack
from hypercache.client.connector import all_of
from hypercache.client.dispatcher import LATER, Routed
from hypercache.errors import CommandError, ConflictError, HyperCacheError, LinkLostError
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Sequence
    from types import TracebackType

    from hypercache.client.pool import Singles


class Queued(Deferred[Any]):
    """The reply to a command of a transaction."""

    def __await__(self) -> Generator[Deferred[Any], None, Any]:
        """Wait for it, unless that would be for ever."""
        if not self.called:
            raise HyperCacheError("the commands of a transaction run when its block ends: await this behind it, or ask with read()")
        return super().__await__()


class _Step(Unheeded):
    """Takes what the server says of a command before EXEC."""

    def __init__(self, faults: list[CommandError]) -> None:
        super().__init__()
        self._faults = faults

    def refuse(self, error: CommandError) -> None:
        self._faults.append(error)


class Batch(Routed):
    """All of a transaction as one request, whose reply is that to EXEC."""

    commands: Sequence[tuple[Argument, ...]]  # what stands between MULTI and EXEC
    faults: list[CommandError]  # what the server refused of that

    def slot(self) -> int:
        """Return the slot of all keys; -1 where there is none, or more than one."""
        rules = self.dispatcher.rules
        slots = {rules.find(request).slot_of(request) for request in map(as_bytes, self.commands)} - {-1}
        return slots.pop() if len(slots) == 1 else -1

    def may_repeat(self) -> bool:
        """Say whether all of it may run again."""
        rules, writes = self.dispatcher.rules, self.dispatcher.repeat_writes
        return all(rules.find(request).may_repeat(request, writes=writes) for request in map(as_bytes, self.commands))

    def go(self, connection: Connection) -> None:
        """Leave in one piece."""
        self.faults = send_together(connection, self, self.commands)

    def refuse(self, error: CommandError) -> None:
        """Take the cause in place of EXECABORT, which says only that there is one."""
        super().refuse(self.faults[0] if self.faults else error)


def send_together(connection: Connection, request: Request, commands: Sequence[tuple[Argument, ...]]) -> list[CommandError]:
    """Send MULTI, commands and EXEC; return what will have the errors of all but EXEC when that is answered."""
    faults: list[CommandError] = []
    parts = [("MULTI",), *commands, ("EXEC",)]
    packed = b"".join(map(pack, parts))
    connection.send(request, packed, [_Step(faults) for _ in parts[1:]])
    return faults


class Transaction(Commands):
    """Collects commands, and runs them when its block ends: all of them, with nobody else's between them.

    Each method returns a Deferred as the client's does. It fires when the block has ended.
    """

    def __init__(
        self,
        run: Callable[[Sequence[tuple[Argument, ...]]], Deferred[Any]],
        singles: Singles,
        watched: tuple[bytes | str, ...],
        ended: Callable[[Sequence[tuple[Argument, ...]]], None],
    ) -> None:
        self._run = run
        self._singles = singles
        self._watched = watched
        self._ended = ended
        self._connection: Connection | None = None
        self._commands: list[tuple[Argument, ...]] = []
        self._replies: list[Deferred[Any]] = []

    def execute(self, *arguments: Argument) -> Deferred[Any]:
        """Add a command; its Deferred has the reply when the block has ended."""
        if refusal := refusal_of(as_bytes(arguments)):
            raise HyperCacheError(refusal)
        self._commands.append(arguments)
        self._replies.append(Queued())
        return self._replies[-1]

    async def read(self, *arguments: Argument) -> Any:
        """Run a command at once, before the others: what these do can depend on it. The transaction must watch the keys."""
        if self._connection is None:
            raise HyperCacheError("read() is for a transaction that watches what it reads: client.transaction(KEY, …)")
        return await self._singles.in_time(self._connection.request(*arguments))

    async def __aenter__(self) -> Self:
        if self._watched:
            keys = as_bytes(self._watched)
            slots = {slot_of(key) for key in keys}
            self._connection, _ = await self._singles.begin([b"WATCH", *keys], slots.pop() if len(slots) == 1 else -1)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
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
                self._singles.give_back(connection)

    async def _commit(self) -> None:
        try:
            replies = await (self._run(self._commands) if self._connection is None else self._run_watched(self._connection))
        finally:
            self._ended(self._commands)
        if replies is None:
            raise ConflictError(f"{', '.join(map(str, self._watched))}: changed by others; nothing of the transaction was done")
        for deferred, reply in zip(self._replies, replies, strict=True):
            if isinstance(reply, CommandError):
                deferred.errback(reply)
            else:
                deferred.callback(reply)
        await all_of(self._replies)

    async def _run_watched(self, connection: Connection) -> Any:
        request = Request()
        faults = send_together(connection, request, self._commands)
        try:
            return await self._singles.in_time(request)
        except CommandError as error:
            cause = faults[0] if faults else error
            if cause.line.partition(" ")[0] in {"MOVED", "ASK", *LATER}:
                raise ConflictError(
                    f"the keys went to another server meanwhile; nothing of the transaction was done: {cause}"
                ) from None
            raise cause from None
        except LinkLostError as error:
            raise LinkLostError(f"{error}; whether the transaction ran is unknown") from None
