"""Replays another node's commands on a local copy of one value, with the same result as on that node."""

import random
from collections.abc import Callable
from typing import Any, Final

from hypercache.limits import TRANSFER_MAX_BYTES
from hypercache.raft_stores.applier import Applier
from hypercache.resp import RequestParser
from hypercache.store import Store
from hypercache.values.encoding_limits import Packing

_ERROR: Final = b"-"


class Replayer:
    """Runs single-key commands on a private, otherwise empty store with a fixed time and seed.

    ``packing`` has this node's limits of stream nodes, so that a stream is trimmed in the same way after a failover.
    """

    def __init__(self, report_failure: Callable[[str, Exception], None], packing: Packing | None = None) -> None:
        self._packing = packing or Packing()
        self._applier = Applier(report_failure, value_max_bytes=TRANSFER_MAX_BYTES)
        self._store = Store("", origin=0, rng=random.Random(0)).blank(0)

    def replay(self, key: bytes, value: Any, commands: bytes) -> Any:
        """Return the value after the commands.

        Returns None if a command fails or the key is deleted. The caller then needs the full value.
        """
        parser = RequestParser(value_max_bytes=TRANSFER_MAX_BYTES)
        requests = parser.take(commands)
        if parser.error is not None or parser.buffered_bytes:
            return None
        store = self._store
        store.put(key, value)
        try:
            self._applier.use_stream_limits(self._packing)
            self._applier.begin(0)
            replies = self._applier.run(store, 2, requests)
            return None if any(reply.startswith(_ERROR) for reply in replies) else store.peek(key)
        finally:
            store.discard_all()
            store.release_all()
