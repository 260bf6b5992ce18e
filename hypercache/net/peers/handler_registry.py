"""Registry that maps message types to handlers."""

from typing import TYPE_CHECKING, Any

from zope.interface.verify import verifyObject

from hypercache.errors import SchemaError
from hypercache.interfaces import IMessageHandler
from hypercache.wire.messages import GenericError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.wire.message import MessageId
    from hypercache.wire.schema import Schema


class Router:
    """The message handlers of a node.

    Args:
        handlers: objects that provide `IMessageHandler`. One with an attribute ``decoded_as`` gets its messages as that class.

    Attributes:
        answers: the ids of the messages that are only responses. They have no handler and are delivered to the pending request.
        decoding: the schema with those classes, for the links.

    Raises:
        SchemaError: two handlers have the same type.
    """

    def __init__(self, schema: Schema, handlers: Iterable[Any] = ()) -> None:
        self.schema = schema
        self.decoding = schema.extended(())
        self._handlers: dict[MessageId, Any] = {}
        self.answers = frozenset((*schema.responses.values(), GenericError.TYPE))
        for handler in handlers:
            self.add(handler)

    def add(self, handler: Any) -> None:
        """Register a handler.

        Raises:
            SchemaError: its type already has a handler.
        """
        verifyObject(IMessageHandler, handler)
        message_id = handler.message_type if type(handler.message_type) is str else self.schema.id_of(handler.message_type)
        if message_id in self._handlers:
            raise SchemaError(f"{message_id if type(message_id) is str else f'the type 0x{message_id:02x}'} already has a handler")
        self._handlers[message_id] = handler
        self.answers -= {message_id}
        if hasattr(handler, "decoded_as"):
            self.decoding.decode_as(handler.decoded_as)

    def handler_for(self, message_id: MessageId) -> Any | None:
        """Return the handler for a `Message.ID`, or None."""
        return self._handlers.get(message_id)
