"""The fault-injecting relays of `tests.chaos.wires`, for tests without an asyncio loop."""

import asyncio
import random
import threading
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Self

from tests.chaos.wires import Wires
from tests.conftest import PATIENCE_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from tests.chaos.wires import Weather


class Relays:
    """A context manager that runs `Wires` in a thread, so that they keep forwarding while the test blocks."""

    def __init__(self, dialler: Callable[[tuple[int, int]], int]) -> None:
        self._wires = Wires(random.Random(1), dialler)
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        self._loop = asyncio.new_event_loop()
        self._cleanup.callback(self._loop.close)
        thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        thread.start()
        self._cleanup.callback(thread.join)
        self._cleanup.callback(self._loop.call_soon_threadsafe, self._loop.stop)
        self._cleanup.callback(self._call, self._wires.close)
        return self

    def __exit__(self, *exc: object) -> None:
        self._cleanup.close()

    def add(self, target: int, port_of: Callable[[], int]) -> int:
        """Start a relay in front of a port; return the relay's port."""
        return self._call(self._wires.relay, target, port_of)

    def set(self, ways: Iterable[tuple[int, int]], weather: Weather) -> None:
        self._call(self._wires.set, ways, weather)

    def heal(self) -> None:
        self._call(self._wires.heal)

    def _call(self, function: Callable[..., Any], *arguments: object) -> Any:
        async def call() -> Any:
            result = function(*arguments)
            return await result if asyncio.iscoroutine(result) else result

        return asyncio.run_coroutine_threadsafe(call(), self._loop).result(PATIENCE_SECONDS)
