"""The exchange of custom message declarations on a link (wire-protocol.md, section 5)."""

from typing import TYPE_CHECKING

from hypercache.net.peers.handler_errors import shortened
from hypercache.wire._compatibility import conflict, declaration_of
from hypercache.wire.extension import PLAIN_HEAD
from hypercache.wire.messages import Declaration

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire import Extension, Message


class PeerDeclarations:
    """The peer's versions of this side's custom messages.

    Attributes:
        conflicts: by type, why its messages would be misread.
    """

    __slots__ = ("_link", "_owners", "_schema", "conflicts")

    def __init__(self, link: PeerLink) -> None:
        self._link = link
        self._schema = link.factory.router.schema
        self._owners: dict[int, str] = {}
        self.conflicts: dict[int, str] = {}

    def announce(self) -> None:
        """Send this side's declarations. Call this before any custom message is sent."""
        link = self._link
        for message_type in self._schema.owners:
            declaration = self._own(message_type)
            if len(PLAIN_HEAD + declaration.encode_body()) <= link.longest[Declaration.TYPE]:
                link.send(declaration)

    def received(self, declaration: Declaration) -> None:
        """Compare one of the peer's declarations with this side's, and log a conflict."""
        message_type = declaration.type
        if message_type not in self._schema.owners or message_type in self._owners:
            return
        self._owners[message_type] = declaration.owner
        reason = conflict(self._own(message_type), declaration)
        if reason:
            text = self.conflicts[message_type] = self.explain(message_type, reason)
            self._link.factory.reports.warn("{address}: {text}", address=self._link.address, text=text)
        self._link.factory.introduced(self._link)

    def may_know(self, messages: Iterable[type[Message]]) -> bool:
        """Return whether the peer has declared one of these types, or is of a release that declares none."""
        return not self._link.peer_has_lanes or any(cls.TYPE in self._owners for cls in messages)

    def refusal(self, message: Message, extension: Extension) -> str:
        """Return why a message must not be handled; empty if it may. A request is refused if its response would be."""
        reason = self.conflicts.get(message.TYPE, "")
        if not reason and extension.exchange is not None and not extension.reply:
            return self.conflicts.get(message.ANSWER, "")
        return reason

    def explain(self, message_type: int, reason: str) -> str:
        """Return the error text for a message that cannot be used, with its name and both versions."""
        if message_type in self.conflicts:
            return self.conflicts[message_type]
        if reason in self.conflicts.values():
            # The conflict is that of its response.
            return reason
        cls = self._schema.by_type(message_type)
        if cls is None:
            return reason
        theirs = self._owners.get(message_type, "an unknown version")
        reason = reason.removeprefix(f"{cls.__name__}: ")
        if theirs == self._schema.owners[message_type]:
            return shortened(f"{cls.__name__} of {theirs} is invalid: {reason}")
        return shortened(f"{cls.__name__} of {theirs} does not fit that of {self._schema.owners[message_type]}: {reason}")

    def _own(self, message_type: int) -> Declaration:
        cls = self._schema.by_type(message_type)
        assert cls is not None
        return declaration_of(cls, self._schema.owners[message_type])
