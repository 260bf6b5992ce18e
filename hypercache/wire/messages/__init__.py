"""Every message of the protocol, declared once (wire-protocol.md, sections 1 and 4)."""

from typing import Final

from hypercache.wire.header import NAMED_TYPE
from hypercache.wire.message import Message
from hypercache.wire.messages import _waits, data, disk, links, members, raft
from hypercache.wire.messages._waits import *  # noqa: F403
from hypercache.wire.messages.data import *  # noqa: F403
from hypercache.wire.messages.disk import *  # noqa: F403
from hypercache.wire.messages.links import *  # noqa: F403
from hypercache.wire.messages.members import *  # noqa: F403
from hypercache.wire.messages.raft import *  # noqa: F403
from hypercache.wire.schema import Schema

SCHEMA: Final = Schema(
    each
    for module in (data, disk, links, members, raft, _waits)
    for each in vars(module).values()
    if isinstance(each, type) and issubclass(each, Message) and each.TYPE not in (-1, NAMED_TYPE)
)
"""The schema of all messages. List entries have no type and are not included."""

RETIRED_TYPES: Final = frozenset((0x3B, 0x66, 0x67, *range(0x69, 0x70), 0x7B, 0x7C, 0x7D))
"""The types of messages that releases up to 0.7.0 have sent. No new message may use them."""
