"""Describes the named fields of a message, also the nested ones, so that two versions of it can be compared."""

from collections.abc import Iterator
from typing import Final

import msgspec
import xxhash
from msgspec import inspect

from hypercache.wire.messages import FieldFacts

ENUM_MEMBER: Final = "member"
"""The kind of the facts of a member of an enum. Their default is its value."""

_RECORDS: Final = (inspect.StructType, inspect.DataclassType, inspect.TypedDictType, inspect.NamedTupleType)
_CONSTANT_FACTORIES: Final = (list, dict, set, bytearray)
_VARIES: Final = "varies"
"""The default of a field whose factory may return another value each time."""

type _Record = inspect.StructType | inspect.DataclassType | inspect.TypedDictType | inspect.NamedTupleType


def facts_of(cls: type[msgspec.Struct]) -> dict[str, FieldFacts]:
    """Return the facts of each field by its path, such as ``.items.name``. The path has the index of a field of an array."""
    return dict(_walk(inspect.type_info(cls), "", ()))


def _walk(info: inspect.Type, path: str, parents: tuple[type, ...]) -> Iterator[tuple[str, FieldFacts]]:
    if isinstance(info, inspect.EnumType):
        for name, member in info.cls.__members__.items():
            yield f"{path}={name}", FieldFacts(name, ENUM_MEMBER, _digest(member.value), is_positional=False, omits_default=False)
    if not isinstance(info, _RECORDS):
        children = _children(info)
        for number, child in enumerate(children):
            has_order = len(children) > 1 and not isinstance(info, inspect.UnionType)
            yield from _walk(child, f"{path}<{number}>" if has_order else path, parents)
        return
    if info.cls in parents:
        return
    omits_defaults = isinstance(info, inspect.StructType) and info.cls.__struct_config__.omit_defaults
    if isinstance(info, inspect.StructType) and info.tag is not None:
        path = f"{path}<{info.tag}>"
    for number, field in enumerate(info.fields):
        own = f"{path}.{number if _is_array(info) else field.encode_name}"
        yield own, FieldFacts(field.name, _kind(field.type), _default(field), _is_array(info), omits_defaults)
        yield from _walk(field.type, own, (*parents, info.cls))


def _is_array(info: _Record) -> bool:
    return isinstance(info, inspect.NamedTupleType) or (isinstance(info, inspect.StructType) and info.array_like)


def _children(info: inspect.Type) -> list[inspect.Type]:
    members = (each for value in msgspec.structs.astuple(info) for each in (value if type(value) is tuple else (value,)))
    return [each for each in members if isinstance(each, inspect.Type)]


def _kind(info: inspect.Type) -> str:
    """Return a text that is equal for two types if they differ only in their constraints, or in the fields of their classes."""
    if isinstance(info, inspect.Metadata):
        return _kind(info.type)
    if isinstance(info, _RECORDS):
        return "array" if _is_array(info) else "map"
    name = type(info).__name__.removesuffix("Type").lower()
    if isinstance(info, inspect.EnumType):
        return f"{name}({_digest([each.value for each in info.cls])})"
    if isinstance(info, inspect.LiteralType):
        return f"{name}({_digest(info.values)})"
    children = _children(info)
    return f"{name}({','.join(map(_kind, children))})" if children else name


def _default(field: inspect.Field) -> str:
    """Return a text that is equal for equal defaults; empty if the field is required."""
    if field.required:
        return ""
    if field.default_factory in _CONSTANT_FACTORIES:
        return _digest(field.default_factory())
    if field.default is msgspec.NODEFAULT or field.default is msgspec.UNSET:
        return _VARIES
    return _digest(field.default)


def _digest(value: object) -> str:
    return xxhash.xxh64_hexdigest(msgspec.msgpack.encode(value, order="deterministic", enc_hook=repr))
