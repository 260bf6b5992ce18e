"""Handler for SchemaRequest, which returns the declarations of all known messages, including those of plug-ins."""

from __future__ import annotations

import json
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
    """Responds to SchemaRequest with a precomputed response."""

    message_type = SchemaRequest.TYPE
    requires_auth = True

    def __init__(self, schema: Schema) -> None:
        response = SchemaResponse(json.dumps(schema.document(), separators=(",", ":")))
        length = len(response.encode_payload())
        self._answer: SchemaResponse | GenericError = response
        if length > SMALL_FRAME_BYTES:
            # Peers reject a larger message of this type.
            self._answer = GenericError(ErrorCode.MESSAGE_TOO_LARGE, SMALL_FRAME_BYTES, f"the schema is {length} bytes long")

    def handle(self, context: PeerContext, message: SchemaRequest) -> SchemaResponse | GenericError:
        """Return the schema."""
        return self._answer
