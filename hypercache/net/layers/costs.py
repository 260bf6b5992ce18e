"""Token costs of message types, for the rate limit."""

import difflib
import re
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import ConfigurationError
from hypercache.wire.header import NAMED_TYPE
from hypercache.wire.messages import (
    AppendEntries,
    AuthProof,
    AuthResult,
    CancelRequest,
    Declaration,
    GenericError,
    Goodbye,
    Heartbeat,
    Hello,
    HelloReply,
    KeepAlive,
    LanePause,
    PreVoteRequest,
    PreVoteResponse,
    StreamReset,
    VoteRequest,
    VoteResponse,
    WindowUpdate,
)

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.wire.schema import Schema

_DEFAULT_COST: Final = 3
_VOTE_COST: Final = 5
_BUILT_IN_COSTS: Final = {
    Heartbeat.TYPE: 1,
    VoteRequest.TYPE: _VOTE_COST,
    VoteResponse.TYPE: _VOTE_COST,
    PreVoteRequest.TYPE: _VOTE_COST,
    PreVoteResponse.TYPE: _VOTE_COST,
    AppendEntries.TYPE: 10,
}

_RAFT: Final = range(0x10, 0x1D)
_FREE_IN_ORDER: Final = frozenset(
    each.TYPE for each in (Hello, HelloReply, AuthProof, AuthResult, CancelRequest, Declaration, Goodbye, StreamReset)
)
_FREE_OVERTAKING: Final = frozenset(each.TYPE for each in (KeepAlive, WindowUpdate, LanePause, GenericError))
_ENTRY: Final = re.compile(r"(0[xX][0-9a-fA-F]{1,2}|[A-Za-z]\w*)=([0-9]{1,9})")


class Costs(msgspec.Struct, frozen=True):
    """The costs for one kind of peer."""

    tokens: tuple[int, ...]  # cost of a frame that is not a response, indexed by type; 0 is free
    overtaking: frozenset[int]  # types that may overtake delayed frames


class CostTable(msgspec.Struct, frozen=True):
    """The costs for each kind of peer.

    A base peer's responses are recognised by their type, an extended peer's by the REPLY flag. Raft messages are free only for
    members: those of non-members are rejected later, which also takes work.
    """

    member: Costs
    non_member: Costs
    base_member: Costs
    base_non_member: Costs


def cost_table(entries: Iterable[str], schema: Schema, burst: int) -> CostTable:
    """Return the default costs with the operator's overrides.

    Each entry is ``Name=cost`` or ``0x80=cost``. Default costs are capped at ``burst``, the bucket's capacity. Raises
    ConfigurationError for an entry that is malformed, unknown, repeated or above ``burst``.
    """
    tokens = [min(_BUILT_IN_COSTS.get(message_type, _DEFAULT_COST), burst) for message_type in range(256)]
    given: dict[int, str] = {}
    for entry in entries:
        message_type, cost = _parsed(entry, schema)
        if message_type in given:
            raise ConfigurationError(f"rate.costs: {entry!r} conflicts with {given[message_type]!r}")
        if message_type in _FREE_IN_ORDER or message_type in _FREE_OVERTAKING:
            raise ConfigurationError(f"rate.costs: {entry!r}: this type is for the link itself, and always free")
        if cost > burst:
            raise ConfigurationError(f"rate.costs: {entry!r}: more than rate.burst = {burst} can never be admitted")
        given[message_type] = entry
        tokens[message_type] = cost
    responses = frozenset(cls.ANSWER for cls in schema if cls.ANSWER >= 0) - _FREE_IN_ORDER - {NAMED_TYPE}
    raft = frozenset(_RAFT)

    def costs(overtaking: frozenset[int]) -> Costs:
        free = overtaking | _FREE_IN_ORDER
        return Costs(tuple(0 if each in free else cost for each, cost in enumerate(tokens)), overtaking)

    return CostTable(
        member=costs(_FREE_OVERTAKING | raft),
        non_member=costs(_FREE_OVERTAKING),
        base_member=costs(_FREE_OVERTAKING | responses | raft),
        base_non_member=costs(_FREE_OVERTAKING | responses),
    )


def _parsed(entry: str, schema: Schema) -> tuple[int, int]:
    match = _ENTRY.fullmatch(entry)
    if match is None:
        raise ConfigurationError(f"rate.costs: {entry!r} is not a valid cost; write Name=cost or 0x80=cost")
    name, cost = match[1], int(match[2])
    if name[:2] in ("0x", "0X"):
        return int(name, 16), cost
    cls = schema.by_name(name)
    if cls is None:
        close = difflib.get_close_matches(name, [each.__name__ for each in schema], 1, 0.5)
        hint = f"; did you mean {close[0]}?" if close else ""
        raise ConfigurationError(f"rate.costs: {entry!r} names no message{hint}")
    if cls.TYPE == NAMED_TYPE:
        raise ConfigurationError(f"rate.costs: {entry!r}: all messages without a TYPE have one cost; write 0x{NAMED_TYPE:X}={cost}")
    return cls.TYPE, cost
