"""Makes small values count as large for the senders, and watches how they are encoded."""

import sys
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from hypercache._tasks import WorkQueue
from hypercache.external_replicas import encoder
from hypercache.external_replicas.outbound import _large_change
from hypercache.store import _frozen_record
from hypercache.store._frozen_record import FrozenRecord, is_slow_to_encode
from hypercache.store.replica import Record
from hypercache.values import _pieces, _versions, measured

if TYPE_CHECKING:
    import pytest

LARGE_BYTES: Final = 9000
PIECE_BYTES: Final = 1024
STEP_SECONDS: Final = 0.005


class Encodings:
    """Each step takes `STEP_SECONDS` of simulated time.

    Attributes:
        steps: the number of steps so far.
        begun: the number of frozen records.
        at_once: the sizes of the large values that a sender has encoded in one step.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.steps = self.begun = 0
        self.at_once: list[int] = []
        for module in (_versions, _pieces, _frozen_record):
            monkeypatch.setattr(module, "PIECE_BYTES", PIECE_BYTES)
        for module in (_frozen_record, encoder):
            monkeypatch.setattr(module, "FROZEN_MIN_BYTES", LARGE_BYTES)
        monkeypatch.setattr(_large_change, "FEED_STEP_PIECES_COUNT", 4)
        self._monkeypatch = monkeypatch
        self._slow_down_queues()
        self._before(FrozenRecord, "__init__", lambda *_: setattr(self, "begun", self.begun + 1))
        self._before(FrozenRecord, "data", lambda record: self._note(record._data is None, record.size))
        self._before(Record, "value", lambda record: self._note(is_slow_to_encode(record), record.size))
        self._before(encoder, "encode_value", lambda value: self._note(measured(value) >= LARGE_BYTES, measured(value)))

    def _slow_down_queues(self) -> None:
        """Give the queues of encodings one step per slice, and a rest before each."""
        add, run_slice, queues = WorkQueue.add, WorkQueue._run_slice, set()

        def slow_add(queue: WorkQueue, steps: Any, done: Any) -> None:
            was_idle = queue._task is None
            add(queue, steps, done)
            if isinstance(steps, chain):
                queues.add(queue)
                queue._rest, queue._steps_max = STEP_SECONDS, 1
                if was_idle:
                    queue._task.cancel()
                    queue._task.schedule(STEP_SECONDS)

        def counted_slice(queue: WorkQueue) -> None:
            self.steps += queue in queues
            run_slice(queue)

        self._monkeypatch.setattr(WorkQueue, "add", slow_add)
        self._monkeypatch.setattr(WorkQueue, "_run_slice", counted_slice)

    def _note(self, is_at_once: bool, size: int) -> None:
        # The simulated disk encodes all records when its node ends.
        if is_at_once and not sys._getframe(3).f_globals["__name__"].startswith("hypercache.testing.cluster.disk"):
            self.at_once.append(size)

    def _before(self, owner: Any, name: str, watch: Any) -> None:
        original = getattr(owner, name)
        function = original.fget if isinstance(original, property) else original

        def watched(*arguments: Any) -> Any:
            watch(*arguments)
            return function(*arguments)

        self._monkeypatch.setattr(owner, name, property(watched) if isinstance(original, property) else watched)
