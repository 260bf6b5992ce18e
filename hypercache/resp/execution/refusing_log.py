"""The stand-in for the log of a store that is not available."""

from typing import Any


class RefusingLog:
    """Refuses every data command (`hypercache.resp.contracts.StoreLog`)."""

    def __init__(self, line: str) -> None:
        self._line = line

    def refuses(self, entry: Any, request: Any) -> str:
        """Return the error line."""
        return self._line

    def log_mark(self, expires_ms: int) -> None:
        """Return None: there is no log."""

    def reserve(self) -> None:
        """Return None: there are no writes."""

    def wait_for_retries(self, keys: Any, start: Any) -> None:
        """Call ``start``: there are no writes."""
        start()

    def write(self, resp: int, requests: Any, done: Any, runs: int = 1) -> None:
        """Never called, because every command is refused."""
        raise AssertionError("a write was refused before")

    def read(self, done: Any) -> None:
        """Never called, because every command is refused."""
        raise AssertionError("a read was refused before")
