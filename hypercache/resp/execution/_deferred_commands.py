"""The commands that wait until the blocked clients of a key have been served (`hypercache.resp.execution.blocking`)."""

from collections import OrderedDict
from typing import TYPE_CHECKING

from hypercache.resp.execution._limits import BLOCKED_PRIORITY_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hypercache.resp.execution.blocking import Place


class DeferredCommands:
    """Resumes each key's commands in FIFO order. ``is_claimed`` returns whether waiters are still about to get a key's data."""

    def __init__(self, clock: IReactorTime, is_claimed: Callable[[Place], bool]) -> None:
        self._clock = clock
        self._is_claimed = is_claimed
        # The function that resumes each command, with its timer and the link it came from. It has no empty entries.
        self.by_key: dict[Place, OrderedDict[Callable[[], None], tuple[IDelayedCall, object]]] = {}

    def add(self, store_key: Place, resume: Callable[[], None], requester: object) -> None:
        """Defer a command, for at most `BLOCKED_PRIORITY_SECONDS`."""
        timer = self._clock.callLater(BLOCKED_PRIORITY_SECONDS, self._resume, store_key, resume)
        self.by_key.setdefault(store_key, OrderedDict())[resume] = timer, requester

    def resume_soon(self, store_key: Place) -> None:
        """In the next iteration, run a key's commands until it is claimed again."""
        if store_key in self.by_key:
            self._clock.callLater(0, self._resume_all, store_key)

    def resume_from(self, store_key: Place, requester: object) -> None:
        """Run the deferred blocking commands of a node whose turn has come: it may be waiting for their replies."""
        for resume in [each for each, (_, link) in self.by_key.get(store_key, {}).items() if link is requester]:
            if resume in self.by_key.get(store_key, ()):
                self._resume(store_key, resume)

    def _resume_all(self, store_key: Place) -> None:
        while store_key in self.by_key and not self._is_claimed(store_key):
            self._resume(store_key, next(iter(self.by_key[store_key])))

    def _resume(self, store_key: Place, resume: Callable[[], None]) -> None:
        timer, _ = self.by_key[store_key].pop(resume)
        if not self.by_key[store_key]:
            del self.by_key[store_key]
        if timer.active():
            timer.cancel()
        resume()
