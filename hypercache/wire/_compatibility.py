"""Decides whether two declarations of one message type can be used together (wire-protocol.md, section 5).

Bytes that do not fit a declaration fail to decode, so this finds only those that would be decoded as wrong values.
"""

from functools import cache
from typing import TYPE_CHECKING

from hypercache.wire import kinds
from hypercache.wire._named_fields import named_fields
from hypercache.wire.messages import Declaration, FieldPlace

if TYPE_CHECKING:
    from hypercache.wire.schema import Message


@cache
def declaration_of(cls: type[Message], owner: str) -> Declaration:
    """Return what a peer needs to know about a message class."""
    places, shape = _places(cls)
    places |= {field.name: f"named after {shape}" for field in named_fields(cls)}
    return Declaration(cls.TYPE, cls.__name__, owner, tuple(FieldPlace(*each) for each in places.items()))


def conflict(one: Declaration, other: Declaration) -> str:
    """Return why a message of one declaration would be misread with the other; empty if it would not."""
    theirs = {each.name: each.place for each in other.places}
    shared = [each for each in one.places if each.name in theirs]
    for each in shared:
        if each.place != theirs[each.name]:
            return f"the field {each.name!r} has another place or size"
    has_other_fields = one.places and other.places and not shared
    if one.name != other.name and has_other_fields and not _is_renamed(one, other):
        return f"the type 0x{one.type:02x} is {one.name} in one and {other.name} in the other"
    return ""


def _is_renamed(one: Declaration, other: Declaration) -> bool:
    """Return whether the parts are at the same places, in which case their names do not matter."""
    pairs = zip(one.places, other.places, strict=False)
    return all(own.place == theirs.place and not own.place.startswith("named") for own, theirs in pairs)


def _places(cls: type[Message]) -> tuple[dict[str, str], str]:
    """Return a text for each part that is equal if the part's bytes are found in the same way, and one for all parts together."""
    places: dict[str, str] = {}
    lengths: dict[str, str] = {}
    offset = 0
    variable: list[kinds.Part] = []
    for part in cls.PARTS:
        if not isinstance(part, kinds.FIXED_KINDS):
            variable.append(part)
            continue
        size = getattr(part, "size", 1)
        if isinstance(part, kinds.Length | kinds.Count):
            lengths[part.of] = f"{offset}+{size}"
        elif part.name:
            places[part.name] = f"{offset}+{size}"
        offset += size
    shape = str(offset)
    for part in variable:
        inner: dict[str, str] = {}
        if isinstance(part, kinds.Entries):
            inner, entry_shape = _places(part.entry)
            shape += f",{lengths[part.name]}*({entry_shape})"
        elif isinstance(part, kinds.Blob | kinds.Text):
            shape += f",{lengths[part.name]}"
        else:
            shape += f",{type(part).__name__}"
        places[part.name] = shape
        places |= {f"{part.name}.{name}": place for name, place in inner.items()}
    return places, shape
