"""The public functions for asynchronous and scatter/gather commands of plug-ins (docs/guide/index-plugin.md).

`hypercache.plugin_loader.async_commands` runs these commands.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any

import hiredis

from hypercache.errors import CommandError
from hypercache.resp._limits import ASYNC_COMMAND_TIMEOUT_SECONDS
from hypercache.resp.metadata.traits import IS_SHARE_QUERY
from hypercache.resp.session import Session
from hypercache.resp.table import Command, Shares, command
from hypercache.slots import SLOT_NUMBERS, slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from twisted.internet.defer import Deferred

    from hypercache.resp.acl.permissions import Denial

    Declaration = Callable[[Callable[[Session, list[bytes]], Any]], Command]

__all__ = [
    "Shares",
    "call",
    "decode_reply",
    "gather_command",
    "has_key_access",
    "key_slot",
    "owned_slots",
    "require_key_access",
    "share_query",
    "user_name",
]


class CommandSession(Session, ABC):
    """The session that one run of an asynchronous command receives. Its store cannot be written."""

    __slots__ = ("entry", "owned", "request")

    entry: Command
    request: list[bytes]
    owned: Sequence[int] | None  # in a share query, the result of `owned_slots`

    @abstractmethod
    def call(self, request: list[bytes]) -> Deferred[bytes]:
        """Implement the function `call`."""


def share_query(name: str, *, timeout: float = ASYNC_COMMAND_TIMEOUT_SECONDS) -> Declaration:
    """Declare the function that each primary runs on its own slots. Export the result from the plug-in's module.

    The function receives a session and `Shares.arguments`, and returns an encoded reply. It may be a generator. It must be
    idempotent, because it runs again if slots move. ``timeout`` is in seconds.

    Its reply may have 1 GiB. It does not have the client's user, so it cannot use `call` or `require_key_access`. Clients cannot
    call it.
    """
    return command(
        name,
        -3,
        "readonly",
        "Queries a node's share of a store.",
        group="server",
        between_nodes=True,
        traits={IS_SHARE_QUERY},
        timeout=timeout or ASYNC_COMMAND_TIMEOUT_SECONDS,
    )


def gather_command(
    name: str, arity: int, flags: str = "readonly", summary: str = "", *, group: str, timeout: float = 0.0, **more: Any
) -> Declaration:
    """Declare a command that returns `Shares` (`hypercache.interfaces.IScatterGatherCommand`). It takes `command`'s arguments."""

    def declare(function: Callable[[Session, list[bytes]], Any]) -> Command:
        seconds = timeout or ASYNC_COMMAND_TIMEOUT_SECONDS
        return command(name, arity, flags, summary, group=group, shares=function, timeout=seconds, **more)(function)

    return declare


def owned_slots(session: Session) -> Sequence[int] | None:
    """Return the slots for which a share query answers: None for all, otherwise a sequence with 1 for each such slot.

    The node also has the keys of other slots, as a replica. The query must leave them out.
    """
    return _command_session(session, "owned_slots", in_share_query=True).owned


def key_slot(key: bytes) -> int:
    """Return a key's hash slot, from 0 to 16,383."""
    # An index keeps the result for each document, so equal results share one object.
    return SLOT_NUMBERS[slot_of(key)]


def call(session: Session, *request: bytes) -> Deferred[bytes]:
    """Run a data command as the client would. The Deferred fires with the encoded reply, which may be an error reply.

    The command is checked against the user's ACL and runs on the nodes of its keys. A write is as safe as the store's level
    requires when the Deferred fires. Only a command with the flag ``write`` may call writes.

    Raises:
        CommandError: the command cannot be called from here. It has not run.
    """
    if not request or not all(isinstance(each, bytes) for each in request):
        raise TypeError("call takes a command's name and arguments as bytes")
    return _command_session(session, "call").call(list(map(bytes, request)))


def decode_reply(reply: bytes) -> Any:
    """Decode a reply into bytes, int, float, bool, None, list or dict. Raises CommandError for an error reply."""
    if reply.startswith(b"-"):
        raise CommandError(reply[1:-2].decode("utf-8", "surrogateescape"))
    reader = hiredis.Reader(notEnoughData=NotImplemented)
    reader.feed(reply)
    value = reader.gets()
    if value is NotImplemented:
        raise ValueError("the reply is incomplete")
    return value


def require_key_access(session: Session, prefixes: Iterable[bytes], write: bool = False) -> None:
    """Raise CommandError, and add an entry to ACL LOG, unless the user may read (or write) all keys with these prefixes.

    Call it first in a command that uses keys that it does not declare, because errors and counts reveal data too.
    """
    own = _command_session(session, "require_key_access")
    denial = _first_denial(own, prefixes, write)
    if denial is not None:
        own.server.users.denials.add(own, denial.reason, denial.name, context="lua" if own.scripted else "")
        raise CommandError(denial.line())


def has_key_access(session: Session, prefixes: Iterable[bytes], write: bool = False) -> bool:
    """Return whether `require_key_access` would pass. It adds no entry to ACL LOG, so it suits a command that filters a list."""
    return _first_denial(_command_session(session, "has_key_access"), prefixes, write) is None


def user_name(session: Session) -> str:
    """Return the name of the client's user, as ACL WHOAMI does."""
    return _command_session(session, "user_name").account.name


def _first_denial(session: CommandSession, prefixes: Iterable[bytes], write: bool) -> Denial | None:
    permissions = session.account.permissions
    if permissions is None:
        return None
    denials = (
        permissions.prefix_denial(session.entry, session.request, session.store.name, each, write=write) for each in prefixes
    )
    return next(filter(None, denials), None)


def _command_session(session: Session, function: str, *, in_share_query: bool = False) -> CommandSession:
    """Return the session if the function is available in it. Other commands, and share queries, may run without their user."""
    if isinstance(session, CommandSession) and (IS_SHARE_QUERY in session.entry.traits) == in_share_query:
        return session
    place = "a share query" if in_share_query else "a generator command or a scatter/gather command, not in its share query"
    raise CommandError(f"ERR a plug-in can use {function} only in {place}")
