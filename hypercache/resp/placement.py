"""Key positions and slots of a command, and splitting of multi-key commands across nodes."""

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from hypercache.levels import RAFT
from hypercache.resp.replies import OK, array, integer
from hypercache.resp.reply_scanner import elements
from hypercache.resp.table import Command, Part
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session

CROSS_SLOT: Final = "CROSSSLOT Keys in request don't hash to the same slot"
_WILDCARD: Final = re.compile(rb"[*?[\\]")


def spread_error(store: StoreLike, what: str) -> str:
    """Return the error, without a code, for something that needs all keys of a store at one node. It names the way out."""
    way_out = f"run HYPERCACHE.STORE SET {store.name} SHARDING off" if store.level != RAFT else "use a store of level raft"
    return f"{what} needs all keys of the store at one node; to allow that, {way_out}"


def pattern_slot(pattern: bytes) -> int:
    """Return the slot of all keys that a glob-style pattern can match, or -1 if they may be in different slots."""
    wildcard = _WILDCARD.search(pattern)
    if wildcard is None:
        return slot_of(pattern)
    prefix = pattern[: wildcard.start()]
    tag, closed, _ = prefix.partition(b"{")[2].partition(b"}")
    return slot_of(prefix) if tag and closed else -1


def cross_slot_error(session: Session) -> str:
    """Return the CROSSSLOT error. It names the way out if the client could use an unsharded store."""
    store = session.store
    if session.clustered or store.level == RAFT:
        return CROSS_SLOT
    return f"{CROSS_SLOT}; to allow that, run HYPERCACHE.STORE SET {store.name} SHARDING off"


def key_positions(entry: Command, request: Sequence[bytes]) -> Sequence[int]:
    """Return the argument indexes of a command's keys."""
    if entry.find_keys is not None:
        return entry.find_keys(request)
    first, last, step = entry.keys
    if not first:
        return ()
    return range(first, (len(request) + last if last < 0 else last) + 1, step)


def only_slot(entry: Command, request: Sequence[bytes]) -> int:
    """Return the slot that all of a command's keys share, or -1 if it has no keys or spans slots."""
    if entry.only_key:
        return slot_of(request[entry.only_key])
    indexes = key_positions(entry, request)
    slot = slot_of(request[indexes[0]]) if indexes else -1
    for i in indexes[1:]:
        if slot_of(request[i]) != slot:
            return -1
    return slot


def has_complete_key_groups(entry: Command, count: int) -> bool:
    """Return True if ``count`` arguments form complete per-key groups, such as the key-value pairs of MSET."""
    first, last, step = entry.keys
    return not first or ((count + last if last < 0 else last) - first + 1) % step == 0


def may_split(entry: Command, request: Sequence[bytes]) -> bool:
    """Return True if a request may be split across nodes."""
    return entry.joiner is not None and not (entry.is_indivisible is not None and entry.is_indivisible(request))


def split(entry: Command, request: list[bytes], primaries: Sequence[int]) -> dict[int, Part]:
    """Split a command by the primary of each key's slot. Node 0 stands for slots without a primary.

    In a command without fixed key positions, the argument before the first key must be the number of keys.
    """
    first, _, width = entry.keys
    keys = key_positions(entry, request)
    has_numkeys = not first and len(keys) > 1
    if has_numkeys:
        first, width = keys[0], keys[1] - keys[0]
    rest = request[keys[-1] + width :] if keys else []
    parts: dict[int, Part] = {}
    for key_index, i in enumerate(keys):
        node = primaries[slot_of(request[i])]
        part = parts.get(node)
        if part is None:
            part = parts[node] = Part(request[:first], [])
        part.request.extend(request[i : i + width])
        part.places.append(key_index)
    for part in parts.values():
        part.request.extend(rest)
        if has_numkeys:
            part.request[first - 1] = b"%d" % len(part.places)
    return parts


def join(entry: Command, parts: Sequence[Part], replies: Sequence[bytes]) -> bytes:
    """Combine the replies to the parts of a split command. If any is an error, return the first error."""
    for reply in replies:
        if reply.startswith(b"-"):
            return reply
    assert entry.joiner is not None, "only commands with a joiner are split"
    return entry.joiner(parts, replies)


def in_their_places(parts: Sequence[Part], replies: Sequence[bytes]) -> bytes:
    """Joiner for array replies with one element per key, such as MGET. Restores the original key order."""
    values = [b""] * sum(len(part.places) for part in parts)
    for part, reply in zip(parts, replies, strict=True):
        for key_index, value in zip(part.places, elements(reply), strict=True):
            values[key_index] = value
    return array(values)


def added(parts: Sequence[Part], replies: Sequence[bytes]) -> bytes:
    """Joiner that sums integer replies, as for DEL."""
    return integer(sum(int(reply[1:-2]) for reply in replies))


def all_ok(parts: Sequence[Part], replies: Sequence[bytes]) -> bytes:
    """Joiner for commands that reply with OK, such as MSET."""
    return OK
