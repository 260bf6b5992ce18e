"""Function libraries replicated through the cluster state (`hypercache.resp.contracts.Libraries`)."""

from typing import TYPE_CHECKING

from hypercache.cluster_state.commands import ChangeLibraries, decode_outcome, proposal
from hypercache.raft_stores._limits import SCATTER_GATHER_TIMEOUT_SECONDS
from hypercache.raft_stores.gateway import UNKNOWN, Log, refusal_line
from hypercache.resp.replies import OK, error

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from twisted.internet.interfaces import IReactorTime
    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.scripting.libraries import Library


class ClusterLibraries:
    """The function libraries as of the last applied entry."""

    def __init__(self, log: Log, machine: ClusterMachine, clock: IReactorTime) -> None:
        self._log = log
        self._machine = machine
        self._clock = clock
        # Recently changed libraries by name, each with the time until which the same change from a client that sends it to all
        # nodes counts as a success.
        self._recent_changes: dict[str, float] = {}

    def changed(self, before: ControlState, after: ControlState) -> None:
        """Record which libraries were added or deleted (`ClusterMachine.on_control`)."""
        old, new = before.libraries, after.libraries
        if old is new:
            return
        now = self._clock.seconds()
        self._recent_changes = {name: until for name, until in self._recent_changes.items() if until > now}
        changed = [name for name in {**old, **new} if old.get(name) != new.get(name)]
        self._recent_changes.update(dict.fromkeys(changed, now + SCATTER_GATHER_TIMEOUT_SECONDS))

    def all(self) -> Mapping[str, Library]:
        """Return the libraries by name; the same object until one changes."""
        return self._machine.control.state.libraries

    def change(
        self,
        done: Callable[[bytes], None],
        *,
        add: Sequence[Library] = (),
        drop: Sequence[str] = (),
        clear: bool = False,
        replace: bool = False,
        of_all: bool = False,
    ) -> None:
        """Add and delete libraries (`hypercache.resp.contracts.Libraries`). ``done`` is called later with the reply."""
        self._clock.callLater(0, self._propose, ChangeLibraries(tuple(add), tuple(drop), clear, replace), of_all, done)

    def _propose(self, command: ChangeLibraries, of_all: bool, done: Callable[[bytes], None]) -> None:
        def answered(result: bytes) -> None:
            outcome = decode_outcome(result)
            just_applied = self._was_just_applied(command)
            if command.clear and outcome.ok:
                self._recent_changes.clear()
            done(OK if outcome.ok or (of_all and just_applied) else error(f"ERR {outcome.text}"))

        def failed(failure: Failure) -> None:
            done(error(refusal_line(failure, UNKNOWN)))

        self._log.propose(proposal(command)).addCallbacks(answered, failed)

    def _was_just_applied(self, command: ChangeLibraries) -> bool:
        """Return True if the same change was applied a moment ago. Each change matches only once."""
        wanted = {**dict.fromkeys(command.drop), **{library.name: library for library in command.add}}
        libraries, now = self.all(), self._clock.seconds()
        known = {name for name in wanted if self._recent_changes.pop(name, 0.0) > now}
        return all(name in known and libraries.get(name) == library for name, library in wanted.items())
