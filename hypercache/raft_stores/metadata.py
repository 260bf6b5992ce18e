"""The metadata of store plug-ins, replicated through the cluster state (`hypercache.resp.contracts.Metadata`)."""

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger

from hypercache.cluster_state.commands import ChangeMetadata, Code, FlushMetadata, decode_outcome, proposal
from hypercache.cluster_state.metadata import members_without, size_error
from hypercache.cluster_state.state import Level
from hypercache.errors import CommandError
from hypercache.limits import JOIN_TIMEOUT_SECONDS
from hypercache.listeners import Listeners
from hypercache.raft_stores._limits import METADATA_REPORT_SECONDS
from hypercache.raft_stores.gateway import NO_LEADER, UNKNOWN, Log, refusal_line

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState, PluginMetadata
    from hypercache.raft_stores.state_waiters import StateWaiters

_log = Logger()


class ClusterMetadata:
    """Proposes changes to the entries, and announces those that this node applies.

    Args:
        log: confirms a proposal once every live member has applied it.
        waiters: wait for this node's applied cluster state.
        clock: the reactor.
        plugins: this node's store plug-ins by name, each with whether its entries survive a flush.
        recovered: the state at the end of this node's log at startup; None without a log.
        is_replayed: returns whether a state includes this node's current boot, and so all changes before it.
    """

    def __init__(
        self,
        log: Log,
        waiters: StateWaiters,
        clock: IReactorTime,
        *,
        plugins: Mapping[str, bool],
        recovered: ControlState | None,
        is_replayed: Callable[[ControlState], bool],
    ) -> None:
        self.on_change: Listeners[[str, str]] = Listeners()  # called with the store and the plug-in whose entries have changed
        self._log = log
        self._waiters = waiters
        self._clock = clock
        self._plugins = plugins
        self._is_replayed = is_replayed
        # Replay passes through older states, so these entries apply until it ends. Those of raft stores follow the log at once,
        # like their keys: only the replay shows their flushes, and their reads wait for it.
        self._recovered = {} if recovered is None else _at_level(recovered, is_raft=False)
        self._current: Mapping[tuple[str, str], PluginMetadata] = self._recovered
        self._is_replaying = True
        self._reports_due_at = 0.0  # by this time, the members have reported their plug-ins
        self._missing: set[str] = set()  # the plug-ins whose absence has been logged

    def entries(self, store: str, plugin: str) -> Mapping[bytes, bytes]:
        """Return a plug-in's entries for a store, sorted by name. A change creates a new object."""
        known = self._current.get((store, plugin))
        return {} if known is None else known.entries

    def owners(self) -> list[tuple[str, str]]:
        """Return each store and plug-in that has entries, sorted."""
        return sorted(self._current)

    def changed(self, before: ControlState, after: ControlState) -> None:
        """Apply a new cluster state (`ClusterMachine.on_control`)."""
        if before.members is not after.members or before.feature_level != after.feature_level:
            # A member reports shortly after it has started, or after the feature level has risen.
            self._reports_due_at = self._clock.seconds() + METADATA_REPORT_SECONDS
        if before.metadata is after.metadata and not self._is_replaying:
            return
        self._is_replaying = self._is_replaying and not self._is_replayed(after)
        old = self._current
        new = self._current = {**self._recovered, **_at_level(after, is_raft=True)} if self._is_replaying else after.metadata
        for store, plugin in sorted(old.keys() | new.keys()):
            if old.get((store, plugin)) != new.get((store, plugin)):
                self.on_change(store, plugin)
        if not self._is_replaying:
            self._recovered = {}
            for plugin in sorted({plugin for _, plugin in new} - self._plugins.keys() - self._missing):
                self._missing.add(plugin)
                _log.warn("the cluster has metadata of plug-in {plugin}, which this node lacks; install it", plugin=plugin)

    def compare_and_set(self, store: str, plugin: str, name: bytes, expected: bytes | None, value: bytes | None) -> Deferred[bool]:
        """Change an entry if it has the expected value (`hypercache.interfaces.IClusterMetadata`)."""
        command = ChangeMetadata(store, plugin, name, expected, value, self._plugins.get(plugin, False))
        if error := size_error(command):
            return fail(CommandError(f"ERR {error}"))
        result: Deferred[bool] = Deferred()

        def lacking(state: ControlState) -> list[int]:
            return [] if value is None else members_without(state, plugin)

        def await_reports() -> None:
            self._waiters.when(lambda state: not lacking(state), propose, self._reports_due_at - self._clock.seconds())

        def propose() -> None:
            state = self._waiters.state()
            if nodes := lacking(state):
                _refuse(result, f"ERR plug-in '{plugin}' is missing on cluster member {state.format_nodes(*nodes)}; install it")
            else:
                self._propose(command, result)

        self._after_replay(await_reports, result)
        return result

    def flushable_stores(self) -> set[str]:
        """Return the names of the stores whose flush must delete entries."""
        return {each.store for each in self._current.values() if not each.survives_flush}

    def flush(self, stores: Collection[str]) -> Deferred[bool]:
        """Delete the entries of flushed stores. Fails with CommandError, which is also logged."""

        def log(failure: Failure) -> Failure:
            _log.warn(
                "a flush may have left the plug-in metadata of {stores}: {cause}", stores=", ".join(stores), cause=failure.value
            )
            return failure

        result: Deferred[bool] = Deferred()
        result.addErrback(log)
        self._after_replay(lambda: self._propose(FlushMetadata(tuple(stores)), result), result)
        return result

    def _after_replay(self, then: Callable[[], None], result: Deferred[bool]) -> None:
        """Call ``then`` in a later reactor iteration, once this node follows the log. Before that, it would not show a change."""

        def resume() -> None:
            if self._is_replaying:
                _refuse(result, NO_LEADER)
            else:
                then()

        self._clock.callLater(0, self._waiters.wait, lambda: not self._is_replaying, resume, JOIN_TIMEOUT_SECONDS)

    def _propose(self, command: ChangeMetadata | FlushMetadata, result: Deferred[bool]) -> None:
        def answered(data: bytes) -> None:
            outcome = decode_outcome(data)
            if outcome.ok or outcome.code is Code.STALE:
                result.callback(outcome.ok)
            else:
                _refuse(result, f"ERR {outcome.text}")

        def failed(failure: Failure) -> None:
            _refuse(result, refusal_line(failure, UNKNOWN))

        # A cancelled Deferred has been called, and ignores one more result. The log applies a retried proposal only once.
        if not result.called:
            self._log.propose(proposal(command)).addCallbacks(answered, failed)


def _refuse(result: Deferred[bool], line: str) -> None:
    result.errback(CommandError(line))


def _at_level(state: ControlState, *, is_raft: bool) -> dict[tuple[str, str], PluginMetadata]:
    """Return the metadata of the raft stores, or that of all others."""
    logged = {name for name, store in state.stores.items() if store.level is Level.RAFT}
    return {key: each for key, each in state.metadata.items() if (each.store in logged) is is_raft}
