"""The users that the members agree on (`hypercache.resp.contracts.UserKeeper`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from twisted.logger import Logger

from hypercache.cluster_state.commands import ChangeUsers, Code, UserChange, decode_outcome, proposal
from hypercache.errors import CommandError
from hypercache.raft_stores.gateway import UNKNOWN, Log, refusal_line
from hypercache.resp.replies import OK, error
from hypercache.wire import Capability

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.resp.acl.users import Change, Users

_log = Logger()
_RETRY_SECONDS: Final = 0.2


class ClusterUsers:
    """Has users changed by entries, and tells the doors of this node of what has changed."""

    def __init__(self, log: Log, machine: ClusterMachine, clock: Any, known: Mapping[str, bytes] | None = None) -> None:
        self._log = log
        self._machine = machine
        self._clock = clock
        # The users as this node's log had them at its start, committed or not; None where it has none. A restart goes over earlier
        # states before it knows the last: until it is in sync, these are the users.
        self._known = known
        self._users: Users | None = None
        self._file: Mapping[str, bytes] = {}
        self._file_requires_login = False
        self._stopped = False

    def serve(self, users: Users) -> None:
        """Keep the users of the node's doors. Raises ConfigurationError where the file of users that the settings name is none."""
        self._users = users
        users.keeper = self
        users.settled = False
        users.take(self._known or {})
        self._file = users.missing()
        self._file_requires_login = users.file is not None and users.file.requires_login()
        self._tell(users.agreed)

    def start(self) -> None:
        """Find out when this node is in sync: from then on it follows each change."""
        if not self._stopped:
            self._log.read().addCallbacks(self._settle, lambda _: self._clock.callLater(_RETRY_SECONDS, self.start))

    def stop(self) -> None:
        """Find out nothing more."""
        self._stopped = True

    def _settle(self, _: None) -> None:
        self._known = None
        self._tell(self._machine.control.state.users)
        if self._users is not None:
            self._users.settled = True
            if self._file_requires_login and self._users.is_open:
                _log.warn(
                    "clients need no password: the cluster's default user overrides the one in resp.users_file; "
                    "run ACL LOAD to apply the file"
                )
        if self._file:
            self._add()

    def _tell(self, users: Mapping[str, bytes]) -> None:
        """Tell the doors of the users; those of the file are there until all nodes have them."""
        if self._users is not None:
            self._users.take({**self._file, **users} if self._file else users)

    def _add(self) -> None:
        """Have all nodes know the users of the file, but for those that they know already."""
        state = self._machine.control.state
        missing = [UserChange(name, None, rules) for name, rules in self._file.items() if name not in state.users]
        if missing and not state.has_capability(Capability.USERS):
            _log.warn("the users of the file are those of this node alone: other nodes have a version that knows none")
            return

        def answered(answer: bytes) -> None:
            if decode_outcome(answer).code is Code.STALE:
                self._add()
                return
            self._file = {}
            self._tell(self._machine.control.state.users)

        if missing:
            again = self._log.propose(proposal(ChangeUsers(tuple(missing))))
            again.addCallbacks(answered, lambda _: self._clock.callLater(_RETRY_SECONDS, self.start))
        else:
            self._file = {}

    def changed(self, before: ControlState, behind: ControlState) -> None:
        """Take note of users that came, changed or went (`ClusterMachine.on_control`)."""
        if before.users is not behind.users and self._known is None:
            self._tell(behind.users)

    def change(self, change: Change, again: Callable[[], Change], done: Callable[[bytes], None]) -> None:
        """Have users changed (`hypercache.resp.contracts.UserKeeper`); ``done`` is called later, with the reply."""
        self._clock.callLater(0, self._propose, change, again, done)

    def _propose(self, change: Change, again: Callable[[], Change], done: Callable[[bytes], None]) -> None:
        def answered(answer: bytes) -> None:
            outcome = decode_outcome(answer)
            if outcome.code is not Code.STALE:
                done(OK if outcome.ok else error(f"ERR {outcome.text}"))
                return
            # Each time somebody else has got on.
            self._tell(self._machine.control.state.users)
            try:
                self._propose(again(), again, done)
            except CommandError as refusal:
                done(error(refusal.line))

        def failed(failure: Failure) -> None:
            done(error(refusal_line(failure, UNKNOWN)))

        command = ChangeUsers(tuple(UserChange(*each) for each in change.put), change.drop)
        self._log.propose(proposal(command)).addCallbacks(answered, failed)
