"""Where in a cluster a command runs: in one slot, in several whose replies are joined, or everywhere."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hypercache.resp.replies import OK, array, integer
from hypercache.resp.reply_scanner import elements
from hypercache.resp.table import Command, Part
from hypercache.resp.table import Shares as Shares  # plug-ins import it from here
from hypercache.slots import slot_of

CROSS_SLOT: Final = "CROSSSLOT Keys in request don't hash to the same slot"


def key_places(entry: Command, request: Sequence[bytes]) -> Sequence[int]:
    """Return where in a command its keys stand; nothing where it has none."""
    if entry.find_keys is not None:
        return entry.find_keys(request)
    first, last, step = entry.keys
    if not first:
        return ()
    return range(first, (len(request) + last if last < 0 else last) + 1, step)


def only_slot(entry: Command, request: Sequence[bytes]) -> int:
    """Return the slot of all keys of a command, -1 where it has none or they are in several."""
    if entry.only_key:
        return slot_of(request[entry.only_key])
    places = key_places(entry, request)
    slot = slot_of(request[places[0]]) if places else -1
    for at in places[1:]:
        if slot_of(request[at]) != slot:
            return -1
    return slot


def are_whole(entry: Command, count: int) -> bool:
    """Say whether ``count`` arguments have all that belongs to each key: a last value may be missing."""
    first, last, step = entry.keys
    return not first or ((count + last if last < 0 else last) - first + 1) % step == 0


def may_split(entry: Command) -> bool:
    """Say whether a command may run in several nodes, a part in each."""
    return entry.joiner is not None


def split(entry: Command, request: list[bytes], primaries: Sequence[int]) -> dict[int, Part]:
    """Split a command by the primary of its keys' slots. Node 0 stands for slots without one."""
    first, _, width = entry.keys
    keys = key_places(entry, request)
    rest = request[keys[-1] + width :] if keys else []
    parts: dict[int, Part] = {}
    for place, at in enumerate(keys):
        node = primaries[slot_of(request[at])]
        part = parts.get(node)
        if part is None:
            part = parts[node] = Part(request[:first], [])
        part.request.extend(request[at : at + width])
        part.places.append(place)
    if rest:
        for part in parts.values():
            part.request.extend(rest)
    return parts


def join(entry: Command, parts: Sequence[Part], replies: Sequence[bytes]) -> bytes:
    """Return the reply to a command that was split: the first error, where there is one."""
    for reply in replies:
        if reply.startswith(b"-"):
            return reply
    assert entry.joiner is not None, "nothing else is split"
    return entry.joiner(parts, replies)


def in_their_places(parts: Sequence[Part], replies: Sequence[bytes]) -> bytes:
    """Join arrays that have an element for each key."""
    values = [b""] * sum(len(part.places) for part in parts)
    for part, reply in zip(parts, replies, strict=True):
        for place, value in zip(part.places, elements(reply), strict=True):
            values[place] = value
    return array(values)


def added(parts: Sequence[Part], replies: Sequence[bytes]) -> bytes:
    """Join numbers to their sum."""
    return integer(sum(int(reply[1:-2]) for reply in replies))


def all_ok(parts: Sequence[Part], replies: Sequence[bytes]) -> bytes:
    """Join nothing but OK."""
    return OK
