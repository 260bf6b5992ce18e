"""Replaces the large values in a received message by their `DecodedAhead`, so that applying the message takes little time."""

from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from hypercache.core import _compiled
from hypercache.values._decoded_ahead import DecodedAhead, is_slow_to_decode
from hypercache.wire import Operation
from hypercache.wire.messages import ReplicateData

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.store import Keyspace
    from hypercache.wire import Message


_SETS_TYPED: Final = (Operation.SET_TYPED, Operation.SET_TYPED | Operation.PART)


class LargeValues:
    """The large values of one message. They may be applied once `steps` is exhausted. ``free`` is as for `DecodedAhead`."""

    def __init__(self, free: Callable[[Any], None]) -> None:
        self._free = free
        self._steps: list[Iterator[int]] = []

    def add(self, data: bytes) -> Any:
        """Return what stands for a serialized value that is not a plain string: its `DecodedAhead`, or itself."""
        if not is_slow_to_decode(data):
            return data
        value = DecodedAhead(data, self._free)
        self._steps.append(value.steps(_compiled))
        return value

    def steps(self) -> Iterator[int] | None:
        """Return the steps that decode the values, or None if there are none."""
        return chain(*self._steps) if self._steps else None


def prepare(keyspace: Keyspace, message: Message) -> tuple[Message, Iterator[int] | None]:
    """Return a message to handle instead of a member's, and the steps that must run first, if any."""
    values = LargeValues(keyspace.free_later)
    if isinstance(message, ReplicateData) and message.operation in _SETS_TYPED:
        message = replace(message, value=values.add(message.value))
    return message, values.steps()
