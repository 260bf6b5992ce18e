"""ACL users replicated through the cluster state (`hypercache.resp.contracts.UserCommitter`)."""

from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.cluster_state.commands import ChangeUsers, Code, UserChange, decode_outcome, proposal
from hypercache.errors import CommandError
from hypercache.raft_stores.gateway import UNKNOWN, Log, refusal_line
from hypercache.releases import USER_SOURCES_LEVEL
from hypercache.resp.acl.reporter import SourceReporter
from hypercache.resp.replies import OK, error

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.resp.acl.users import Change, Users

_log = Logger()
_RETRY_SECONDS: Final = 0.2


def follow_state(users: Users, state: ControlState) -> None:
    """Pass a current cluster state to a member's users."""
    users.follow(state.users, state.user_sources, state.members, can_record=state.feature_level >= USER_SOURCES_LEVEL)


def source_reporter(users: Users, clock: IReactorTime) -> SourceReporter:
    """Return a reporter that logs its failures."""

    def warn(reason: str) -> None:
        _log.warn("the users file and the passwords of this member are not committed yet: {reason}", reason=reason)

    return SourceReporter(users, clock.callLater, warn)


class ClusterUsers:
    """Proposes user changes, and passes committed changes to this node's client ports.

    Replay passes through older states. So the users in the node's log apply until replay has passed them and reached this boot.
    """

    # Set by `serve`.
    _users: Users
    _reporter: SourceReporter

    def __init__(self, log: Log, machine: ClusterMachine, clock: IReactorTime, is_replayed: Callable[[ControlState], bool]) -> None:
        self._log = log
        self._machine = machine
        self._clock = clock
        self._is_replayed = is_replayed
        self._recovered: tuple[object, bytes] | None = None  # the users in the log and their record, until replay has reached them
        self._is_new = self._stopped = False

    def serve(self, users: Users, node_id: int, recovered: ControlState | None, *, is_new: bool, joins: bool) -> None:
        """Manage the users of the node's client ports.

        ``recovered`` is the state in its log, committed or not. ``is_new`` says that it has not been a member before, and ``joins``
        that it does not found a cluster on its own.
        """
        self._users, self._reporter = users, source_reporter(users, self._clock)
        users.join(self, node_id, is_new=is_new, are_known=not (is_new and joins))
        self._is_new = is_new
        if recovered is not None:
            self._recovered = recovered.users, recovered.user_sources
            users.take(recovered.users, recovered.user_sources)

    def start(self) -> None:
        """Wait until this node has caught up with the log, then follow each change."""
        if not self._stopped:
            self._log.read().addCallbacks(self._caught_up, lambda _: self._clock.callLater(_RETRY_SECONDS, self.start))

    def stop(self) -> None:
        """Stop retrying."""
        self._stopped = True
        self._reporter.stop()

    def _caught_up(self, _: None) -> None:
        self._recovered = None
        # A founder's state has no feature level until the founding is applied. `changed` then follows it.
        if self._machine.control.state.cluster_id:
            self._follow()

    def _follow(self) -> None:
        follow_state(self._users, self._machine.control.state)

    def changed(self, before: ControlState, after: ControlState) -> None:
        """Apply a change to the users (`ClusterMachine.on_control`)."""
        if self._recovered == (after.users, after.user_sources):
            self._recovered = None
        if self._users.settled:
            follow_state(self._users, after)
        elif self._is_replayed(after) and self._is_new:
            # That may be the boot of an earlier node with this id.
            self._clock.callLater(0, lambda: self._log.read().addCallbacks(lambda _: self._follow(), lambda _: None))
        elif self._is_replayed(after) and self._recovered is None:
            follow_state(self._users, after)

    def change(self, change: Change, again: Callable[[], Change], done: Callable[[bytes], None]) -> None:
        """Change users (`hypercache.resp.contracts.UserCommitter`). ``done`` is called later with the reply."""
        self._clock.callLater(0, self._propose, change, again, done)

    def _propose(self, change: Change, again: Callable[[], Change], done: Callable[[bytes], None]) -> None:
        def answered(result: bytes) -> None:
            outcome = decode_outcome(result)
            if outcome.code is not Code.STALE:
                done(OK if outcome.ok else error(f"ERR {outcome.text}"))
                return
            # A concurrent change won, so every retry means that another proposer made progress.
            self._follow()
            try:
                self._propose(again(), again, done)
            except CommandError as refusal:
                done(error(refusal.line))

        def failed(failure: Failure) -> None:
            done(error(refusal_line(failure, UNKNOWN)))

        command = ChangeUsers(tuple(UserChange(*each) for each in change.put), change.drop, change.sources)
        self._log.propose(proposal(command)).addCallbacks(answered, failed)
