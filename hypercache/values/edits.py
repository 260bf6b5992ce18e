"""Applies the edits of an overlay (`hypercache.values.overlays.Overlay.edits`) to a collection, as their commands would."""

from typing import Any


def apply_edit(value: Any, name: bytes, arguments: list[bytes]) -> None:
    """Change a collection in place. ``arguments`` are those that follow the key in the command."""
    match name:
        case b"HSET":
            for field, text in zip(arguments[::2], arguments[1::2], strict=True):
                value.put(field, text)
        case b"ZADD":
            for score, member in zip(arguments[::2], arguments[1::2], strict=True):
                value.put(member, float(score))
        case b"SADD":
            for member in arguments:
                value.put(member)
        case b"HDEL" | b"SREM" | b"ZREM":
            for member in arguments:
                value.discard(member)
        case b"LSET":
            value.set(int(arguments[0]), arguments[1])
        case b"LPOP" | b"RPOP":
            value.take(int(arguments[0]), left=name == b"LPOP")
        case b"LPUSH" | b"RPUSH":
            value.push(arguments, left=name == b"LPUSH")
        case _:
            raise ValueError(f"{name!r} is not an edit")
