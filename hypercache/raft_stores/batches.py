"""Encoding of the log entries of raft stores (batches of client commands) and of their results.

A batch is a msgpack array of units. A unit is ``[store, protocol, [[name, argument …] …]]``: commands from one or more connections
that are applied consecutively. The result has, per unit, an array of replies, or just their count if all are OK.
"""

import struct
from collections.abc import Sequence
from typing import Final

import msgspec

from hypercache.cluster_state.entries import EntryKind, with_blank_header
from hypercache.errors import MalformedMessageError
from hypercache.resp.replies import OK

Unit = tuple[int, int, list[list[bytes]]]
"""The store's number (the index of the entry that created it), the RESP version of the replies, and the commands.

An importer's version includes `hypercache.resp.execution.import_source.IMPORTER_BIT`.
"""

CURRENT_RULES: Final[Unit] = (0, 8, [])
"""The first unit of a batch from feature level 8 on. No store has the number 0."""

LEVEL_7_RULES: Final[Unit] = (0, 7, [])
"""The first unit of a batch of feature level 7, whose XSETID accepts an ID below the highest deleted one."""

LEVEL_6_RULES: Final[Unit] = (0, 6, [])
"""The first unit of a batch of feature level 6, which estimates the sizes of stream nodes."""

LEVEL_3_RULES: Final[Unit] = (0, 2, [])
"""The first unit of a batch of the feature levels 3 to 5, which also differ in XCLAIM FORCE and in the stream ids of dumps.

A batch without such a unit must have exactly the effect that it has in release c86b21b, because members compare digests of values.
The rules differ in when stream commands create a consumer, and in how they count a group's read entries.
"""

_ARRAY: Final = struct.Struct(">BI")
_ARRAY_32: Final = 0xDD
_encode: Final = msgspec.msgpack.Encoder().encode
_units: Final = msgspec.msgpack.Decoder(list[Unit])
_replies: Final = msgspec.msgpack.Decoder(list[int | list[bytes]])


def encode_unit(store: int, resp: int, requests: list[list[bytes]]) -> bytes:
    """Encode a unit."""
    return _encode((store, resp, requests))


def batch_entry(units: Sequence[bytes]) -> bytes:
    """Return proposal data for these units. An empty batch only advances the log time."""
    return with_blank_header(EntryKind.STORES, _ARRAY.pack(_ARRAY_32, len(units)) + b"".join(units))


def decode_batch(data: bytes) -> list[Unit]:
    """Decode the units of an entry. Raises MalformedMessageError if it is not a batch."""
    try:
        return _units.decode(data)
    except msgspec.MsgspecError as error:
        raise MalformedMessageError(f"an entry holds no batch of commands: {error}") from None


def encode_answer(replies: list[list[bytes]]) -> bytes:
    """Encode the replies to a batch."""
    return _encode([len(unit) if unit.count(OK) == len(unit) else unit for unit in replies])


def decode_answer(data: bytes) -> list[list[bytes]]:
    """Decode the replies to each unit. Raises MalformedMessageError if they are malformed."""
    try:
        return [[OK] * unit if isinstance(unit, int) else unit for unit in _replies.decode(data)]
    except msgspec.MsgspecError as error:
        raise MalformedMessageError(f"the answer to a batch of commands is damaged: {error}") from None
