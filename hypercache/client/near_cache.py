"""Client-side cache, invalidated by the server (CLIENT TRACKING)."""

from collections import OrderedDict
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import Deferred, succeed

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.python.failure import Failure

_MISSING: Final = object()


class NearCache:
    """LRU cache of at most ``size`` string values."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._values: OrderedDict[bytes, bytes | None] = OrderedDict()
        self._in_flight: dict[bytes, object] = {}
        self.hits = 0
        self.misses = 0

    def __len__(self) -> int:
        return len(self._values)

    def get(self, key: bytes, fetch: Callable[[], Deferred[Any]]) -> Deferred[Any]:
        """Return a key's value. On a miss, call ``fetch``, which must use a connection with tracking enabled."""
        values = self._values
        value = values.get(key, _MISSING)
        if value is not _MISSING:
            values.move_to_end(key)
            self.hits += 1
            return succeed(value)
        self.misses += 1
        # An invalidation that arrives before the reply may be newer than the reply. It removes this token, so the reply is not
        # cached.
        token = self._in_flight[key] = object()

        def store(reply: bytes | Failure | None) -> bytes | Failure | None:
            if self._in_flight.get(key) is token:
                del self._in_flight[key]
                if reply is None or type(reply) is bytes:
                    values[key] = reply
                    if len(values) > self._size:
                        values.popitem(last=False)
            return reply

        return fetch().addBoth(store)

    def invalidate(self, keys: Iterable[bytes]) -> None:
        """Drop keys that may have changed."""
        for key in keys:
            self._values.pop(key, None)
            self._in_flight.pop(key, None)

    def clear(self) -> None:
        """Drop all keys, for example because invalidations may have been missed."""
        self._values.clear()
        self._in_flight.clear()

    def on_push(self, message: list[Any]) -> None:
        """Handle a push message from the server."""
        if message[0] == b"invalidate":
            if message[1] is None:
                self.clear()
            else:
                self.invalidate(message[1])
