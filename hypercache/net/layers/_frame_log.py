"""The layer for ``log.frames``. It is the highest, so it sees frames without TLS, signatures and compression."""

import reprlib
import sys
from typing import TYPE_CHECKING, Any, Final

import msgspec
from twisted.logger import Logger
from zope.interface import implementer

from hypercache.config.choices import choose
from hypercache.errors import MalformedMessageError
from hypercache.interfaces import IFrameLayerFactory
from hypercache.net.layers.stack import Frame, FrameLayer, LinkView
from hypercache.wire import Decoder, Extension, Message, events
from hypercache.wire.extension import read_extension
from hypercache.wire.header import BASE_VERSION, CUSTOM_TYPES, EXTENDED_VERSION, NAMED_TYPE
from hypercache.wire.messages import GenericError, StreamReset

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.wire.schema import Schema

_FIELD_MAX_CHARACTERS: Final = 200

_log = Logger()


@implementer(IFrameLayerFactory)
class FrameLogFactory:
    """Creates the layer for each link. Raises ConfigurationError if one of ``names`` is neither a message nor a group."""

    name = "log"
    order = sys.maxsize
    capability = 0
    base_peers = True

    def __init__(self, names: Iterable[str], schema: Schema) -> None:
        groups = {"all": range(256), "plugins": (*CUSTOM_TYPES, GenericError.TYPE, StreamReset.TYPE)}
        choices: dict[str, Iterable[int | bytes]] = dict(groups)
        choices |= {schema.name_of(cls): (cls.PREFIX if cls.TYPE == NAMED_TYPE else cls.TYPE,) for cls in schema}
        # The type bytes, and the prefixes of the messages that are sent by name.
        self._types = frozenset(each for name in names for each in choose("log.frames", name, choices))
        self._schema = schema

    def layer(self, link: LinkView) -> _FrameLog:
        """Return the layer of one link."""
        return _FrameLog(link, self._types, self._schema)


class _FrameLog(FrameLayer):
    def __init__(self, link: LinkView, types: frozenset[int | bytes], schema: Schema) -> None:
        self._link = link
        self._types = types
        self._schema = schema
        self._decoder = Decoder(schema, max_frame=link.max_frame)

    def send(self, frames: list[Frame]) -> None:
        self._log("sent to", frames)
        self.below.send(frames)

    def receive(self, frames: list[Any]) -> None:
        self._log("received from", frames)
        self.above.receive(frames)

    def _log(self, direction: str, frames: list[Any]) -> None:
        for frame in frames:
            if type(frame) is tuple and (frame[0] in self._types or self._has_chosen_name(*frame)):
                text = self._describe(*frame)
                _log.info("{direction} {address}: {text}", direction=direction, address=self._link.address, text=text)

    def _has_chosen_name(self, message_type: int, payload: bytes) -> bool:
        if message_type != NAMED_TYPE:
            return False
        try:
            start = read_extension(payload)[1] if self._link.extended else 0
        except MalformedMessageError:
            return False
        return any(type(each) is bytes and payload.startswith(each, start) for each in self._types)

    def _describe(self, message_type: int, payload: bytes) -> str:
        decoded: list[Any] = []
        self._decoder.open(EXTENDED_VERSION if self._link.extended else BASE_VERSION, message_type, bytes(payload), decoded)
        event, cls = decoded[0], self._schema.by_type(message_type)
        message = event.message if isinstance(event, events.Extended) else event
        if isinstance(message, Message):
            text = _SHORT.repr(message)
        elif cls is None:
            text = f"{len(payload)} bytes of the unknown type 0x{message_type:02x}"
        elif isinstance(event, events.PartArrived):
            text = f"a fragment of {cls.__name__}, {len(event.body)} bytes"
        else:
            text = f"{len(payload)} bytes that are no valid {cls.__name__}: {event.reason}"
        return text if isinstance(event, Message) else _role(getattr(event, "extension", None) or Extension()) + text


def _role(extension: Extension) -> str:
    role = f"stream {extension.stream} " if extension.stream else ""
    if extension.exchange is None:
        return role
    return f"{role}{'response' if extension.reply else 'request'} {extension.exchange} "


class _ShortRepr(reprlib.Repr):
    """Shortens each field. The standard class formats bytes and structs in full first, which takes long for 16 MiB."""

    def __init__(self) -> None:
        super().__init__()
        self.maxstring = self.maxother = _FIELD_MAX_CHARACTERS

    def repr1(self, x: Any, level: int) -> str:
        if isinstance(x, bytes | bytearray) and len(x) > _FIELD_MAX_CHARACTERS:
            return f"{x[:_FIELD_MAX_CHARACTERS]!r}... ({len(x)} bytes)"
        if isinstance(x, msgspec.Struct) and level > 0:
            fields = (f"{name}={self.repr1(getattr(x, name), level - 1)}" for name in x.__struct_fields__)
            return f"{type(x).__name__}({', '.join(fields)})"
        return repr(x) if isinstance(x, bytes) else super().repr1(x, level)


_SHORT: Final = _ShortRepr()
