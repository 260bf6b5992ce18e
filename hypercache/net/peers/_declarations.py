"""The exchange of custom message declarations on a link (wire-protocol.md, section 5)."""

from typing import TYPE_CHECKING, Any

from hypercache.net.peers.handler_errors import shortened
from hypercache.wire import events
from hypercache.wire._compatibility import always_fits, conflict, declaration_of, is_same_message
from hypercache.wire._names import SentByName
from hypercache.wire.decoder import decoded
from hypercache.wire.extension import PLAIN_HEAD
from hypercache.wire.header import NAMED_TYPE
from hypercache.wire.messages import Declaration

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire import Extension, Message
    from hypercache.wire.message import MessageId
    from hypercache.wire.schema import Schema


class PeerDeclarations:
    """The peer's versions of this side's custom messages.

    Attributes:
        conflicts: by id, why the messages would be misread.
        by_name: the ids of the messages that are sent by name although they have a type, because that would be ambiguous.
    """

    __slots__ = ("_link", "_meanings", "_schema", "_theirs", "by_name", "conflicts")

    def __init__(self, link: PeerLink) -> None:
        self._link = link
        self._schema: Schema = link.factory.router.schema
        self._theirs: dict[MessageId, Declaration] = {}
        self._meanings: dict[int, type[Message]] = {}  # what the peer means by the types that are ambiguous here
        self.by_name = set(self._schema.ambiguous)
        self.conflicts: dict[MessageId, str] = {}

    def announce(self) -> None:
        """Send this side's declarations. Call this before any custom message is sent."""
        link = self._link
        for message_id in self._schema.owners:
            declaration = self._own(message_id)
            if len(PLAIN_HEAD + declaration.encode_body()) <= link.longest[Declaration.TYPE]:
                link.send(declaration)

    def received(self, declaration: Declaration) -> None:
        """Compare one of the peer's declarations with this side's, and log a conflict."""
        cls = self._counterpart(declaration)
        if cls is None or cls.ID in self._theirs or cls.ID in self.conflicts:
            return
        own = self._own(cls.ID)
        if reason := conflict(own, declaration):
            text = self.conflicts[cls.ID] = _mismatch(own, declaration, reason)
            self._link.factory.reports.warn("{address}: {text}", address=self._link.address, text=text)
        if not is_same_message(own, declaration):
            return
        self._theirs[cls.ID] = declaration
        if declaration.type == cls.TYPE and cls.ID in self.by_name:
            self._meanings[cls.TYPE] = cls
            self.by_name.remove(cls.ID)
        self._link.factory.introduced(self._link)

    def _counterpart(self, declaration: Declaration) -> type[Message] | None:
        """Return the class that would get the messages of one of the peer's declarations."""
        if declaration.type == NAMED_TYPE:
            return self._schema.by_id(declaration.id)
        classes = [cls for cls in self._schema.of_type(declaration.type) if cls.ID in self._schema.owners]
        if len(classes) > 1:
            classes = [cls for cls in classes if is_same_message(self._own(cls.ID), declaration)]
        return classes[0] if len(classes) == 1 else None

    def may_know(self, messages: Iterable[type[Message]]) -> bool:
        """Return whether the peer has declared one of these messages, or is of a release that declares none."""
        return not self._link.peer_has_lanes or any(cls.ID in self._theirs for cls in messages)

    def as_sent(self, message: Message) -> Any:
        """Return what to encode for a message. Call it only if `by_name` has any."""
        return SentByName(message) if message.ID in self.by_name else message

    def resolve(self, event: events.Extended) -> Any:
        """Return the event of an `Ambiguous` message, decoded as the class that the peer has declared."""
        ambiguous: Any = event.message
        cls = self._meanings.get(ambiguous.TYPE)
        if cls is None:
            return ambiguity(ambiguous.TYPE, event.extension, event.size)
        return decoded(cls, cls.decode_body, ambiguous.body, event.extension, event.size)

    def refusal(self, message: Message, extension: Extension) -> str:
        """Return why a message must not be handled; empty if it may. A request is refused if its response would be."""
        reason = self.conflicts.get(message.ID, "")
        if not reason and extension.exchange is not None and not extension.reply:
            return self.conflicts.get(self._schema.responses.get(message.ID, -1), "")
        return reason

    def explain(self, message_id: MessageId, reason: str) -> str:
        """Return the error text for a message that cannot be used, with both versions if they are the cause."""
        if message_id in self.conflicts:
            return self.conflicts[message_id]
        if reason in self.conflicts.values() or message_id not in self._schema.owners:
            # The conflict is that of its response, or the message is unknown.
            return shortened(reason)
        own, theirs = self._own(message_id), self._theirs.get(message_id)
        reason = reason.removeprefix(f"{own.name}: ")
        if theirs is None or always_fits(theirs, own):
            return shortened(f"{own.name} is invalid: {reason}")
        return _mismatch(own, theirs, reason)

    def _own(self, message_id: MessageId) -> Declaration:
        cls = self._schema.by_id(message_id)
        assert cls is not None
        return declaration_of(cls, self._schema.owners[message_id], is_named=message_id in self._schema.ambiguous)


def ambiguity(message_type: int, extension: Extension | None = None, size: int = 0) -> events.Undecodable:
    """Return the event for a message whose type several plug-ins use, if the peer has declared none of them."""
    reason = f"several plug-ins use the type 0x{message_type:02x}, and the sender has declared none of their messages"
    return events.Undecodable(message_type, reason, extension, size)


def _mismatch(own: Declaration, theirs: Declaration, reason: str) -> str:
    name = "that" if own.name == theirs.name else own.name
    return shortened(f"{theirs.name} of {theirs.owner} does not fit {name} of {own.owner}: {reason}")
