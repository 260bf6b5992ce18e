"""A node's counters of commands and errors, and its INFO sections."""

from typing import TYPE_CHECKING, Final

from hypercache.resp.stats.rates import Rates

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import LoopStats
    from hypercache.resp.table import Command

_KINDS_MAX_COUNT: Final = 128
_KIND_MAX_BYTES: Final = 64
"""Limits on the error prefixes that are counted separately, because scripts can produce arbitrary ones."""


class ServerStats:
    """The statistics of all commands together. Each `Command` has its own counters."""

    def __init__(self, server: ServerContext, sections: Mapping[str, Callable[[], Mapping[str, str | int | float]]]) -> None:
        self._server = server
        self.sections = dict(sections)  # additional INFO sections: name to a function that returns the fields
        self.error_replies = 0
        self.errors: dict[str, int] = {}  # error reply counts by prefix
        self.last_error = b"-ERR"  # the reply for the most recent exception raised by a command
        self._counted_in_script = b""
        self.protocol_errors = 0
        self.throttled_writes = 0  # the times that a write has waited for `hypercache.resp.contracts.Throttle`
        self.processed = 0  # commands run, excluding those that the compiled engines have not reported yet
        self.rates = Rates("commands", "input", "output")  # recent per-second rates
        self.loop_rates = Rates("cycles", "cycle_ns")  # the same of `cycles`
        self.loop: LoopStats | None = None  # None without a real event loop
        # Key density estimated by the last SCAN in a cluster, by store name and client kind. For cluster clients (True) it covers
        # only this node's keys.
        self.keys_per_slot: dict[tuple[str, bool], float] = {}

    def cycles(self) -> tuple[int, int]:
        """Return the number of the event loop's cycles, and their duration in nanoseconds."""
        durations = None if self.loop is None else self.loop.durations()
        return (0, 0) if durations is None else (sum(durations.counts), durations.total_ns)

    def count_error(self, entry: Command, reply: bytes | None = None) -> None:
        """Count a failed command. ``reply`` defaults to `last_error`."""
        entry.failures += 1
        reply = reply or self.last_error
        if entry.runs_script and self._counted_in_script:
            counted, self._counted_in_script = self._counted_in_script, b""
            if reply.startswith(counted):
                # The script returned the error of one of its commands, which is already counted.
                return
        self.note_error(reply)

    def count_error_in_script(self, entry: Command | None, reply: bytes | None = None) -> None:
        """Count a failed command of a script, only once if the script then fails with it. ``reply`` defaults to `last_error`."""
        if entry is not None:
            entry.failures += 1
        reply = reply or self.last_error
        self._counted_in_script = reply.removesuffix(b"\r\n")
        self.note_error(reply)

    def note_error(self, reply: bytes) -> None:
        """Count an error reply by its prefix."""
        self.error_replies += 1
        kind = reply[1:].split(None, 1)[0][:_KIND_MAX_BYTES].decode("utf-8", "surrogateescape") if len(reply) > 1 else ""
        if kind in self.errors or len(self.errors) < _KINDS_MAX_COUNT:
            self.errors[kind] = self.errors.get(kind, 0) + 1

    @property
    def commands_processed(self) -> int:
        """Total number of commands run."""
        self.settle()
        return self.processed

    @commands_processed.setter
    def commands_processed(self, count: int) -> None:
        self.processed = count

    def settle(self) -> None:
        """Add the compiled engines' pending counts to the counters."""
        if self._server.core is not None:
            self.processed += self._server.core.settle()
