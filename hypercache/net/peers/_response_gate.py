"""Keeps the responses to forwarded commands behind the store log (docs/internals/durability.md, "The output gate").

A stalled log lets all other output pass. So a response must not reach the transport, where it can no longer be told from a
heartbeat, before the log has the changes of its commands.
"""

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import RequestError
from hypercache.wire import ErrorCode, Extension
from hypercache.wire.extension import REPLY_HEAD_BYTES
from hypercache.wire.messages import Command, CommandReply, GenericError
from hypercache.wire.parts import Payload, Pieces

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.core._compiled import OutputGate

NOT_LOGGED: Final = GenericError(ErrorCode.INTERNAL_ERROR, 0, "the log of the stores cannot be written")
"""The sender repeats the reads, and reports an unknown outcome for the writes."""


class ResponseGate:
    """Holds the responses of one link, as `ClientProtocol.await_log` holds replies. The sender's limits also limit their number.

    Attributes:
        precedes_stall: returns whether a request began before the log stalled. None unless a stalled log lacks changes.
    """

    __slots__ = ("_link", "gate", "precedes_stall")

    def __init__(self, link: Any, gate: OutputGate) -> None:
        self._link = link
        self.gate = gate
        self.precedes_stall: Callable[[int], bool] | None = None

    @property
    def is_open(self) -> bool:
        """Whether all responses may leave."""
        return self.precedes_stall is None and not self.gate.is_closed()

    def holds(self, message_type: int, payload: Payload) -> bool:
        """Take over a frame if it is a response that must wait for the log. Return whether it is."""
        log = self.gate.log
        if message_type != CommandReply.TYPE or log is None or self.is_open:
            return False
        head = payload.pieces[0] if isinstance(payload, Pieces) else payload
        number = int.from_bytes(head[1:REPLY_HEAD_BYTES])
        if self.precedes_stall is not None and not self.precedes_stall(number):
            return False
        log.wait(partial(self._release, number, payload))
        return True

    def _release(self, number: int, payload: Payload, error: str | None) -> None:
        link = self._link
        if error is not None:
            link.responder.reply(NOT_LOGGED, Command.TYPE, Extension(number))
        elif not isinstance(payload, Pieces):
            # Urgent frames are not checked again. The frames that were queued before this one have been written.
            link.outgoing.put_urgent((CommandReply.TYPE, payload))
        elif link.connected_now:
            with suppress(RequestError):
                link.departures.put(CommandReply.TYPE, payload)
