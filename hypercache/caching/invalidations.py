"""Remembers what this process has invalidated, so that its next call uses no older local copy and joins no older computation."""

import threading
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

from .forking import ProcessState
from .keys import Tag
from .limits import INVALIDATIONS_MAX_COUNT


class Invalidations(ProcessState):
    """Numbers the invalidations of keys and tags. These share one namespace, because a collision only causes a miss."""

    count = 0

    def _reset(self) -> None:
        self._lock = threading.RLock()
        self._numbers: OrderedDict[bytes, int] = OrderedDict()  # the last invalidation of each name, oldest first
        self._forgotten = self.count  # the number of the last invalidation that has been dropped

    def forget(self) -> None:
        """Record an invalidation of everything."""
        with self._lock:
            self.count += 1
            self._numbers.clear()
            self._forgotten = self.count

    def add(self, names: Iterable[Tag]) -> None:
        """Record an invalidation. Call it after the server's reply, because a read before that may find the old value."""
        with self._lock:
            self.count += 1
            for name in map(_encoded, names):
                self._numbers[name] = self.count
                self._numbers.move_to_end(name)
            while len(self._numbers) > INVALIDATIONS_MAX_COUNT:
                _, self._forgotten = self._numbers.popitem(last=False)

    def include(self, names: Iterable[Tag], since: int) -> bool:
        """Return whether one of these names may have been invalidated after `count` was ``since``."""
        with self._lock:
            return since < self._forgotten or any(self._numbers.get(_encoded(name), 0) > since for name in names)


def _encoded(name: Tag) -> bytes:
    return name.encode(errors="replace") if isinstance(name, str) else name


own_invalidations: Final = Invalidations()
