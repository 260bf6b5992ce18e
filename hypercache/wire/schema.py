"""The messages that a process knows (wire-protocol.md, section 5)."""

import json
from collections.abc import Iterable, Iterator
from functools import cached_property, partial
from typing import Any, Final

import msgspec
import xxhash

from hypercache.errors import SchemaError
from hypercache.wire import kinds
from hypercache.wire._named_fields import named_fields, type_name
from hypercache.wire._names import decode_named
from hypercache.wire.codegen import compiled_layout
from hypercache.wire.header import CUSTOM_TYPES, NAMED_TYPE
from hypercache.wire.message import Message, MessageId, check_fields, check_type, declare

_KIND_NAMES: Final[dict[type[kinds.Part], str]] = {
    kinds.Number: "u",
    kinds.Flag: "bool",
    kinds.Reserved: "reserved",
    kinds.Fixed: "bytes",
    kinds.Length: "length",
    kinds.Blob: "bytes",
    kinds.Text: "text",
    kinds.ShortText: "short text",
    kinds.Rest: "rest",
    kinds.Count: "count",
    kinds.Entries: "entries",
    kinds.TrailingFlag: "trailing bool",
}


class Ambiguous(Message, frozen=True):
    """The body of a frame whose type several plug-ins use. The peer's declarations say which message it is."""

    PARTS = (kinds.rest("body"),)
    body: bytes


