"""ACL users replicated through the cluster state (`hypercache.resp.contracts.UserCommitter`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.cluster_state.commands import ChangeUsers, Code, UserChange, decode_outcome, proposal
from hypercache.errors import CommandError
from hypercache.raft_stores.gateway import UNKNOWN, Log, refusal_line
from hypercache.resp.acl.rules import limits_databases
from hypercache.resp.replies import OK, error
from hypercache.wire import Capability, NodeType

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.resp.acl.users import Change, Users

_log = Logger()
_RETRY_SECONDS: Final = 0.2


class ClusterUsers:
    """Proposes user changes, and passes committed changes to this node's client ports."""

    def __init__(self, log: Log, machine: ClusterMachine, clock: IReactorTime, known: Mapping[str, bytes] | None = None) -> None:
        self._log = log
        self._machine = machine
        self._clock = clock
        # The users in this node's log at startup, committed or not; None without a log. Replay passes through older states, so
        # these users apply until the node has caught up.
        self._known = known
        self._users: Users | None = None
        self._file: Mapping[str, bytes] = {}
        self._file_requires_login = False
        self._stopped = False

    def serve(self, users: Users) -> None:
        """Manage the users of the node's client ports. Raises ConfigurationError if the configured users file is invalid."""
        self._users = users
        users.committer = self
        users.settled = False
        users.take(self._known or {})
        self._file = users.missing()
        self._file_requires_login = users.file is not None and users.file.requires_login()
        self._apply(users.agreed)

    def start(self) -> None:
        """Wait until this node has caught up with the log, then follow each change."""
        if not self._stopped:
            self._log.read().addCallbacks(self._settle, lambda _: self._clock.callLater(_RETRY_SECONDS, self.start))

    def stop(self) -> None:
        """Stop retrying."""
        self._stopped = True

    def _settle(self, _: None) -> None:
        self._known = None
        self._apply(self._machine.control.state.users)
        if self._users is not None:
            self._users.settled = True
            if self._file_requires_login and self._users.is_open:
                _log.warn(
                    "clients need no password: the cluster's default user overrides the one in resp.users_file; "
                    "run ACL LOAD to apply the file"
                )
        if self._file:
            self._add()

    def _apply(self, users: Mapping[str, bytes]) -> None:
        """Pass the users to the client ports, adding those from the users file until they are committed."""
        if self._users is not None:
            self._users.take({**self._file, **users} if self._file else users)

    def _add(self) -> None:
        """Propose the users from the file that the cluster does not have yet."""
        state = self._machine.control.state
        missing = [UserChange(name, None, rules) for name, rules in self._file.items() if name not in state.users]
        if missing and not state.has_capability(Capability.USERS):
            _log.warn("resp.users_file applies only to this node: other members run a release without ACL users")
            return
        with_clients = [each for each in state.members.values() if each.extended and each.node_type != NodeType.STORAGE]
        is_enforced = all(each.capabilities & Capability.DATABASE_RULES for each in with_clients)
        if not is_enforced and any(limits_databases(each.rules) for each in missing):
            _log.warn("resp.users_file applies only to this node: other members run a release without the ACL rule db=")
            return

        def answered(result: bytes) -> None:
            if decode_outcome(result).code is Code.STALE:
                self._add()
                return
            self._file = {}
            self._apply(self._machine.control.state.users)

        if missing:
            again = self._log.propose(proposal(ChangeUsers(tuple(missing))))
            again.addCallbacks(answered, lambda _: self._clock.callLater(_RETRY_SECONDS, self.start))
        else:
            self._file = {}

    def changed(self, before: ControlState, after: ControlState) -> None:
        """Apply a change to the users (`ClusterMachine.on_control`)."""
        if before.users is not after.users and self._known is None:
            self._apply(after.users)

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
            self._apply(self._machine.control.state.users)
            try:
                self._propose(again(), again, done)
            except CommandError as refusal:
                done(error(refusal.line))

        def failed(failure: Failure) -> None:
            done(error(refusal_line(failure, UNKNOWN)))

        command = ChangeUsers(tuple(UserChange(*each) for each in change.put), change.drop)
        self._log.propose(proposal(command)).addCallbacks(answered, failed)
