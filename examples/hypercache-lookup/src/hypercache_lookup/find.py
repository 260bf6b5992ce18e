"""LOOKUP.FIND."""

from __future__ import annotations

from collections.abc import Generator

from hypercache.errors import CommandError
from hypercache.resp.replies import bulks
from hypercache.resp.session import Session
from hypercache.resp.shares import Shares, decode_reply, gather_command, key_slot, owned_slots, require_key_access, share_query
from hypercache.store_plugins import state_of


@share_query("lookup.find-share")
def find_share(session: Session, arguments: list[bytes]) -> Generator[None, None, bytes]:
    """Reply with the index's prefix and the matching keys in this node's primary slots."""
    field, value = arguments
    index = state_of(session, "lookup").by_field.get(field)
    if index is None:
        raise CommandError("ERR no such index")
    yield from index.subscription.catch_up()
    owned = owned_slots(session)
    keys = [key for key in index.keys_by_value.get(value, ()) if owned is None or owned[key_slot(key)]]
    return bulks([index.prefix, *keys])


@gather_command("lookup.find", 3, "readonly", "Returns the keys in which a field has a value.", group="lookup")
def lookup_find(session: Session, arguments: list[bytes]) -> Shares:
    """LOOKUP.FIND field value: return the matching keys, sorted."""

    def join(replies: list[bytes]) -> bytes:
        parts = [decode_reply(reply) for reply in replies]
        require_key_access(session, [part[0] for part in parts])
        return bulks(sorted(key for part in parts for key in part[1:]))

    return Shares(find_share, arguments[1:], join)
