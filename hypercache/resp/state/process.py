"""The process that serves the commands."""

from collections.abc import Callable

import msgspec

from hypercache.resp.stats.tracing import CommandTracer


class ServerProcess(msgspec.Struct):
    """The identity of this run, its wall clock, and where it reports failures and traces."""

    version: str
    run_id: str  # 40 hexadecimal digits, new at each start
    started_ms: int  # Unix milliseconds
    wall: Callable[[], int] | None  # returns Unix microseconds; if None, the command time is used
    report_failure: Callable[[str, Exception], None]  # gets the name and the exception of a command that fails because of a bug
    tracer: CommandTracer | None  # None disables tracing
