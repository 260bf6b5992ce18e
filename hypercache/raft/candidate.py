"""The candidate role: pre-vote, then election (Raft paper, section 5.2; dissertation, section 9.6)."""

from typing import TYPE_CHECKING

from hypercache.raft.quorum import VoteResult, joint_vote_result
from hypercache.wire.messages import PreVoteRequest, VoteRequest

if TYPE_CHECKING:
    from hypercache.raft.core import Raft


class Candidate:
    """The role of a campaigning node. For a real election, ``raft`` has already incremented its term and voted for itself."""

    __slots__ = ("_raft", "_since", "_transfer", "pre", "votes")

    def __init__(self, raft: Raft, *, pre: bool, transfer: bool = False) -> None:
        self._raft = raft
        self._since = raft.outbox.last_exchange
        self._transfer = transfer  # whether this campaign is a leadership transfer
        self.pre = pre  # whether this is a pre-vote, which does not change the term
        self.votes: dict[int, bool] = {}

    def start(self) -> None:
        """Send vote requests to all voters."""
        raft = self._raft
        log = raft.log
        last, last_term = log.last_index, log.last_term
        configuration = log.configuration
        for node in sorted({*configuration.voters, *configuration.outgoing} - {raft.node_id}):
            if self.pre:
                raft.outbox.request(node, PreVoteRequest(raft.term + 1, raft.node_id, last, last_term))
            else:
                raft.outbox.request(node, VoteRequest(raft.term, raft.node_id, last, last_term, self._transfer))
        if self.pre:
            self.count(raft.node_id, True)

    def made_durable(self) -> None:
        """Count this node's own vote once it is on disk."""
        raft = self._raft
        if not self.pre and raft.node_id not in self.votes and raft.durable_vote == (raft.term, raft.node_id):
            self.count(raft.node_id, True)

    def answered(self, node: int, granted: bool, exchange: int) -> None:
        """Handle a vote response, ignoring late ones from an earlier campaign."""
        if not exchange or exchange > self._since:
            self.count(node, granted)

    def count(self, node: int, granted: bool) -> None:
        """Record a vote. Only a node's first response counts."""
        self.votes.setdefault(node, granted)
        raft = self._raft
        configuration = raft.log.configuration
        result = joint_vote_result(configuration.voters, configuration.outgoing, self.votes)
        if result is VoteResult.LOST:
            raft.become_follower(raft.term, 0)
        elif result is VoteResult.WON:
            if not self.pre:
                raft.become_leader()
            elif not raft.is_disk_blocked:
                raft.elect()

    def tick(self) -> None:
        """Restart the campaign after an election timeout."""
        raft = self._raft
        if raft.timed_out():
            if raft.promotable:
                raft.campaign()
            else:
                raft.become_follower(raft.term, 0)