class Schema:
    """The supported messages, by id and by type byte.

    Includes those of the schema that it ``extends``. Raises SchemaError for a bad declaration, a duplicate name, or a type that
    is built in or that one owner uses twice.

    Attributes:
        owners: for the id of each custom message, the name and version of the plug-in or program that handles it, or else has
            declared it first.
        responses: for the id of each request, that of its response.
        ambiguous: the ids of the messages that share their type byte.
    """

    def __init__(self, messages: Iterable[type[Message]], *, extends: Schema | None = None, owner: str = "a program") -> None:
        self.owners: dict[MessageId, str] = dict(extends.owners) if extends else {}
        self.responses: dict[MessageId, MessageId] = dict(extends.responses) if extends else {}
        self._by_id: dict[MessageId, type[Message]] = dict(extends._by_id) if extends else {}
        self._by_type: dict[int, tuple[type[Message], ...]] = dict(extends._by_type) if extends else {}
        self._declared: dict[int, type[Message]] = {}
        added = [cls for cls in messages if not self._is_shared(cls)]
        for cls in added:
            self._add(cls, owner)
        for cls in (each for each in added if each.ANSWER >= 0):
            # The owner's own class is the last of its type.
            response = cls.RESPONSE or next(reversed(self.of_type(cls.ANSWER)), None)
            self.responses[cls.ID] = cls.ANSWER if response is None else response.ID
        shared = (classes for message_type, classes in self._by_type.items() if len(classes) > 1 and message_type != NAMED_TYPE)
        self.ambiguous = frozenset(cls.ID for classes in shared for cls in classes)

    def _is_shared(self, cls: Any) -> bool:
        """Return whether another owner has the same class."""
        message_id = getattr(cls, "ID", None)
        return message_id in self.owners and self._by_id[message_id] is cls

    def _add(self, cls: type[Message], owner: str) -> None:
        check_type(cls)
        if cls.TYPE != NAMED_TYPE and any(self.owners.get(each.ID, owner) == owner for each in self.of_type(cls.TYPE)):
            raise SchemaError(f"{cls.__name__}: the type 0x{cls.TYPE:02x} is taken")
        if cls.ID in self._by_id:
            raise SchemaError(f"the name {cls.ID} is taken; set another NAMESPACE in one of the classes")
        check_fields(cls)
        if cls.TYPE in CUSTOM_TYPES:
            # Now, so that a bad annotation fails the start, and a subclass does not send with the codec of its base.
            declare(cls)
            self.owners[cls.ID] = owner
        self._by_id[cls.ID] = cls
        self._by_type[cls.TYPE] = (*self.of_type(cls.TYPE), cls)

    def __iter__(self) -> Iterator[type[Message]]:
        return iter(sorted(self._by_id.values(), key=lambda cls: (cls.TYPE, cls.PREFIX)))

    def by_id(self, message_id: MessageId) -> type[Message] | None:
        """Return the class with a `Message.ID`, or None if it is unknown."""
        return self._by_id.get(message_id)

    def of_type(self, message_type: int) -> tuple[type[Message], ...]:
        """Return the classes that have a type byte."""
        return self._by_type.get(message_type, ())

    def id_of(self, message_type: int) -> MessageId:
        """Return the id of the message that a type byte stands for; the byte itself if that is not just one."""
        classes = self.of_type(message_type)
        return classes[0].ID if len(classes) == 1 and message_type != NAMED_TYPE else message_type

    def by_type(self, message_type: int) -> type[Message] | None:
        """Return the class that decodes the frames of a type, with its codec generated, or None if the type is unknown."""
        return self._declared.get(message_type) or self._declare(message_type)

    def _declare(self, message_type: int) -> type[Message] | None:
        classes = self.of_type(message_type)
        cls: type[Message]
        if message_type == NAMED_TYPE:
            cls = self._reader_of_names()
        elif len(classes) > 1:
            cls = type("Ambiguous", (Ambiguous,), {"TYPE": message_type})
            declare(cls)
        elif classes:
            declare(cls := classes[0])
        else:
            return None
        self._declared[message_type] = cls
        return cls

    def _reader_of_names(self) -> Any:
        """Return a class whose decoders return an instance of the class that a body names."""
        classes = {cls.PREFIX: cls for cls in self._by_id.values() if cls.PREFIX}
        decode = partial(decode_named, classes)
        reader: Any = msgspec.defstruct("NamedMessage", (), bases=(Message,), frozen=True)
        reader.decode_payload = reader.decode_body = staticmethod(decode)
        reader.decode_pieces = staticmethod(lambda pieces: decode(b"".join(pieces)))
        decoders = {cls.PREFIX: msgspec.msgpack.Decoder(cls).decode for cls in self.of_type(NAMED_TYPE)}
        reader.LAYOUT = compiled_layout(reader, (), {}, trails=False, decode_map=decoders)
        return reader

    def decode_as(self, cls: type[Message]) -> None:
        """Make `by_type` return a class that is the same on the wire as the message of its type, but decodes less of it."""
        if cls is not self._by_id.get(cls.ID, cls):
            declare(cls)
            self._declared[cls.TYPE] = cls

    def name_of(self, cls: type[Message]) -> str:
        """Return the name of a class, or its full name if another class has the same."""
        return str(cls.ID) if cls.PREFIX and len(self._by_name[cls.__name__]) > 1 else cls.__name__

    def by_name(self, name: str) -> type[Message] | None:
        """Return the class with a full name or a `name_of`, or None if it is unknown."""
        return self._by_id.get(name) or next((cls for cls in self._by_name.get(name, ()) if self.name_of(cls) == name), None)

    @cached_property
    def _by_name(self) -> dict[str, list[type[Message]]]:
        found: dict[str, list[type[Message]]] = {}
        for cls in self._by_id.values():
            found.setdefault(cls.__name__, []).append(cls)
        return found

    def as_data(self) -> list[dict[str, Any]]:
        """Return the whole schema as data for JSON, ordered by type. A message that is sent by name has its full name."""
        return [
            {"type": cls.TYPE, "name": cls.ID if cls.TYPE == NAMED_TYPE else self.name_of(cls), "parts": parts_as_data(cls)}
            for cls in self
        ]

    def extended(self, messages: Iterable[type[Message]], owner: str = "a program") -> Schema:
        """Return a new schema with additional messages. Raises SchemaError for a bad or duplicate declaration."""
        return Schema(messages, extends=self, owner=owner)

    def document(self) -> dict[str, Any]:
        """Return the schema document as JSON data: the hash and all messages."""
        return {"hash": f"{self.hash():016x}", "messages": self.as_data()}

    def hash(self) -> int:
        """Return a 64-bit hash that is equal for equal schemas."""
        return self._hash

    @cached_property
    def _hash(self) -> int:
        return xxhash.xxh64_intdigest(json.dumps(self.as_data(), sort_keys=True, separators=(",", ":")).encode())


def plugin_of(owner: str) -> str:
    """Return the name of the plug-in or program in one of `Schema.owners`."""
    return owner.partition(" ")[0]


def parts_as_data(cls: type[Message]) -> list[dict[str, Any]]:
    """Return a declaration's parts and named fields as data for JSON."""
    rows = []
    for part in cls.PARTS:
        row: dict[str, Any] = {"kind": _KIND_NAMES[type(part)]}
        if part.name:
            row["name"] = part.name
        if isinstance(part, kinds.Number):
            row["kind"] = f"u{part.size * 8}"
        elif isinstance(part, kinds.Reserved | kinds.Fixed):
            row["size"] = part.size
        elif isinstance(part, kinds.Length | kinds.Count):
            row |= {"of": part.of, "size": part.size}
        elif isinstance(part, kinds.Entries):
            row["entry"] = {"name": part.entry.__name__, "parts": parts_as_data(part.entry)}
        rows.append(row)
    named = named_fields(cls)
    rows += ({"kind": "named", "name": each.encode_name, "type": type_name(each.type), "required": each.required} for each in named)
    return rows
