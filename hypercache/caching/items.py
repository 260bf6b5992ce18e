"""The state of a call for each of its keys."""

import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Protocol

from .computations import Computation, Watch
from .keys import Tag
from .statistics import Event


class State(Enum):
    """The next step of a call for one key."""

    FETCH = auto()
    WAIT = auto()  # another client holds the lease
    SHARE = auto()  # there is no lease to be had: join a computation of this process, or start one
    JOINED = auto()
    COMPUTE = auto()
    REFRESH = auto()  # return the stale value, and compute in the background
    DONE = auto()


@dataclass(slots=True, eq=False)
class Item:
    """One key of a call."""

    key: str
    tags: Callable[[], Sequence[Tag]]
    argument: Any = None  # the id in a batch
    state: State = State.FETCH
    value: Any = None
    event: Event | None = None
    old_data: bytes | None = None  # the stored value that is no longer fresh
    token: bytes | None = None  # of a lease that the call must still use or release
    computation: Computation | None = None  # the call's own, or in the state JOINED another's
    tag_list: Sequence[Tag] | None = None  # None if the tags could not be derived
    was_deleted: bool = False  # because its stored value could not be used
    is_transient: bool = False  # its result must not be cached
    watch: Watch | None = None
    notice: bytes | None = None  # the notice of a failure when the call began to wait for another process
    subscribed_at: float = -math.inf


Compute = Callable[[list[Item]], Awaitable[Sequence[Any]]]
"""Runs the function, and returns a value for each item."""


class Call(Protocol):
    """The arguments of a call, which the application may change at any time."""

    async def compute(self, items: list[Item]) -> Sequence[Any]:
        """See `Compute`."""

    def is_unchanged(self, item: Item) -> bool:
        """Return whether the arguments still have an item's key."""

    def tags(self, item: Item) -> Sequence[Tag]:
        """Return the tags of an item."""

    def snapshot(self) -> Call:
        """Return the call with copies of its arguments, as far as they can be copied."""
