"""Named crash points in a node's disk, journal, network and state machine.

A crash is a BaseException raised at the point. Code that catches it cannot revive the node: its disk rejects all calls and its
messages are dropped.
"""

from collections.abc import Callable


class SimulatedCrash(BaseException):
    """A node's process dies here."""

    def __init__(self, point: str) -> None:
        super().__init__(point)
        self.point = point


class CrashPoints:
    """One node's crash points, and the one that is armed."""

    __slots__ = ("_countdown", "_dead", "_name", "_struck", "passed")

    def __init__(self) -> None:
        self.passed: dict[str, int] | None = None  # how often each point was passed; recorded only after `count`
        self._countdown = 0
        self._dead = False
        self._name: str | None = None
        self._struck: Callable[[str], None] | None = None

    def count(self) -> dict[str, int]:
        """Start counting the points passed, and return the live counts."""
        self.passed = {}
        return self.passed

    def strike(self, after: int, name: str | None = None, struck: Callable[[str], None] | None = None) -> None:
        """Arm a crash.

        ``after`` counts points from now on, 1 for the next; with ``name``, only points of that name count. ``struck`` is called
        with the point's name just before the crash.
        """
        self._countdown = after
        self._name = name
        self._struck = struck

    def spare(self) -> None:
        """Disarm any pending crash, and allow the node to run again."""
        self._countdown = 0
        self._dead = False

    def reach(self, name: str) -> None:
        """Pass a point. Raises SimulatedCrash at the armed point and at all later ones, even if the exception was caught."""
        if self.passed is not None:
            self.passed[name] = self.passed.get(name, 0) + 1
        if self._dead:
            raise SimulatedCrash(name)
        if self._countdown and (self._name is None or self._name == name):
            self._countdown -= 1
            if not self._countdown:
                self._dead = True
                if self._struck is not None:
                    self._struck(name)
                raise SimulatedCrash(name)
