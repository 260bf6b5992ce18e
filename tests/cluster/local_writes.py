"""A stand-in for `hypercache.routing.outside` on the nodes of tests that have no client port."""

from typing import TYPE_CHECKING

from hypercache.wire.messages import DONE

if TYPE_CHECKING:
    from hypercache.replication.stream.handler import OutsideHandler
    from hypercache.store import Keyspace


def set_locally(keyspace: Keyspace) -> OutsideHandler:
    """Return a handler that takes each message for a SET in the default store."""

    def handle(context, message):
        keyspace.by_name("default", create=True).put(message.key, message.value)
        return DONE

    return handle
