"""Log replication from the leader to its followers (Raft paper, section 5.3; dissertation, section 10.2.1)."""

from typing import TYPE_CHECKING, Final

from hypercache.raft.log import UNKNOWN_TERM
from hypercache.raft.progress import Progress, ProgressState, Request
from hypercache.raft.quorum import majority
from hypercache.raft.snapshot import HAVE_ALL
from hypercache.wire.messages import AppendEntries, InstallSnapshot

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.raft.core import Raft
    from hypercache.wire.messages import AppendResponse, SnapshotResponse

_PROBE: Final = ProgressState.PROBE
_REPLICATE: Final = ProgressState.REPLICATE
_SNAPSHOT: Final = ProgressState.SNAPSHOT


class Replication:
    """Replicates one leader's log to its followers."""

    __slots__ = ("_answers", "_race", "_raft", "progress", "tick", "withheld")

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self.progress: dict[int, Progress] = {}  # by id, without the leader itself
        self.tick = 0  # the leader's tick count
        self.withheld: list[Progress] = []  # the followers from whom the last `flush` has withheld entries
        # The index of the entry sent to all followers at once (see `race`), and the number of responses that advanced a `match`.
        self._race = self._answers = 0

    def follow(self, members: Iterable[int], next_index: int) -> None:
        """Set the nodes to replicate to."""
        raft = self._raft
        progress = self.progress
        since = raft.outbox.last_exchange
        self.progress = {
            node: progress[node] if node in progress else Progress(next_index, since)
            for node in sorted(members)
            if node != raft.node_id
        }

    def heartbeat(self) -> None:
        """Make the next flush send every follower a message.

        The response reveals losses: the follower either rejects a request that does not follow its log, or confirms everything
        before it.
        """
        for progress in self.progress.values():
            progress.due = True

    def send_commits(self) -> None:
        """Make the next flush send a message to the followers that do not know the commit index."""
        committed = self._raft.log.committed
        for progress in self.progress.values():
            if progress.state is _REPLICATE and progress.commit_sent < min(committed, progress.next - 1):
                progress.due = True

    def await_commit(self, index: int) -> None:
        """Notify every follower immediately once ``index`` is committed."""
        for progress in self.progress.values():
            progress.awaited = max(progress.awaited, index)

    def flush(self) -> None:
        """Send each follower its missing entries, unless they may be withheld."""
        self.withheld = []
        last = self._raft.log.last_index
        for node, progress in self.progress.items():
            if progress.state is _REPLICATE:
                if progress.next <= last and self._is_spared(node, progress):
                    self.withheld.append(progress)
                else:
                    self._replicate(node, progress)
            elif progress.state is _PROBE:
                if progress.due or not progress.paused:
                    self._probe(node, progress)
            else:
                self._send_chunk(node, progress)

    def send_withheld(self) -> None:
        """Make the next flush send the withheld entries."""
        for progress in self.withheld:
            progress.due = True

    def race(self) -> None:
        """Send the next entry to all followers. The fastest to respond form the majority from then on."""
        self._race = self._raft.log.last_index + 1

    def _is_spared(self, node: int, progress: Progress) -> bool:
        """Return whether entries may be withheld: the follower waits for none, and enough voters are ahead of it to commit them."""
        raft = self._raft
        log, max_bytes = raft.log, raft.options.spared_max_bytes
        if not max_bytes or progress.due or progress.awaited > progress.commit_sent:
            return False
        last, configuration = log.last_index, log.configuration
        if progress.next < log.first_index or configuration.joint or log.bytes_between(progress.next - 1, last) > max_bytes:
            return False
        if node not in configuration.voters:
            return True
        if progress.next <= self._race <= last:
            return False
        # With equal `match`, the follower that acknowledged first is ahead. One that stalls falls behind and is replaced.
        rank, ahead = (progress.match, -progress.arrival, node), 0
        for voter in configuration.voters:
            other = self.progress.get(voter)
            ahead += other is None or (other.state is _REPLICATE and (other.match, -other.arrival, voter) > rank)
        return ahead >= majority(len(configuration.voters))

    def _replicate(self, node: int, progress: Progress) -> None:
        log = self._raft.log
        options = self._raft.options
        last = log.last_index
        quiet = True
        while progress.next <= last and progress.window_open(options.inflight_max_count, options.inflight_max_bytes):
            if not self._append(node, progress, options.append_max_bytes):
                return
            quiet = False
        if quiet:
            sent = progress.commit_sent
            has_news = (options.prompt_commits or sent < progress.awaited) and sent < log.committed and sent < progress.next - 1
            if progress.due or has_news:
                self._append(node, progress, 0)

    def _probe(self, node: int, progress: Progress) -> None:
        # Send entries only once. Until the response, an empty probe at the same index suffices and is cheap for a dead peer.
        if self._append(node, progress, 0 if progress.paused else self._raft.options.append_max_bytes):
            progress.paused = True

    def _append(self, node: int, progress: Progress, max_bytes: int) -> bool:
        """Send entries from the follower's next index, or none if ``max_bytes`` is 0. Return False if they are compacted."""
        raft = self._raft
        log = raft.log
        prev = progress.next - 1
        prev_term = log.term_of(prev)
        if prev_term == UNKNOWN_TERM:
            progress.send_snapshot(log.snapshot)
            self._send_chunk(node, progress)
            return False
        last = log.last_within(prev + 1, max_bytes) if max_bytes and prev < log.last_index else prev
        entries = tuple(log.entries(prev + 1, last)) if last > prev else ()
        size = log.bytes_between(prev, last) if entries else 0
        exchange = raft.outbox.request(node, AppendEntries(raft.term, raft.node_id, prev, prev_term, log.committed, entries))
        progress.sent(Request(exchange, prev, last, size, self.tick))
        progress.due = False
        progress.commit_sent = min(log.committed, last)
        if progress.state is _REPLICATE:
            progress.next = last + 1
        return True

    def _send_chunk(self, node: int, progress: Progress) -> None:
        raft = self._raft
        if progress.paused:
            waits = progress.chunk_exchange and self.tick - progress.chunk_tick < raft.options.election_ticks
            if waits and progress.due:
                self._send_keepalive(node, progress)
            if waits or not progress.due:
                return
        chunk = raft.snapshots.read(progress.snapshot.index, progress.offset, raft.options.chunk_bytes)
        if chunk is None and (progress.offset or progress.snapshot.index != raft.log.snapshot.index):
            # Switch to the newest snapshot only when the old one is gone. Otherwise frequent snapshots would never finish sending.
            progress.send_snapshot(raft.log.snapshot)
            chunk = raft.snapshots.read(progress.snapshot.index, 0, raft.options.chunk_bytes)
        if chunk is None:
            # No snapshot is readable yet: retry at the next heartbeat.
            progress.paused = True
            self._send_keepalive(node, progress)
            return
        snapshot = progress.snapshot
        progress.due = False
        data, last = chunk
        message = InstallSnapshot(raft.term, raft.node_id, snapshot.index, snapshot.term, progress.offset, last, data)
        progress.chunk_end = progress.offset + len(data)
        progress.chunk_last = last
        progress.chunk_tick = self.tick
        progress.chunk_exchange = raft.outbox.request(node, message)
        progress.paused = True

    def _send_keepalive(self, node: int, progress: Progress) -> None:
        """Send an empty AppendEntries that matches any log, as a heartbeat."""
        raft = self._raft
        exchange = raft.outbox.request(node, AppendEntries(raft.term, raft.node_id, 0, 0, 0, ()))
        progress.sent(Request(exchange, 0, 0, 0, self.tick))
        progress.due = False

    def lost(self, node: int) -> None:
        """Handle the loss of a follower's link and of all in-flight requests."""
        progress = self.progress.get(node)
        if progress is not None:
            progress.lost()

    def needed(self, index: int) -> int:
        """Return the index up to which the log may be dropped, given a snapshot at ``index``.

        A follower that is receiving an older snapshot needs the entries after it; otherwise it would need the next snapshot, and so
        on for ever. Withheld entries are needed too.
        """
        for progress in self.withheld:
            index = min(index, progress.next - 1)
        since = self.tick - self._raft.options.election_ticks
        for progress in self.progress.values():
            if progress.snapshot.index and progress.acked_tick > since:
                index = min(index, max(progress.match, progress.snapshot.index))
        return index

    def append_response(self, progress: Progress, message: AppendResponse, exchange: int) -> bool:
        """Handle a response to AppendEntries. Return whether the follower's `match` advanced."""
        progress.active = True
        # Ignore responses to requests from before this node restarted, or before the follower was removed and re-added.
        if exchange and not progress.since < exchange <= self._raft.outbox.last_exchange:
            return False
        request = progress.answered(exchange)
        # A rejection without an index is for a request of an older term, so it does not confirm this term's leadership.
        if message.success or message.conflict_index:
            if request is not None:
                exchange = request.exchange
                progress.acked_tick = max(progress.acked_tick, request.tick)
            progress.acked_exchange = max(progress.acked_exchange, exchange)
        if not message.success:
            if request is not None and progress.state is not _SNAPSHOT:
                self._back_off(progress, message, request)
            return False
        index = message.conflict_index
        log = self._raft.log
        if not index and not message.conflict_term:
            if request is None:
                return False
            index = request.last
        elif index > log.last_index or log.term_of(index) not in (message.conflict_term, UNKNOWN_TERM):
            return False
        advanced = progress.matched(index)
        if advanced:
            progress.arrival = self._answers = self._answers + 1
        if progress.state is _PROBE or (progress.state is _SNAPSHOT and progress.match >= log.first_index - 1):
            progress.replicate()
        return advanced

    def _back_off(self, progress: Progress, message: AppendResponse, request: Request) -> None:
        """Move `next` back, skipping one conflicting term per round trip (dissertation, section 3.5)."""
        prev = request.prev
        is_probing = progress.state is _PROBE
        if prev != progress.next - 1 if is_probing else prev <= progress.match:
            return
        if prev <= progress.match:
            # The probe was sent after the acknowledgement, so the follower has restarted with older files.
            progress.match = 0
        next_index = message.conflict_index
        if message.conflict_term:
            last = self._raft.log.last_index_of_term(message.conflict_term, prev)
            if last:
                next_index = last + 1
        progress.probe(max(1, min(next_index or prev, prev)))

    def snapshot_response(self, progress: Progress, message: SnapshotResponse, exchange: int) -> bool:
        """Handle a response to a snapshot chunk. Return whether the follower's `match` advanced."""
        progress.active = True
        chunk = progress.chunk_exchange
        if progress.state is not _SNAPSHOT or not chunk or exchange not in (0, chunk):
            return False
        offset = message.next_offset
        if message.success or offset:
            progress.acked_exchange = max(progress.acked_exchange, chunk)
        if offset == HAVE_ALL or (message.success and progress.chunk_last and offset >= progress.chunk_end):
            advanced = progress.matched(progress.snapshot.index)
            progress.probe(progress.snapshot.index + 1)
            return advanced
        # A follower that asks for the same chunk again found it corrupt: resend it, but not immediately.
        if offset != progress.offset:
            progress.paused = False
            progress.chunk_exchange = 0
            progress.offset = offset
        return False
