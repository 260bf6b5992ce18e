"""The memory use of a stream, for MEMORY USAGE.

`Stream.size` is updated by every write, so it is a rough sum. This estimate is closer. The constants were measured as the
growth of the resident memory with CPython 3.11.
"""

from typing import TYPE_CHECKING, Final

from hypercache.values.streams import ENTRY_BYTES

if TYPE_CHECKING:
    from hypercache.values.streams import Stream

_STREAM_BYTES: Final = 290
_NODE_BYTES: Final = 270
_ENTRY_BYTES: Final = 150
_GROUP_BYTES: Final = 340
_CONSUMER_BYTES: Final = 290
_PENDING_BYTES: Final = 230

_SHARED_STRING_BYTES: Final = 41
"""What a string of up to one byte saves, because Python has one object for each."""

_SAMPLED_NODES_COUNT: Final = 8


def stream_usage(stream: Stream) -> int:
    """Return a stream's memory use in bytes. The time is linear in the number of groups."""
    nodes = stream.nodes
    rows = [node.rows[-1] for node in nodes[:: len(nodes) // _SAMPLED_NODES_COUNT + 1]]
    shared = sum([len(text) < 2 for row in rows for text in row]) / max(1, len(rows))
    entries = stream._bytes - len(stream) * (ENTRY_BYTES - _ENTRY_BYTES + shared * _SHARED_STRING_BYTES)
    groups = [
        _GROUP_BYTES + len(each.consumers) * _CONSUMER_BYTES + len(each.pending) * _PENDING_BYTES for each in stream.groups.values()
    ]
    return _STREAM_BYTES + len(nodes) * _NODE_BYTES + int(entries) + sum(groups)
