"""Decides whether two declarations of one message type can be used together (wire-protocol.md, section 5).

Bytes that do not fit a declaration fail to decode, so this finds only those that would be decoded as wrong values.
"""

from functools import cache
from typing import TYPE_CHECKING

from hypercache.wire import kinds
from hypercache.wire._field_facts import ENUM_MEMBER, facts_of
from hypercache.wire._named_fields import named_fields, named_struct
from hypercache.wire.header import NAMED_TYPE
from hypercache.wire.messages import Declaration, FieldFacts, FieldPlace

if TYPE_CHECKING:
    from hypercache.wire.message import Message


@cache
def declaration_of(cls: type[Message], owner: str, *, is_named: bool = False) -> Declaration:
    """Return what a peer needs to know about a message class. With ``is_named``, its type byte does not identify it."""
    places, shape = _places(cls)
    places |= {field.name: f"named after {shape}" for field in named_fields(cls)}
    fields = facts_of(named_struct(cls)) if named_fields(cls) else {}
    is_in_script = cls.__module__ == "__main__" and not cls.NAMESPACE
    return Declaration(
        type=NAMED_TYPE if is_named else cls.TYPE,
        name=cls.__name__,
        owner=owner,
        places=tuple(FieldPlace(*each) for each in places.items()),
        id=str(cls.ID),
        package="" if is_in_script else str(cls.ID).partition(".")[0],
        fields=fields,
    )


def is_same_message(own: Declaration, theirs: Declaration) -> bool:
    """Return whether two declarations of one type are versions of one message, and not messages of two plug-ins.

    A message may be renamed, or move within its package, but not both. A script has no package, and a peer of 0.7.0 names none.
    """
    if not theirs.id:
        return own.name == theirs.name or theirs.owner.partition(" ")[0] in (own.package, own.owner.partition(" ")[0])
    if own.id.rpartition(".")[0] == theirs.id.rpartition(".")[0]:
        return True
    return own.name == theirs.name and (own.package == theirs.package or not (own.package and theirs.package))


def conflict(one: Declaration, other: Declaration) -> str:
    """Return why a message of one declaration would be misread with the other; empty if it would not."""
    if not is_same_message(one, other):
        return f"their type is the same, but they are {other.id or other.name} and {one.id}"
    theirs = {each.name: each.place for each in other.places}
    shared = [each for each in one.places if each.name in theirs]
    for each in shared:
        if each.place != theirs[each.name]:
            return f"the field {each.name!r} has another place or size"
    has_other_fields = one.places and other.places and not shared
    if one.name != other.name and has_other_fields and not _is_renamed(one, other):
        return f"the type 0x{one.type:02x} is {one.name} in one and {other.name} in the other"
    return _named_conflict(one.fields or {}, other.fields or {})


def _named_conflict(own: dict[str, FieldFacts], theirs: dict[str, FieldFacts]) -> str:
    for path, one in own.items():
        other = theirs.get(path)
        if other is None:
            continue
        if one.kind == ENUM_MEMBER and one.default != other.default:
            return f"the member {one.name!r} of an enum has another value"
        if one.is_positional and one.name != other.name:
            return f"the field {one.name!r} has the position of {other.name!r}"
        if (one.omits_default or other.omits_default) and one.default and other.default and one.default != other.default:
            return f"the field {one.name!r} is left out if it has its default, and the defaults differ"
    return ""


def always_fits(sender: Declaration, receiver: Declaration) -> bool:
    """Return whether each valid message of one declaration has the fields and the types that the other one requires."""
    if sender.fields is None or receiver.fields is None:
        return sender.owner == receiver.owner
    if _part_places(sender) != _part_places(receiver):
        return False
    for path, wanted in receiver.fields.items():
        sent = sender.fields.get(path)
        if sent is None:
            # The default of a whole value has all its fields.
            parent = path.rpartition(".")[0].partition("<")[0]
            if not wanted.default and (not parent or parent in sender.fields):
                return False
        elif sent.kind != wanted.kind or (sent.omits_default and sent.default and not wanted.default):
            return False
    return True


def _part_places(declaration: Declaration) -> list[str]:
    return [each.place for each in declaration.places if not each.place.startswith("named")]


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
