"""What scripts need from outside the engine."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime


class ScriptEnvironment:
    """Clocks and logs. By default, time stands still and nothing is logged."""

    def __init__(
        self,
        *,
        clock: IReactorTime | None = None,
        seconds: Callable[[], float] = lambda: 0.0,
        warn: Callable[[str], None] = lambda text: None,
        write_log: Callable[[int, str], None] = lambda level, text: None,
    ) -> None:
        self.clock = clock  # measures and schedules time slices; if None, scripts are never suspended
        self.seconds = seconds  # the time for the BUSY threshold and other timeouts
        self.warn = warn  # logs a warning from the node itself
        self.write_log = write_log  # logs for scripts; levels 0 (debug) to 3 (warning)
