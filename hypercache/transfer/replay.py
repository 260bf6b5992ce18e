"""Applies the commands of an AOF or a replication stream to the target."""

from itertools import groupby, islice
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import TransferError
from hypercache.transfer.checkpoint import StartOverError
from hypercache.transfer.connection import ReplyError, pack
from hypercache.transfer.loader import check_fatal
from hypercache.transfer.retry import check_available

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from hypercache.transfer.loader import Loader

Command = list[bytes]
Change = tuple[int, Command]
"""A command and the database in which it runs."""
_Batch = tuple[int, list[Command]]

_IGNORED: Final = frozenset((b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH"))
WHOLE_DATABASES: Final = frozenset((b"FLUSHALL", b"FLUSHDB", b"SWAPDB"))
"""Commands that would also affect the keys that the target had before a merge."""
WITHOUT_KEYS: Final = WHOLE_DATABASES | {b"FUNCTION", b"SCRIPT"}
_ACROSS_DATABASES: Final = WITHOUT_KEYS | {b"MOVE", b"COPY", b"EVAL", b"EVALSHA"}


class Replayer:
    """Runs the commands of each database in order. Those of a transaction are held back until its EXEC, and then run one by one.

    ``on_reply`` is called with the database, each command (its name in upper case) and its reply.
    """

    def __init__(self, loader: Loader, on_reply: Callable[[int, Command, Any], None]) -> None:
        self.loader = loader
        self._on_reply = on_reply
        self.transaction: list[Command] | None = None  # the commands after an open MULTI
        self.database = 0

    def run(self, commands: Iterable[Command]) -> None:
        """Run commands and wait for their replies."""
        self.send([change for command in commands for change in self.resolve(command)])

    def resolve(self, command: Command) -> list[Change]:
        """Take the next command, and return the changes that it completes."""
        name = command[0] = command[0].upper()
        if name == b"MULTI":
            self.transaction = []
        elif name == b"EXEC":
            queued, self.transaction = self.transaction or [], None
            return [change for each in queued for change in self.resolve(each)]
        elif self.transaction is not None:
            self.transaction.append(command)
        elif name == b"SELECT":
            self.database = int(command[1])
        elif name not in _IGNORED:
            return [(self.database, _replacing(command) if name == b"FUNCTION" else command)]
        return []

    def send(self, changes: Iterable[Change]) -> None:
        """Run changes and wait for their replies. Raises ConnectionLostError if the target is not available."""
        for flushes_all, group in groupby(changes, lambda change: change[1][0] == b"FLUSHALL"):
            if flushes_all:
                # FLUSHALL would also empty the target's named stores.
                self._send([(number, [[b"FLUSHDB"]]) for number in sorted(self.loader.databases)])
            else:
                self._send(list(_by_database(group)))

    def _send(self, batches: list[_Batch]) -> None:
        """Run batches in one round trip."""
        loader, target = self.loader, self.loader.target
        # If a SELECT of the pipeline failed, the commands after it would run in another database.
        for database in sorted({database for database, _ in batches} - loader.databases):
            loader.select(database)
        loader.flush()
        requests, selects = [], []
        for database, batch in batches:
            selects.append(database != loader.selected)
            if selects[-1]:
                requests.append(pack(b"SELECT", database))
                loader.selected = database
            requests += [pack(*command) for command in batch]
        target.send(b"".join(requests))
        replies = iter(target.replies(len(requests)))
        for (database, batch), has_select in zip(batches, selects, strict=True):
            if has_select and isinstance(reply := next(replies), ReplyError):
                raise StartOverError(f"{target.name} cannot select {database}: {reply}")
            self._check(database, batch, islice(replies, len(batch)))

    def _check(self, database: int, batch: list[Command], replies: Iterable[Any]) -> None:
        loader, target = self.loader, self.loader.target
        for command, reply in zip(batch, replies, strict=True):
            if isinstance(reply, ReplyError):
                check_available(target, reply)
                check_fatal(target, reply)
                if command[0] == b"FUNCTION" and "not found" in str(reply):
                    continue
                if command[0] in WITHOUT_KEYS:
                    raise TransferError(f"{target.name} refused the source's {command[0].decode()}: {reply}")
            elif command[0] in (b"MOVE", b"COPY", b"SWAPDB"):
                loader.databases.update(other_databases(command))
            self._on_reply(database, command, reply)
        loader.report.counts["commands"] += len(batch)


def _by_database(changes: Iterable[Change]) -> Iterator[_Batch]:
    """Group changes by database. Each keeps its order, and a command that can affect another database keeps its place."""
    groups: dict[int, list[Command]] = {}
    for database, command in changes:
        if command[0] in _ACROSS_DATABASES:
            yield from groups.items()
            yield database, [command]
            groups = {}
        elif database in groups:
            groups[database].append(command)
        else:
            groups[database] = [command]
    yield from groups.items()


def _replacing(command: Command) -> Command:
    """Let a FUNCTION command replace libraries, because every primary of a Redis Cluster sends it."""
    options = [each.upper() for each in command[1:]]
    if options[:1] == [b"LOAD"]:
        return [*command[:2], b"REPLACE", command[-1]]
    return [*command[:3], b"REPLACE"] if options[:1] == [b"RESTORE"] and b"FLUSH" not in options else command


def other_databases(command: Command) -> list[int]:
    """Return the databases that MOVE, COPY or SWAPDB names."""
    name = command[0]
    if name == b"COPY":
        return [int(command[i + 1]) for i in range(3, len(command) - 1) if command[i].upper() == b"DB"]
    return [int(each) for each in {b"MOVE": command[2:], b"SWAPDB": command[1:]}.get(name, [])]
