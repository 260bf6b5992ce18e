"""Client sessions for exactly-once application, as part of the state machine (dissertation, section 6.3).

A proposal carries its client id, its sequence number and the client's lowest unanswered sequence number. A client is a node. Each
restart uses higher sequence numbers than all earlier runs (`sequence_of`), so its first proposal trims their responses. The table
changes only when entries are applied, so it is equal on all members, and it is part of the snapshot (`encode`). Proposals of
non-members must be rejected before this table is consulted, because their sessions are gone.
"""

import struct
from enum import Enum
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import MalformedMessageError, RaftError
from hypercache.limits import RAFT_SESSION_ANSWERS_MAX_COUNT
from hypercache.wire.messages import Propose

if TYPE_CHECKING:
    from collections.abc import Iterable

_COUNTER_BITS: Final = 40
_BOOT_BITS: Final = 24


def sequence_of(boot: int, counter: int) -> int:
    """Return the sequence number of a boot's ``counter``-th proposal. Raises RaftError if boot >= 2**24 or counter >= 2**40."""
    if not (0 <= boot < 1 << _BOOT_BITS and 0 <= counter < 1 << _COUNTER_BITS):
        raise RaftError(f"boot {boot} or proposal {counter} exceeds what a sequence can name")
    return boot << _COUNTER_BITS | counter


def boot_of(sequence: int) -> int:
    """Return the boot number in a sequence number."""
    return sequence >> _COUNTER_BITS


def proposal_of(data: bytes) -> Propose:
    """Decode the proposal in an entry of type 1. Raises MalformedMessageError if it is invalid."""
    return Propose.decode_payload(data)


class Verdict(Enum):
    """How to treat a committed proposal."""

    NEW = "new"
    """Apply it, then call `Sessions.answered`."""
    ANSWERED = "answered"
    """It is a duplicate: return the cached response."""
    STALE = "stale"
    """Its client already has the response, or is gone: ignore it."""


class _Session(msgspec.Struct, array_like=True):
    lowest: int
    answers: dict[int, bytes]


class Sessions:
    """Cached responses per client. Above the limit a client's oldest are dropped, and their proposals count as stale."""

    __slots__ = ("_answers_max_count", "_sessions")

    def __init__(self, answers_max_count: int = RAFT_SESSION_ANSWERS_MAX_COUNT) -> None:
        self._answers_max_count = answers_max_count
        self._sessions: dict[int, _Session] = {}

    def __len__(self) -> int:
        return sum(len(session.answers) for session in self._sessions.values())

    def judge(self, proposal: Propose) -> tuple[Verdict, bytes]:
        """Return a proposal's verdict and any cached response, and trim the session. Client 0 is always new."""
        if not proposal.client_id:
            return Verdict.NEW, b""
        session = self._sessions.get(proposal.client_id)
        if session is None:
            session = self._sessions[proposal.client_id] = _Session(0, {})
        if proposal.lowest_unanswered > session.lowest:
            session.lowest = proposal.lowest_unanswered
            for sequence in [known for known in session.answers if known < session.lowest]:
                del session.answers[sequence]
        if proposal.sequence < session.lowest:
            return Verdict.STALE, b""
        answer = session.answers.get(proposal.sequence)
        return (Verdict.NEW, b"") if answer is None else (Verdict.ANSWERED, answer)

    def answered(self, proposal: Propose, answer: bytes) -> None:
        """Cache the response to a new proposal."""
        if not proposal.client_id:
            return
        session = self._sessions[proposal.client_id]
        session.answers[proposal.sequence] = answer
        if len(session.answers) > self._answers_max_count:
            oldest = min(session.answers)
            del session.answers[oldest]
            session.lowest = oldest + 1

    def lowest_of(self, client: int) -> int:
        """Return the sequence number below which a client's proposals are stale; 0 if it has made none."""
        session = self._sessions.get(client)
        return 0 if session is None else session.lowest

    def forget(self, clients: Iterable[int]) -> None:
        """Drop the sessions of removed members. All nodes must call this at the same log index."""
        for client in clients:
            self._sessions.pop(client, None)

    def encode(self) -> bytes:
        """Encode the table deterministically for a snapshot: u32 length, then msgpack."""
        rows = [(client, session.lowest, sorted(session.answers.items())) for client, session in sorted(self._sessions.items())]
        encoded = msgspec.msgpack.encode(rows)
        return struct.pack(">I", len(encoded)) + encoded

    @classmethod
    def decode(cls, data: bytes, answers_max_count: int = RAFT_SESSION_ANSWERS_MAX_COUNT) -> tuple[Sessions, int]:
        """Decode a snapshot's table, and return it and its end offset. Raises MalformedMessageError if it is corrupt."""
        try:
            (length,) = struct.unpack_from(">I", data)
            rows = msgspec.msgpack.decode(data[4 : 4 + length], type=list[tuple[int, int, list[tuple[int, bytes]]]])
        except (struct.error, msgspec.MsgspecError) as error:
            raise MalformedMessageError(f"the sessions of a snapshot are damaged: {error}") from None
        sessions = cls(answers_max_count)
        for client, lowest, answers in rows:
            sessions._sessions[client] = _Session(lowest, dict(answers))
        return sessions, 4 + length
