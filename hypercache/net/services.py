"""The node services that are available to a plug-in's message handlers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from hypercache.config import Settings
from hypercache.net.metrics import MessageMetrics
from hypercache.net.peers.protocol import PeerLink
from hypercache.net.tracing import Tracer
from hypercache.store import Keyspace
from hypercache.wire import Message


class Services(msgspec.Struct, frozen=True):
    """The services of one node.

    Attributes:
        settings: the node's configuration.
        node_id: the node's id.
        keyspace: the node's stores.
        metrics: the metrics of the cluster protocol.
        clock: the reactor, for ``seconds()`` and ``callLater``.
        wall: returns the Unix time in seconds.
        links: returns the links to all reachable members.
        request: sends a request to the member with a given node id, retrying if that is safe (`hypercache.net.peers.retry`).
            Returns a Deferred that fires with the response or fails with a RequestError.
        tracer: creates child trace contexts for the requests that a handler sends.
    """

    settings: Settings
    node_id: int
    keyspace: Keyspace
    metrics: MessageMetrics
    clock: IReactorTime
    wall: Callable[[], float]
    links: Callable[[], list[PeerLink]]
    request: Callable[[int, Message], Deferred[Any]]
    tracer: Tracer
