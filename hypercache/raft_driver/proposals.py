"""Pending local proposals: retried until applied, and applied at most once (dissertation, 6.3)."""

from typing import TYPE_CHECKING, Final

import msgspec
import xxhash
from twisted.internet.defer import Deferred, fail

from hypercache.errors import BusyError, NotLeaderError, OutcomeUnknownError, TransferringError
from hypercache.raft.sessions import boot_of, sequence_of
from hypercache.raft_driver._limits import RAFT_PROPOSALS_MAX_BYTES, RAFT_PROPOSALS_MAX_COUNT
from hypercache.serving import Verdict
from hypercache.wire.codes import Status

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.raft import Raft
    from hypercache.wire.messages import ProposeResponse

_FIRST_COUNTER_END: Final = 1 << 36
"""Leaves at least 93 % of a boot's sequence numbers."""


class _Proposal(msgspec.Struct):
    """A pending proposal."""

    sequence: int
    data: bytes
    answer: Deferred[bytes]
    deadline: int  # tick at which it times out
    admit: Callable[[], Verdict] | None = None
    resend: int = 0  # tick at which it is resent
    copies: int = 0  # copies sent and not refused; if nonzero, it may be in a log


class Proposals:
    """The pending proposals of one boot of a node.

    A restored or emptied data directory repeats boot numbers, and the log has the proposals of those earlier processes. So the
    counter begins at a hash of ``started``, the clock time of this start, and their results answer no proposal of this process.
    """

    def __init__(
        self, raft: Raft, boot: int, prepare: Callable[[bytes], bytes], *, timeout: int, resend: int, started: float = 0.0
    ) -> None:
        self._raft = raft
        self._boot = boot  # the node's start count
        self._prepare = prepare  # run by the leader on each proposal (`StateMachine.prepare`)
        self._timeout = timeout  # timeout in ticks
        self._resend = resend  # retry interval in ticks
        self._ticks = 0
        self._first = self._counter = xxhash.xxh64_intdigest(repr(started).encode()) % _FIRST_COUNTER_END if started else 0
        self._bytes = 0
        # Ordered by sequence number, so the first is the lowest unanswered one.
        self._pending: dict[int, _Proposal] = {}

    def __len__(self) -> int:
        return len(self._pending)

    def propose(self, data: bytes, admit: Callable[[], Verdict] | None = None) -> Deferred[bytes]:
        """Propose data. Returns a Deferred of the state machine's answer, fired once this node has applied it.

        It fails with BusyError or NotLeaderError if the proposal was certainly not applied, and with OutcomeUnknownError if it may
        have been. ``admit`` decides before each attempt whether the proposal is sent, held or given up.
        """
        if len(self._pending) >= RAFT_PROPOSALS_MAX_COUNT or (self._pending and self._bytes + len(data) > RAFT_PROPOSALS_MAX_BYTES):
            return fail(BusyError("too many proposals of this node are pending"))
        sequence = sequence_of(self._boot, self._counter)
        self._counter += 1
        proposal = _Proposal(sequence, data, Deferred(), self._ticks + self._timeout, admit)
        self._pending[sequence] = proposal
        self._bytes += len(data)
        try:
            self._send(proposal)
        except BusyError as error:
            self._take(sequence)
            return fail(error)
        return proposal.answer

    def foreign_boot(self, sequence: int) -> int:
        """Return the boot number in a sequence number of this node; 0 if this process has issued it."""
        is_own = self._first <= sequence - sequence_of(self._boot, 0) <= self._counter
        return 0 if is_own else boot_of(sequence)

    def answered(self, sequence: int, answer: bytes) -> None:
        """Complete a proposal with the state machine's result."""
        proposal = self._take(sequence)
        if proposal is not None:
            proposal.answer.callback(answer)

    def placed(self, response: ProposeResponse) -> None:
        """Handle the leader's response to a forwarded proposal."""
        proposal = self._pending.get(response.sequence)
        if proposal is None or response.client_id != self._raft.node_id or response.status == Status.SUCCESS:
            return
        proposal.copies -= 1
        proposal.resend = self._ticks + 1
        if response.status == Status.RETRY_LATER and not proposal.copies:
            self._take(response.sequence)
            proposal.answer.errback(BusyError("the leader has too many uncommitted entries"))

    def tick(self) -> None:
        """Advance by one tick: fail the proposals that timed out, and resend those that may be lost."""
        self._ticks += 1
        now = self._ticks
        for proposal in list(self._pending.values()):
            if proposal.deadline <= now:
                self._take(proposal.sequence)
                proposal.answer.errback(self._given_up(proposal))
            elif proposal.resend <= now:
                self._send_again(proposal)

    def leader_changed(self) -> None:
        """Resend all proposals to the new leader, because the old leader's entries may be lost."""
        if self._raft.leader:
            for proposal in list(self._pending.values()):
                self._send_again(proposal)

    def stop(self) -> None:
        """Fail all pending proposals."""
        for proposal in list(self._pending.values()):
            self._take(proposal.sequence)
            proposal.answer.errback(self._given_up(proposal))

    def _given_up(self, proposal: _Proposal) -> Exception:
        if proposal.copies:
            return OutcomeUnknownError("the proposal found no majority in time")
        return NotLeaderError(0)

    def _take(self, sequence: int) -> _Proposal | None:
        proposal = self._pending.pop(sequence, None)
        if proposal is not None:
            self._bytes -= len(proposal.data)
        return proposal

    def _send_again(self, proposal: _Proposal) -> None:
        try:
            self._send(proposal)
        except BusyError:
            # It may already be in a log, so only its deadline can fail it.
            proposal.resend = self._ticks + self._resend

    def _send(self, proposal: _Proposal) -> None:
        raft = self._raft
        verdict = Verdict.SERVE if proposal.admit is None else proposal.admit()
        if verdict is not Verdict.SERVE:
            proposal.resend = self._ticks + 1
            if verdict is Verdict.REFUSE:
                proposal.deadline = self._ticks
            return
        proposal.resend = self._ticks + self._resend
        data = self._prepare(proposal.data) if raft.leader == raft.node_id else proposal.data
        lowest = next(iter(self._pending))
        try:
            raft.propose(data, client_id=raft.node_id, sequence=proposal.sequence, lowest_unanswered=lowest)
        except NotLeaderError:
            # There is no leader. `leader_changed` resends the proposal.
            return
        except TransferringError:
            proposal.resend = self._ticks + 1
            return
        proposal.copies += 1
