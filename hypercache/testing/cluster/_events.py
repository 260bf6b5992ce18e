"""The events of a run, with the nodes' log lines, for the report of a failure."""

import inspect
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from twisted.logger import formatEvent, globalLogPublisher

from hypercache.testing.cluster.machine import Machine
from hypercache.testing.cluster.raft_log import GroupMember
from hypercache.testing.sim._reports import Trace

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hypercache.testing.cluster.node import SimulatedNode
    from hypercache.testing.cluster.world import World

_KEPT_COUNT: Final = 50_000
_REPORTED_COUNT: Final = 70
_LINE_MAX_COUNT: Final = 220


class Events(Trace):
    """The trace of some clusters. The lines of a group of keys begin with its name in brackets, and log lines with "log"."""

    def __init__(self, worlds: Sequence[World], *, prints: bool = False) -> None:
        super().__init__(worlds[0].clock.seconds, _KEPT_COUNT)
        self._worlds = worlds
        self._prints = prints  # whether all events are printed at the end
        self._nodes: list[SimulatedNode | None] = []  # all that have started
        for each in worlds:
            each.tracer = self
            each.started.subscribe(lambda host: self._nodes.append(host.node))

    def __call__(self, text: str) -> None:
        """Record an event, unless it is the reply to a single command."""
        if not text.startswith(("b'", 'b"')):
            super().__call__(text)

    def report(self, group: str = "", around: float = 0.0) -> list[str]:
        """Return all faults, and the transactions of a group near some time. Without a group, add the last log lines."""
        faults, details = [], []
        for index, line in enumerate(self.events):
            text = line.partition(" ")[2]
            if not text.startswith(("[", "log ")) or " are cut off" in text:
                faults.append(index)
            elif text.startswith(f"[{group}]" if group else "log "):
                details.append(index)
        lines = list(self.events)
        details.sort(key=lambda index: abs(float(lines[index].partition(" ")[0]) - around) if group else -index)
        return [self.named(lines[index])[:_LINE_MAX_COUNT] for index in sorted(faults + details[: _REPORTED_COUNT // 2])]

    def named(self, text: str) -> str:
        """Replace long node ids by the names of their nodes."""
        for world in self._worlds:
            for number, host in world.hosts.items():
                if host.name != f"n{number}":
                    text = text.replace(str(number), host.name)
        return text

    @contextmanager
    def watching(self, violated: Callable[[str], None]) -> Iterator[None]:
        """Record the nodes' log lines during a run, and treat a logged exception as a violation."""

        def observe(event: dict[str, Any]) -> None:
            if event.get("log_namespace", "").startswith("hypercache."):
                self(f"log {_running_node()}: {formatEvent(event)}")
                if "log_failure" in event:
                    violated(f"a node logs an exception: {formatEvent(event)}\n{event['log_failure'].getTraceback()}")

        observer: Any = observe
        globalLogPublisher.addObserver(observer)
        try:
            yield
        finally:
            globalLogPublisher.removeObserver(observer)
            for node in filter(None, self._nodes):
                # This replaces the greenlets that have run scripts. The garbage collector frees neither them nor their cluster.
                node.server.scheduler.clock = node.env.script_clock
            if self._prints:
                sys.stdout.writelines(f"{self.named(line)}\n" for line in self.events)


def _running_node() -> int | str:
    """Return the id of the node whose code is running. All nodes share one logger, so only the stack shows that."""
    frame = inspect.currentframe()
    while frame is not None:
        if "testing" in frame.f_code.co_filename:
            for each in frame.f_locals.values():
                if isinstance(each, Machine):
                    return each.number
                if isinstance(each, GroupMember):
                    return each.node_id
        frame = frame.f_back
    return "?"
