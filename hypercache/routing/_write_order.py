"""Keeps a command that other clients act on, such as a push, from overtaking its connection's writes at other primaries.

The commands for one primary travel in one message, and so keep their order without waiting. `keeps_order` in
`hypercache/core/engine/forwarding.pxi` applies the same rule to the batches of the compiled core.
"""

from typing import TYPE_CHECKING

import msgspec

from hypercache.resp.placement import key_positions
from hypercache.routing.pending_batch import collect_replies
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.routing.forwarding import CommandTask


def count_in_order(tasks: Sequence[CommandTask], primaries: Sequence[int]) -> int:
    """Return how many of the leading tasks may be sent at once. It is at least one."""
    if not any(task.entry.follows_writes for task in tasks):
        return len(tasks)
    write_nodes: set[int] = set()
    for index, task in enumerate(tasks):
        if "readonly" in task.entry.flags and not task.entry.follows_writes:
            continue
        nodes = {primaries[slot_of(task.request[i])] for i in key_positions(task.entry, task.request)}
        if task.entry.follows_writes and write_nodes and write_nodes != nodes:
            return index
        if "readonly" not in task.entry.flags:
            write_nodes |= nodes
    return len(tasks)


def followed_by(tasks: Sequence[CommandTask], proceed: Callable[[], None]) -> list[CommandTask]:
    """Return tasks to run in place of some, so that ``proceed`` is called once all have their replies."""

    def done(replies: list[bytes]) -> None:
        for task, reply in zip(tasks, replies, strict=True):
            task.reply(reply)
        proceed()

    sink = collect_replies(len(tasks), done, tasks[0].sink.deadline, tasks[0].sink.call)
    return [msgspec.structs.replace(task, sink=sink, index=index) for index, task in enumerate(tasks)]
