"""Handler for SchemaRequest, which returns the declarations of all known messages, including those of plug-ins."""

import json
from functools import cached_property
from typing import TYPE_CHECKING

from zope.interface import implementer

from hypercache.interfaces import IMessageHandler
from hypercache.limits import SMALL_FRAME_BYTES
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError, SchemaRequest, SchemaResponse

if TYPE_CHECKING:
    from hypercache.net.peers.factory import PeerContext
    from hypercache.wire.schema import Schema


@implementer(IMessageHandler)
class SchemaHandler:
    """Responds to SchemaRequest with a response that it computes once."""

    message_type = SchemaRequest.TYPE
    requires_auth = True

    def __init__(self, schema: Schema) -> None:
        self._schema = schema

    @cached_property
    def _answer(self) -> SchemaResponse | GenericError:
        response = SchemaResponse(json.dumps(self._schema.document(), separators=(",", ":")))
        length = len(response.encode_payload())
        if length > SMALL_FRAME_BYTES:
            # Peers reject a larger message of this type.
            return GenericError(ErrorCode.MESSAGE_TOO_LARGE, SMALL_FRAME_BYTES, f"the schema is {length} bytes long")
        return response

    def handle(self, context: PeerContext, message: SchemaRequest) -> SchemaResponse | GenericError:
        """Return the schema."""
        return self._answer
