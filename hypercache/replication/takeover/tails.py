"""The exchange in which a successor learns in which keys a replica may differ from it."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.replication._requests import NOT_YET
from hypercache.wire.messages import ClosedStream, TailRequest, TailResponse

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.replication.stream.epochs import Epochs
    from hypercache.ring import View
    from hypercache.wire import Message

type Keys = dict[str, set[bytes]]
"""Keys by store."""

_Tails = dict[int, tuple[int, dict[str, list[bytes]] | None]]
"""By former primary: a replica's position, and the keys of its units after the successor's position; None for any keys."""

_DECODER: Final = msgspec.msgpack.Decoder(_Tails)


def tail_request(epochs: Epochs, senders: Collection[int]) -> TailRequest:
    """Return the request for the tails of some members, whose epochs this node has closed."""
    closed = epochs.closed()
    return TailRequest(tuple(ClosedStream(each, closed[each], epochs.tails[each].position) for each in sorted(senders)))


def tail_response(epochs: Epochs, view: View, request: TailRequest, version: int | None, max_bytes: int) -> Message:
    """Close the epochs that a successor names, and return this node's tails. It has none if it has got in sync only afterwards."""
    if version != view.version:
        return NOT_YET
    found: _Tails = {}
    for each in request.streams:
        epochs.close(each.node_id, each.epoch)
        if (tail := epochs.tails.get(each.node_id)) is not None:
            keys = tail.keys_after(each.position)
            found[each.node_id] = tail.position, None if keys is None else {name: sorted(some) for name, some in keys.items()}
    encoded = msgspec.msgpack.encode(found)
    return TailResponse(encoded if len(encoded) <= max_bytes else msgspec.msgpack.encode(dict.fromkeys(found, (0, None))))


def differing_keys(epochs: Epochs, response: TailResponse) -> Keys | None:
    """Return the keys in which a replica may differ from this node, or None if any key may."""
    found: Keys = {}
    for node_id, (position, theirs) in _DECODER.decode(response.tails).items():
        own = epochs.tails[node_id].keys_after(position)
        if own is None or theirs is None:
            return None
        for name, keys in (*own.items(), *theirs.items()):
            found.setdefault(name, set()).update(keys)
    return found
