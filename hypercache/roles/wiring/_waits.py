"""Construction of the part that lets blocked clients wait at the primary of their keys, for nodes and proxies."""

from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.routing._waits.forwarder import WaitForwarder

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp import ServerContext
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.routing.router import Ring, Router

_log = Logger()


def forward_waits(
    server: ServerContext, router: Router, ring: Ring, cluster_port: ClusterPort, clock: IReactorTime, timeout: float
) -> None:
    """Send the waits of a server's clients to the primaries. ``timeout`` is ``cluster.forward_timeout``."""
    assert server.waiting is not None, "nodes and proxies have a clock"
    forwarder = WaitForwarder(server.waiting, router, ring, link_to=cluster_port.link_to, clock=clock, timeout=timeout)
    cluster_port.add_handler(forwarder.handler())
    server.waiting.put_back_failed.subscribe(_report_lost_data)


def _report_lost_data(command: str, store: str, reply: bytes) -> None:
    _log.warn(
        "cannot put back what {command} has taken from store {store} for a disconnected client: {reply!r}",
        command=command.upper(),
        store=store,
        reply=reply,
    )
