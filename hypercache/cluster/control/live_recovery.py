"""Recovery of a running member, which keeps its memory (docs/guide/disaster-recovery.md).

The node builds the snapshot of `Survivor`, and installs it like one from a leader. So it serves nothing of the new cluster before
that snapshot is durable.
"""

from typing import TYPE_CHECKING, Any

from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.cluster._limits import RECOVERY_POLL_SECONDS, RECOVERY_WATCH_SECONDS
from hypercache.cluster.control.recovery import Survivor
from hypercache.cluster_state.report import GroupStatus
from hypercache.errors import ConfigurationError
from hypercache.persistence.raft.log import Recovered
from hypercache.persistence.raft.snapshot_writer import chunked
from hypercache.raft import Chunk, HardState, snapshot_header

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.cluster.nodes.membership import Membership
    from hypercache.cluster_state.state import ControlState
    from hypercache.raft_driver.driver import Consensus

_log = Logger()


class LiveRecovery:
    """Runs ``HYPERCACHE.NODE RECOVER``.

    ``reaches`` returns whether a member is linked and not suspected. ``has_store_files`` is whether the node persists its keys.
    """

    def __init__(
        self,
        consensus: Consensus,
        membership: Membership,
        *,
        state: Callable[[], ControlState],
        reaches: Callable[[int], bool],
        has_store_files: bool,
        clock: IReactorTime,
        rng: random.Random,
    ) -> None:
        self._consensus = consensus
        self._membership = membership
        self._state = state
        self._reaches = reaches
        self._has_store_files = has_store_files
        self._clock = clock
        self._rng = rng
        self._is_running = False

    async def run(self, *, is_dry_run: bool) -> dict[str, Any]:
        """Make this node the only voter, and return `Survivor.report`. Raises ConfigurationError if it must not be recovered."""
        if self._is_running:
            raise ConfigurationError("another recovery of this node is in progress")
        self._is_running = True
        try:
            await self._confirm_outage(0.0 if is_dry_run else RECOVERY_WATCH_SECONDS)
            survivor = self._survivor()
            report = survivor.report()
            if not is_dry_run:
                await self._install(survivor)
            return report
        finally:
            self._is_running = False

    async def _confirm_outage(self, seconds: float) -> None:
        """Watch the voters for ``seconds``, in which a live one would connect. A leader that is gone takes a while to notice."""
        consensus, began = self._consensus, self._clock.seconds()
        while True:
            if self._membership.recovered:
                recovered = self._state().name_of(min(self._membership.recovered))
                raise ConfigurationError(f"{recovered} has been recovered; empty this node's data directory, and join that node")
            if self._has_majority():
                raise ConfigurationError("this node reaches a majority of the voters, so it needs no recovery")
            obstacle, waited = self._obstacle(), self._clock.seconds() - began
            if not obstacle and waited >= seconds:
                return
            if obstacle and (waited >= RECOVERY_WATCH_SECONDS or consensus.stopped):
                raise ConfigurationError(obstacle)
            await deferLater(self._clock, RECOVERY_POLL_SECONDS)

    def _has_majority(self) -> bool:
        raft = self._consensus.raft
        voters, outgoing = raft.configuration.voters, raft.configuration.outgoing
        unreachable = [each for each in (*voters, *outgoing) if not self._reaches(each)]
        return GroupStatus(raft.node_id, voters=voters, outgoing=outgoing, unreachable=unreachable).has_majority

    def _obstacle(self) -> str:
        """Return a reason against the recovery that may end by itself; empty if there is none."""
        consensus = self._consensus
        if consensus.stopped:
            return "this node is stopping"
        if consensus.raft.leader:
            return "this node has a leader, so it needs no recovery"
        if consensus.disk_full:
            return "the disk of this node's Raft log is full"
        return "this node is writing a Raft snapshot; try again" if consensus.is_snapshot_changing else ""

    def _survivor(self) -> Survivor:
        raft, identity = self._consensus.raft, self._membership.identity
        log = Recovered(HardState(raft.term), raft.log.snapshot, raft.log.entries(raft.log.snapshot.index + 1, raft.log.last_index))
        return Survivor(
            identity.node_id,
            log,
            self._consensus.load_snapshot(),
            has_store_files=self._has_store_files,
            running_boot=identity.boot,
            rng=self._rng,
        )

    async def _install(self, survivor: Survivor) -> None:
        consensus = self._consensus
        meta, stream = survivor.snapshot()
        chunks, offset = [], 0
        for data, is_last in chunked((snapshot_header(meta.configuration), *stream)):
            chunks.append(Chunk(meta.index, meta.term, offset, data, is_last))
            offset += len(data)
        _log.warn("recovering: this node becomes the only voter, and removes all other cache nodes and proxies")
        consensus.force_snapshot(meta, chunks)
        await self._until(lambda: consensus.applying.applied >= meta.index)
        # The lost majority may have admitted nodes that this node's log does not list.
        for link in self._membership.links():
            if link.node_id not in self._state().members:
                link.lose("this node has been recovered")
        consensus.campaign()
        await self._until(lambda: consensus.applying.applied > meta.index)

    async def _until(self, condition: Callable[[], bool]) -> None:
        """Wait for the log. A full disk delays the recovery until it has space."""
        while not condition():
            await deferLater(self._clock, RECOVERY_POLL_SECONDS)
            if self._consensus.stopped:
                raise ConfigurationError("this node has stopped during the recovery; start it, and repeat the recovery")
