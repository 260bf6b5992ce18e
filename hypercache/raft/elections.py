"""Handlers for vote requests and responses (Raft paper, 5.2 and 5.4.1; dissertation, 3.10, 4.2.3, 9.6)."""

from typing import TYPE_CHECKING

from hypercache.raft.candidate import Candidate
from hypercache.wire.messages import PreVoteRequest, PreVoteResponse, TimeoutNow, VoteRequest, VoteResponse

if TYPE_CHECKING:
    from hypercache.raft.core import Raft


def on_vote_request(raft: Raft, sender: int, message: VoteRequest, exchange: int) -> None:
    """Grant at most one vote per term, and only to a candidate whose log is up to date."""
    if message.term >= raft.term and raft.has_live_leader and not message.transfer:
        # Also deny in the current term, which a stray response may have raised. Otherwise leases would be unsafe.
        raft.outbox.reply(sender, VoteResponse(raft.term, False), exchange)
        return
    if message.term > raft.term:
        raft.become_follower(message.term, 0)
    granted = (
        message.term == raft.term
        and _knows_members(raft)
        and (raft.vote == sender or (not raft.vote and not raft.leader))
        and raft.log.up_to_date(message.last_log_index, message.last_log_term)
    )
    if granted:
        raft.vote_for(sender)
    raft.outbox.promise(sender, VoteResponse(raft.term, granted), exchange)


def on_pre_vote_request(raft: Raft, sender: int, message: PreVoteRequest, exchange: int) -> None:
    """Respond whether a vote would be granted, without changing any state."""
    granted = (
        message.term > raft.term
        and _knows_members(raft)
        and not (raft.has_live_leader or raft.is_disk_blocked)
        and raft.log.up_to_date(message.last_log_index, message.last_log_term)
    )
    raft.outbox.reply(sender, PreVoteResponse(message.term if granted else raft.term, granted), exchange)


def _knows_members(raft: Raft) -> bool:
    """Return whether this node has a log. A node that lost its log must not vote: the candidate may lack entries that it had."""
    return bool(raft.log.configuration.voters)


def on_vote_response(raft: Raft, sender: int, message: VoteResponse, exchange: int) -> None:
    """Count a vote."""
    if message.term > raft.term:
        raft.become_follower(message.term, 0)
    elif message.term == raft.term and isinstance(raft.role, Candidate) and not raft.role.pre:
        raft.role.answered(sender, message.vote_granted, exchange)


def on_pre_vote_response(raft: Raft, sender: int, message: PreVoteResponse, exchange: int) -> None:
    """Count a pre-vote. A grant carries the requested term, a denial the voter's own term."""
    if not message.vote_granted and message.term > raft.term:
        raft.become_follower(message.term, 0)
    elif isinstance(raft.role, Candidate) and raft.role.pre and message.term == raft.term + message.vote_granted:
        raft.role.answered(sender, message.vote_granted, exchange)


def on_timeout_now(raft: Raft, sender: int, message: TimeoutNow, exchange: int) -> None:
    """Campaign immediately, for a leadership transfer."""
    if message.term == raft.term and raft.leader == sender and raft.promotable and not raft.is_disk_blocked:
        raft.elect(transfer=True)
