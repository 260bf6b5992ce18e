"""The libraries of functions that the members agree on (`hypercache.resp.contracts.Libraries`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hypercache.cluster_state.commands import ChangeLibraries, decode_outcome, proposal
from hypercache.limits import ASKED_OF_ALL_SECONDS
from hypercache.raft_stores.gateway import UNKNOWN, Log, refusal_line
from hypercache.resp.replies import OK, error

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import ControlState
    from hypercache.raft_stores.machine import ClusterMachine
    from hypercache.scripting.libraries import Library


class ClusterLibraries:
    """What there is of libraries, by the entries that this node has applied."""

    def __init__(self, log: Log, machine: ClusterMachine, clock: Any) -> None:
        self._log = log
        self._machine = machine
        self._clock = clock
        # By name, until when a change that clients of this node did not ask for may be one that they ask all nodes for.
        self._news: dict[str, float] = {}

    def changed(self, before: ControlState, behind: ControlState) -> None:
        """Take note of the libraries that came or went (`ClusterMachine.on_control`)."""
        old, new = before.libraries, behind.libraries
        if old is new:
            return
        now = self._clock.seconds()
        self._news = {name: until for name, until in self._news.items() if until > now}
        changed = [name for name in {**old, **new} if old.get(name) != new.get(name)]
        self._news.update(dict.fromkeys(changed, now + ASKED_OF_ALL_SECONDS))

    def all(self) -> Mapping[str, Library]:
        """Return the libraries by name: the same object for as long as none has changed."""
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
        """Have libraries come and go (`hypercache.resp.contracts.Libraries`); ``done`` is called later, with the reply."""
        self._clock.callLater(0, self._propose, ChangeLibraries(tuple(add), tuple(drop), clear, replace), of_all, done)

    def _propose(self, command: ChangeLibraries, of_all: bool, done: Callable[[bytes], None]) -> None:
        def answered(answer: bytes) -> None:
            outcome = decode_outcome(answer)
            heard = self._was_heard(command)
            if command.clear and outcome.ok:
                self._news.clear()
            done(OK if outcome.ok or (of_all and heard) else error(f"ERR {outcome.text}"))

        def failed(failure: Failure) -> None:
            done(error(refusal_line(failure, UNKNOWN)))

        self._log.propose(proposal(command)).addCallbacks(answered, failed)

    def _was_heard(self, command: ChangeLibraries) -> bool:
        """Say whether all is as a command wants it since a moment ago; of each change that is said once."""
        wanted = {**dict.fromkeys(command.drop), **{library.name: library for library in command.add}}
        libraries, now = self.all(), self._clock.seconds()
        known = {name for name in wanted if self._news.pop(name, 0.0) > now}
        return all(name in known and libraries.get(name) == library for name, library in wanted.items())
