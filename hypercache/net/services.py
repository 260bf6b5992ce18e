"""The services of a node that are available to a plug-in."""

from collections.abc import Callable
from typing import Any

import msgspec
from prometheus_client import CollectorRegistry
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from hypercache.config import Settings
from hypercache.net.metrics import MessageMetrics
from hypercache.net.peers.protocol import PeerLink
from hypercache.net.tracing._link_tracer import LinkTracer
from hypercache.wire import Message


class Services(msgspec.Struct, frozen=True):
    """The services of one node or program.

    Attributes:
        settings: the node's configuration.
        node_id: the node's id.
        client: returns the `hypercache.Client` of a store, which runs commands through this node or proxy, with all permissions.
            Do not close it. In a program or a storage node, it raises ConfigurationError.
        metrics: the metrics of the cluster protocol.
        clock: the reactor, for ``seconds()`` and ``callLater``.
        wall: returns the Unix time in seconds.
        links: returns the links to all reachable members; in a program, to all peers.
        request: sends a request to the member with a given node id, retrying if that is safe (`hypercache.net.peers.retry`).
            Returns a Deferred that fires with the response or fails with a RequestError.
        tracer: creates child trace contexts for the requests that a handler sends.
        registry: takes the plug-in's `prometheus_client` metrics, which then appear in ``/metrics``.
        peers: returns the links between the hooks ``peer_up`` and ``peer_down`` of a `hypercache.Plugin`.
        deliver: implements `hypercache.Plugin.request`.
    """

    settings: Settings
    node_id: int
    client: Callable[[str], Any]
    metrics: MessageMetrics
    clock: IReactorTime
    wall: Callable[[], float]
    links: Callable[[], list[PeerLink]]
    request: Callable[[int, Message], Deferred[Any]]
    tracer: LinkTracer
    registry: CollectorRegistry = msgspec.field(default_factory=CollectorRegistry)
    peers: Callable[[], list[PeerLink]] = list
    deliver: Callable[[Any, float | None], Deferred[Any]] | None = None
