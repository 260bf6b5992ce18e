"""Messages that are declared by their annotations, and fields that are added later."""

import json
from dataclasses import dataclass

import msgspec
import pytest

from hypercache.errors import MalformedMessageError, MessageTooLargeError, SchemaError
from hypercache.wire import SCHEMA, Message
from hypercache.wire._compatibility import conflict, declaration_of
from hypercache.wire.jsonform import fields_of, message_of
from hypercache.wire.kinds import blob, count, entries, length, reserved, rest, short_text, text, trailing_flag, u8, u16, u32


@dataclass
class Place:
    latitude: float
    longitude: float


class Tree(msgspec.Struct):
    children: list[Tree]


class Everything(Message, frozen=True):
    TYPE = 0x90
    number: int
    ratio: float
    words: str
    data: bytes
    is_set: bool
    numbers: list[int]
    places: dict[str, Place]
    tree: Tree
    note: str | None = None


EVERYTHING = Everything(-(1 << 63), 0.1, "é", b"\0\xff", True, [1, -2], {"home": Place(1.5, -2.5)}, Tree([Tree([])]))


def message_class(*parts, name="Greet", **named):
    """Return a declared class. ``named`` has each field's type, or its type and default."""
    fields = [(part.name, object, False) if part == trailing_flag(part.name) else part.name for part in parts if part.name]
    fields += [(field, *kind) if isinstance(kind, tuple) else (field, kind) for field, kind in named.items()]
    cls = msgspec.defstruct(name, fields, bases=(Message,), frozen=True, namespace={"TYPE": 0x90, "PARTS": parts})
    SCHEMA.extended([cls])
    return cls


def test_annotations_alone_declare_a_message():
    assert Everything.decode_payload(EVERYTHING.encode_payload()) == EVERYTHING
    assert Everything.decode_pieces(EVERYTHING.encode_pieces()) == EVERYTHING
    assert EVERYTHING.encode_frame()[14:] == EVERYTHING.encode_body()
    assert message_of(Everything, json.loads(json.dumps(fields_of(EVERYTHING)))) == EVERYTHING


def test_named_fields_are_a_map_after_the_unchanged_parts():
    cls = message_class(u16("a"), length("b", 1), blob("b"), c=(int, 0))
    assert cls(1, b"x", 5).encode_payload() == b"\0\1\1x" + b"\x81\xa1c\x05"
    assert message_of(cls, fields_of(cls(1, b"x", 5))) == cls(1, b"x", 5)


@pytest.mark.parametrize(
    ("kind", "default", "value"),
    [
        (int, 7, -1),
        (float, 0.5, 2.5),
        (str, "a", "é"),
        (bytes, b"a", b"\xff"),
        (bool, True, False),
        (list[int], [], [1]),
        (dict[int, str], {}, {1: "a"}),
        (Place | None, None, Place(1.0, 2.0)),
    ],
)
@pytest.mark.parametrize(
    ("parts", "named", "values"),
    [
        ((), {}, ()),
        ((), {"words": str}, ("a",)),
        ((u32("n"), length("words", 2), text("words")), {}, (1, "a")),
        ((u8("n"), trailing_flag("is_last")), {}, (1, True)),
        ((u8("n"), trailing_flag("is_last")), {}, (1, False)),
    ],
)
def test_old_peers_skip_an_added_field_and_new_peers_default_it(parts, named, values, kind, default, value):
    old, new = message_class(*parts, **named), message_class(*parts, **named, added=(kind, default))
    assert old.decode_body(new(*values, value).encode_body()) == old(*values)
    assert new.decode_body(old(*values).encode_body()) == new(*values, default)
    assert new.decode_body(new(*values, value).encode_body()) == new(*values, value)
    assert not conflict(declaration_of(old, ""), declaration_of(new, ""))


def test_subclass_with_another_field_does_not_use_the_codec_of_its_base():
    class Longer(message_class(u8("a")), frozen=True):
        b: int = 0

    SCHEMA.extended([Longer])
    assert Longer.decode_body(Longer(1, 2).encode_body()) == Longer(1, 2)


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        (b"", "missing required field `a`"),
        (b"\x81\xa1a\x01", "Expected `str`, got `int`"),
        (b"\x81\xa1a\xa1\xff", "(?i:utf-8)"),
        (b"\x81\xa1a", "truncated"),
        (b"\x81\xa1b" + b"\x91" * 1_000_000, "Stack overflow"),
    ],
    ids=["missing", "type", "text", "truncated", "deep"],
)
def test_bad_payload_is_malformed(payload, reason):
    with pytest.raises(MalformedMessageError, match=f"^Greet: .*{reason}"):
        message_class(a=str).decode_payload(payload)


def test_integer_beyond_64_bits_is_refused_by_the_sender():
    with pytest.raises(MessageTooLargeError, match="Greet has a field that does not fit"):
        message_class(a=int)(1 << 64).encode_body()


@pytest.mark.parametrize(
    ("parts", "named", "reason"),
    [
        ((), {"a": "Missing"}, "Missing"),
        ((), {"a": dict[str, list[complex]]}, "type complex cannot be sent"),
        ((), {"a": list[int] | set[int]}, "union"),
        ((rest("a"),), {"b": int}, "nothing can follow 'a'"),
        ((count("a", 1), entries("a", Everything)), {}, "are not the declared"),
    ],
)
def test_unusable_declaration_is_refused_at_once(parts, named, reason):
    with pytest.raises(SchemaError, match=reason):
        message_class(*parts, **named)


TEXT = (length("words", 2), text("words"))


def listed(*parts):
    return message_class(count("items", 1), entries("items", message_class(*parts)))


@pytest.mark.parametrize(
    ("one", "other", "reason"),
    [
        (message_class(*TEXT), message_class(u32("ttl"), *TEXT), "'words'"),
        (message_class(*TEXT), message_class(TEXT[0], u32("ttl"), TEXT[1]), "'words'"),
        (message_class(*TEXT), message_class(length("words", 4), text("words")), "'words'"),
        (message_class(*TEXT), message_class(short_text("words")), "'words'"),
        (message_class(*TEXT), message_class(words=str), "'words'"),
        (message_class(u8("a"), u8("b")), message_class(u8("b"), u8("a")), "'a'"),
        (message_class(u8("a")), message_class(u16("a")), "'a'"),
        (message_class(u8("a"), c=int), message_class(u8("a"), u8("b"), c=int), "'c'"),
        (listed(u8("a")), listed(u8("a"), u8("b")), "'items'"),
        (listed(u8("a"), u8("b")), listed(u8("b"), u8("a")), "'items.a'"),
        (message_class(a=(int, 0)), message_class(name="Other", b=(int, 0)), "Greet in one and Other"),
        (message_class(u16("a")), message_class(u8("b"), name="Other"), "Greet in one and Other"),
    ],
)
def test_declarations_that_would_be_misread_conflict(one, other, reason):
    assert reason in conflict(declaration_of(one, ""), declaration_of(other, ""))
    assert conflict(declaration_of(other, ""), declaration_of(one, ""))


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (message_class(*TEXT), message_class(length("data", 2), blob("data"), name="Renamed")),
        (message_class(reserved(4), *TEXT), message_class(u32("ttl"), *TEXT)),
        (message_class(u8("a")), message_class(u8("a"), u8("b"))),
        (message_class(*TEXT), message_class(*TEXT, short_text("more"))),
        (message_class(a=int, b=int), message_class(name="Renamed", b=int, a=int)),
    ],
)
def test_declarations_that_read_each_other_do_not_conflict(one, other):
    assert not conflict(declaration_of(one, ""), declaration_of(other, ""))
