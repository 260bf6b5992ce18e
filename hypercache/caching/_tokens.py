"""The current token from a file or a callback. The Python client and the command line use this module too."""

import base64
import json
import logging
import math
import os
import threading
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any, Final

from .forking import ProcessState

# A source is read again after half of its token's remaining life, within these limits.
_MIN_SECONDS: Final = 0.1
_FILE_MAX_SECONDS: Final = 1.0
_CALLBACK_MAX_SECONDS: Final = 60.0
RETRY_SECONDS: Final = 1.0
"""The pause after a source has failed, or has given a token that has expired or is refused."""

log: Final = logging.getLogger("hypercache.tokens")


class TokenError(Exception):
    """A source has no token. The text never contains one."""


def expiry_of(token: str) -> float:
    """Return the claim ``exp`` of a JSON Web Token, without verifying it. Any other password never expires."""
    try:
        _, claims, _ = token.split(".")
        return float(json.loads(base64.urlsafe_b64decode(claims + "=="))["exp"])
    except ValueError, TypeError, KeyError, OverflowError:
        return math.inf


def renewal_delay(token: str) -> float:
    """Return for how many seconds a connection may keep a token before it must look for the next one."""
    remaining = expiry_of(token) - time.time()
    return max(_MIN_SECONDS, remaining / 2) if remaining > 0 else RETRY_SECONDS


class TokenSource(ProcessState):
    """Keeps the last token of a file or a callback, also while the source fails. ``clock`` returns monotonic seconds."""

    def __init__(self, source: str | os.PathLike[str] | Callable[[], Any], clock: Callable[[], float] = time.monotonic) -> None:
        if callable(source):
            self.fetch, self.name, self._max_seconds = source, "the token callback", _CALLBACK_MAX_SECONDS
        else:
            path = Path(os.path.expanduser(source)).absolute()  # noqa: PTH111 - `Path.expanduser` raises for an unknown user
            if expiry_of(str(source)) < math.inf:
                raise ValueError("give the path of a file with the token, not the token itself")
            # A pipe delivers its token once.
            read = cache(path.read_bytes) if path.is_fifo() else path.read_bytes
            self.fetch, self.name, self._max_seconds = read, f"the token file {path}", _FILE_MAX_SECONDS
        self.token = ""
        self.due_at = -math.inf  # when `fetch` must be called again
        self._clock = clock
        self._problem = ""
        super().__init__()

    def _reset(self) -> None:
        self._lock = threading.Lock()

    @property
    def is_due(self) -> bool:
        """Whether the source must be read again."""
        return self._clock() >= self.due_at

    @property
    def is_valid(self) -> bool:
        """Whether there is a token that has not expired."""
        return bool(self.token) and time.time() < expiry_of(self.token)

    def current(self) -> str:
        """Return the token, after reading the source if that is due. This is safe for threads. Raises TokenError."""
        # While one thread waits for a callback, the others use the previous token.
        if self.is_due and self._lock.acquire(blocking=not self.is_valid):
            try:
                if self.is_due:
                    self.accept(self.fetch())
            except Exception as error:  # noqa: BLE001 - a callback may raise anything
                self.fail(error)
            finally:
                self._lock.release()
        return self.last()

    def last(self) -> str:
        """Return the last token. Raises TokenError if there has been none."""
        if not self.token:
            raise TokenError(self._problem)
        return self.token

    def accept(self, result: object) -> None:
        """Take a result of `fetch`. Raises TokenError or UnicodeError if it is no token."""
        text = result.decode(json.detect_encoding(result)) if isinstance(result, bytes) else result
        if not isinstance(text, str):
            raise TokenError(f"the result is a {type(result).__name__}, not a text")
        if len(lines := text.strip().splitlines()) != 1:
            raise TokenError("it must have only the token, on one line")
        self.token = lines[0]
        self.due_at = self._clock() + min(self._max_seconds, renewal_delay(self.token))
        self._report("" if self.is_valid else f"{self.name} has a token that has expired")

    def fail(self, error: BaseException | None) -> None:
        """Record that `fetch` or `accept` has failed."""
        self.due_at = self._clock() + min(RETRY_SECONDS, renewal_delay(self.token))
        reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
        self._report(f"{self.name} gives no token: {reason}")

    def _report(self, problem: str) -> None:
        # Without any token, the caller gets the problem as an error.
        if problem and problem != self._problem and self.token:
            log.warning("%s", problem)
        self._problem = problem
