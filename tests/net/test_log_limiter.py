"""Rate limiting of log lines that untrusted peers can trigger."""

from typing import Any

from twisted.internet.task import Clock
from twisted.logger import Logger

from hypercache.limits import REPORTS_SECONDS
from hypercache.net._limits import REPORTS_MAX_COUNT
from hypercache.net.log_limiter import LogLimiter


def test_log_flood_is_suppressed_with_a_notice_and_logging_resumes_later() -> None:
    seen: list[dict[str, Any]] = []
    clock = Clock()
    observer: Any = seen.append
    gate = LogLimiter(Logger(namespace="test", observer=observer), clock, "faults")
    for number in range(REPORTS_MAX_COUNT * 3):
        (gate.error if number % 2 else gate.warn)("fault {number} in {text}", number=number, text="x")
    assert [event.get("number") for event in seen] == [*range(REPORTS_MAX_COUNT), None]
    assert seen[-1]["what"] == "faults"
    clock.advance(REPORTS_SECONDS)
    gate.error("again")
    assert len(seen) == REPORTS_MAX_COUNT + 2
