"""A process's state for one cache. All functions and clients that use the cache share it."""

from collections.abc import Hashable
from functools import lru_cache
from typing import Any, Final
from weakref import WeakKeyDictionary

from .breaker import Breakers
from .clients import identity, may_expire
from .computations import Computations
from .limits import SERVERS_MAX_COUNT
from .tracking import Trackers


class Server:
    """One store of a node or cluster."""

    def __init__(self) -> None:
        self.breakers = Breakers()
        self.computations = Computations()
        self.trackers = Trackers()
        self.may_expire = False  # whether its clients may log in with tokens


_by_owner: Final[WeakKeyDictionary[Any, Server]] = WeakKeyDictionary()


@lru_cache(SERVERS_MAX_COUNT)
def _by_identity(_: Hashable) -> Server:
    return Server()


def server_of(client: Any) -> Server:
    """Return the state of a client's cache. Django and client factories create many clients for one cache."""
    owner = getattr(client, "connection_pool", None) or client
    server = _by_owner.get(owner)
    if server is None:
        name = identity(client)
        server = _by_owner.setdefault(owner, Server() if name is None else _by_identity(name))
        server.may_expire = may_expire(client)
    return server
