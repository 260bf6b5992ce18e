"""Registry that maps message types to handlers."""

from typing import TYPE_CHECKING, Any

from zope.interface.verify import verifyObject

from hypercache.errors import SchemaError
from hypercache.interfaces import IMessageHandler
from hypercache.wire.messages import GenericError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.wire.schema import Schema


class Router:
    """The message handlers of a node.

    Args:
        handlers: objects that provide `IMessageHandler`. One with an attribute ``decoded_as`` gets its messages as that class.

    Attributes:
        answers: the response-only types. They have no handler and are delivered to the pending request.
        decoding: the schema with those classes, for the links.

    Raises:
        SchemaError: two handlers have the same type.
    """

    def __init__(self, schema: Schema, handlers: Iterable[Any] = ()) -> None:
        self.schema = schema
        self.decoding = schema.extended(())
        self._handlers: dict[int, Any] = {}
        self.answers = schema.answer_types | {GenericError.TYPE}
        for handler in handlers:
            self.add(handler)

    def add(self, handler: Any) -> None:
        """Register a handler.

        Raises:
            SchemaError: its type already has a handler.
        """
        verifyObject(IMessageHandler, handler)
        if handler.message_type in self._handlers:
            raise SchemaError(f"the type 0x{handler.message_type:02x} already has a handler")
        self._handlers[handler.message_type] = handler
        self.answers -= {handler.message_type}
        if hasattr(handler, "decoded_as"):
            self.decoding.decode_as(handler.decoded_as)

    def handler_for(self, message_type: int) -> Any | None:
        """Return the handler for a type, or None."""
        return self._handlers.get(message_type)
