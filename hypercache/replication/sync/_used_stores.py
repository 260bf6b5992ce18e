"""One request that asks a member which stores have data there, so that the other stores need no requests of their own."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.wire.messages import DigestRequest, DigestResponse

if TYPE_CHECKING:
    from collections.abc import Iterable

USED_STORES_REQUEST: Final = DigestRequest(False, "", ())
"""No store has the empty name. A node of 0.7.0 responds as for an empty store, with no bytes."""

_RESPONSE_MAX_BYTES: Final = 0xFFFF
_DECODER: Final = msgspec.msgpack.Decoder(list[str])


def used_stores_response(names: Iterable[str]) -> DigestResponse:
    """Return the response that lists some stores. It is empty if they do not fit, so that the requester asks about each store."""
    listed = msgspec.msgpack.encode(list(names))
    return DigestResponse(listed if len(listed) <= _RESPONSE_MAX_BYTES else b"")


def used_stores_in(response: object) -> frozenset[str] | None:
    """Return the stores that a response lists, or None if it is no list. Then any store may have data."""
    if not isinstance(response, DigestResponse):
        return None
    try:
        return frozenset(_DECODER.decode(response.slots))
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None
