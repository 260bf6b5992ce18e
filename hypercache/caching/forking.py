"""Resets the library's state: between tests, and in a forked process, which inherits locks and sockets but not their threads."""

import os
from abc import ABC, abstractmethod
from typing import Final
from weakref import WeakSet

_instances: Final[WeakSet[ProcessState]] = WeakSet()
_pid = os.getpid()


class ProcessState(ABC):
    """An object whose state belongs to one process."""

    def __init__(self) -> None:
        self._reset()
        _instances.add(self)

    @abstractmethod
    def _reset(self) -> None:
        """Create the initial state, including new locks."""

    def forget(self) -> None:  # noqa: B027 - most state does not affect a call's result
        """Drop what is known about the servers. Other threads may be running."""


def clear_process_state() -> None:
    """Discard all local copies and shared results, and close the circuit breakers. Call it between tests."""
    for instance in list(_instances):
        instance.forget()


def reset_if_forked() -> None:
    """Reset all state if this is a new process. Cache misses call it too, because a fork from C code may skip Python's hooks."""
    global _pid
    if _pid != os.getpid():
        _pid = os.getpid()
        for instance in list(_instances):
            instance._reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=reset_if_forked)
