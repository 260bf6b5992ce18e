"""Commands of other nodes, run on a copy of one value: what they make of it there they make of it here."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, Final

from hypercache.limits import TRANSFER_MAX_BYTES
from hypercache.raft_stores.applier import Applier
from hypercache.resp import RequestParser
from hypercache.store import Store

_ERROR: Final = b"-"


class Replayer:
    """Runs commands of one key on a store of its own, in which there is nothing else, no time and no luck."""

    def __init__(self, report_failure: Callable[[str, Exception], None]) -> None:
        self._applier = Applier(report_failure, value_max_bytes=TRANSFER_MAX_BYTES)
        self._store = Store("", origin=0, rng=random.Random(0))

    def replay(self, key: bytes, value: Any, commands: bytes) -> Any:
        """Return what commands make of a value.

        Returns None where one of them is refused here, or leaves nothing: the whole must be had then.
        """
        parser = RequestParser(value_max_bytes=TRANSFER_MAX_BYTES)
        requests = parser.take(commands)
        if parser.fault is not None or parser.buffered_bytes:
            return None
        store = self._store
        store.put(key, value)
        try:
            self._applier.begin(0)
            replies = self._applier.run(store, 2, requests)
            return None if any(reply.startswith(_ERROR) for reply in replies) else store.peek(key)
        finally:
            store.discard_all()
            store.release_all()
