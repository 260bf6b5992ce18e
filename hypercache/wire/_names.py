"""Custom messages that are sent by name, in frames of one type (wire-protocol.md, section 5)."""

import sys
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import MalformedMessageError
from hypercache.wire.header import BASE_VERSION, NAMED_TYPE, frame

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.wire.message import Message

NAME_MAX_BYTES: Final = 255
_DISCOVERY_PACKAGE: Final = "hypercache.plugins."


class NamedMessageError(MalformedMessageError):
    """A message that was sent by name cannot be decoded. ``name`` is empty if the receiver does not know it."""

    def __init__(self, text: str, name: str = "") -> None:
        super().__init__(text)
        self.name = name


def namespace_of(module: str) -> str:
    """Return the default namespace of a module's messages. A script has the one that it would have if it were imported."""
    if module == "__main__":
        script = sys.modules[module]
        file: str = getattr(script, "__file__", module)
        module = file.rpartition("/")[2].removesuffix(".py") if script.__spec__ is None else script.__spec__.name
    return module.removeprefix(_DISCOVERY_PACKAGE)


def with_name(functions: dict[str, Any]) -> dict[str, Any]:
    """Return the codec whose bodies begin with the name of their class, given that of the fields."""
    encode_fields, decode_fields = functions["encode_body"], functions["decode_body"]

    def encode(message: Message) -> bytes:
        body: bytes = message.PREFIX + encode_fields(message)
        return body

    def decode(body: bytes) -> Any:
        return decode_fields(body[len(_prefix_of(body)) :])

    return functions | {
        "encode_payload": encode,
        "encode_body": encode,
        "encode_pieces": lambda message: (message.PREFIX, encode_fields(message)),
        "encode_frame": lambda message: frame(BASE_VERSION, NAMED_TYPE, encode(message)),
        "decode_payload": decode,
        "decode_body": decode,
        "decode_pieces": lambda pieces: decode(b"".join(pieces)),
        "LAYOUT": None,
    }


def decode_named(classes: Mapping[bytes, type[Message]], body: bytes) -> Message:
    """Decode a body as the class that it names. ``classes`` has them by `Message.PREFIX`. Raises NamedMessageError."""
    prefix = _prefix_of(body)
    cls = classes.get(prefix)
    if cls is None:
        raise NamedMessageError(f"unknown message {prefix[1:].decode(errors='replace')!r}")
    try:
        return cls.decode_body(body if cls.TYPE == NAMED_TYPE else body[len(prefix) :])
    except Exception as error:  # noqa: BLE001 - the class may check its values in `__post_init__`
        raise NamedMessageError(str(error) or type(error).__name__, str(cls.ID)) from None


def _prefix_of(body: bytes) -> bytes:
    return bytes(body[: body[0] + 1]) if body else b""


class SentByName:
    """Stands in for a message whose ``TYPE`` would be ambiguous on a link."""

    __slots__ = ("_message",)
    TYPE = NAMED_TYPE

    def __init__(self, message: Message) -> None:
        self._message = message

    def __getattr__(self, name: str) -> Any:
        return getattr(self._message, name)

    def encode_body(self) -> bytes:
        """Return the name and the message's own body."""
        return self._message.PREFIX + self._message.encode_body()

    def encode_pieces(self) -> tuple[bytes, ...]:
        """Like `encode_body`, without copying large fields."""
        return self._message.PREFIX, *self._message.encode_pieces()
