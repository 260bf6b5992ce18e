"""Searches for a regular expression within a wall-clock deadline.

The timeout of the `regex` package counts CPU time, which passes slowly on a busy machine. So a search that takes more than a
moment starts again in a thread, and the command stops waiting for it at the deadline.
"""

from contextlib import suppress
from threading import Thread
from typing import Any, Final

from hypercache.errors import CommandError
from hypercache.json_documents.selectors import TIMED_OUT, Deadline

_DIRECT_CPU_SECONDS: Final = 0.01
_DIRECT_CHARACTERS_MAX: Final = 1 << 16
"""`regex` may scan the text hundreds of times between two checks of its timeout."""


def _search(compiled: Any, text: str, cpu_seconds: float, *, releases_gil: bool) -> bool | None:
    """Return whether the pattern occurs in the text, or None if the time or the memory does not suffice."""
    with suppress(TimeoutError, MemoryError):
        return compiled.search(text, timeout=cpu_seconds, concurrent=releases_gil) is not None
    return None


def is_found(compiled: Any, text: str, deadline: Deadline) -> bool:
    """Return whether a compiled pattern occurs in a text. Raises CommandError at the deadline."""
    found = _search(compiled, text, _DIRECT_CPU_SECONDS, releases_gil=False) if len(text) <= _DIRECT_CHARACTERS_MAX else None
    if found is not None:
        return found
    seconds, results = deadline.check(), []
    # An abandoned thread ends when the process has used that much CPU time, so such threads cannot pile up.
    thread = Thread(target=lambda: results.append(_search(compiled, text, seconds, releases_gil=True)), name="regex", daemon=True)
    thread.start()
    thread.join(seconds)
    if not results or results[0] is None:
        raise CommandError(TIMED_OUT)
    return results[0]
