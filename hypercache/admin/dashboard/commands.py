"""Runs commands for the dashboard as an ACL user, through the same engine, checks and routing as those of any client."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import hiredis
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hypercache.admin.dashboard._limits import DASHBOARD_COMMAND_SECONDS
from hypercache.errors import CommandError
from hypercache.limits import DATABASES_COUNT
from hypercache.resp import RequestParser, Session
from hypercache.resp.acl.visibility import Subject, may_see
from hypercache.resp.execution.engine import Engine
from hypercache.resp.execution.failover import NOT_COMMITTED
from hypercache.resp.replies import bulks
from hypercache.store.keyspace import store_name

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.net.resp_server.factory import ClientFactory
    from hypercache.resp.acl.account import Account

_POLL_SECONDS: Final = 0.002

Request = Sequence[bytes | str | int]


class UserCommands:
    """Runs commands on this member. Each call has a session of its own."""

    def __init__(self, clients: ClientFactory) -> None:
        self._clients = clients

    def exists(self, name: bytes) -> bool:
        """Return whether this member has a command, which may belong to a plug-in."""
        return self._clients.table.resolve([name]) is not None

    def stores_for(self, user: str, stores: Iterable[str], *request: bytes) -> list[str]:
        """Return the given stores and the first databases in which a user may run a command. Raises CommandError if none."""
        keyspace: Any = self._clients.server.keyspace
        first = keyspace.by_index(0).name
        # A node creates a database at its first use, so after a restart the caller may not know an empty one.
        stores = sorted({*stores, *map(store_name, range(min(keyspace.databases, DATABASES_COUNT)))})
        selectable = [name for name in stores if name == first or not self.denial(user, b"SELECT", name.encode(), store=name)]
        permitted = [name for name in selectable if not self.denial(user, *request, store=name)]
        if not permitted:
            self.require(user, *request, store=first)
        return permitted

    def may_see(self, user: str, store: str, key: bytes) -> bool:
        """Return whether a user may select a store, and read a key in it."""
        return may_see(self._clients.server, self._account(user).permissions, Subject(store, (key,)))

    def require(self, user: str, *request: bytes, store: str = "") -> None:
        """Raise CommandError unless a user may run a command."""
        if denial := self.denial(user, *request, store=store):
            raise CommandError(denial)

    def denial(self, user: str, *request: bytes, store: str = "") -> str:
        """Return why a user may not run a command; empty if it may. Without ``store``, a data command needs ``alldbs``."""
        permissions, entry = self._account(user).permissions, self._clients.table.resolve(list(request))
        assert entry is not None, "the caller has checked that the command exists"
        denial = None if permissions is None else permissions.denial(entry, request, store)
        return "" if denial is None else denial.line()

    async def run(self, user: str, store: str, *requests: Request) -> list[Any]:
        """Return the replies. Raises CommandError for the first error reply."""
        replies = await self.attempt(user, store, *requests)
        for reply in replies:
            if isinstance(reply, CommandError):
                raise reply
        return replies

    async def attempt(self, user: str, store: str, *requests: Request) -> list[Any]:
        """Return the replies, with a CommandError for each error reply. ``store`` is empty for commands without keys."""
        server = self._clients.server
        session = Session(0, server.keyspace, server, server.keyspace.now_ms)
        session.account, session.authenticated, session.name = self._account(user), True, b"dashboard"
        engine = Engine(session, self._clients.table, RequestParser(), lambda: None)
        try:
            if store and store != session.store.name:
                # If its number is mapped to another store, a database is selected by its name.
                numbers = {
                    store_name(each): each for each in range(server.keyspace.databases) if each not in server.keyspace.mapped
                }
                (reply,) = await self._exchange(engine, [("SELECT", numbers.get(store, store))])
                if isinstance(reply, CommandError):
                    raise reply
            replies = await self._exchange(engine, requests)
            if (wait := session.dependencies.take()) is not None:
                committed: Deferred[bool] = Deferred()
                wait.hold(committed.callback)
                if not await committed:
                    raise CommandError(f"ERR {NOT_COMMITTED}; a write may still take effect")
            return replies
        finally:
            session.closing = True
            engine.close()

    async def _exchange(self, engine: Engine, requests: Sequence[Request]) -> list[Any]:
        clients, reader = self._clients, hiredis.Reader(replyError=CommandError)
        deadline = clients.clock.seconds() + DASHBOARD_COMMAND_SECONDS
        data = b"".join(bulks([each if isinstance(each, bytes) else str(each).encode() for each in args]) for args in requests)
        while True:
            output = engine.feed(data, int(clients.wall() * 1000))
            reader.feed(output if isinstance(output, bytes) else b"".join(output))
            clients.after_feed()
            if not engine.stalled:
                break
            if clients.clock.seconds() >= deadline:
                raise CommandError("ERR the command timed out; it may still take effect")
            # Polling also covers CLIENT PAUSE and running scripts, whose end is not signalled.
            await deferLater(clients.clock, _POLL_SECONDS)
            data = b""
        replies = [reader.gets() for _ in requests]
        return [CommandError("ERR the command was not run") if reply is False else reply for reply in replies]

    def _account(self, user: str) -> Account:
        account = self._clients.server.users.get(user.encode())
        if account is None or not account.user.enabled:
            raise CommandError("NOPERM the user does not exist or is disabled")
        return account
