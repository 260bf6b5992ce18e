"""Reports which data paths of a process run in the compiled core, and why the others run in Python.

Each check looks at the objects that the core itself uses, and consults the settings only to explain what it finds.
"""

from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.logger import Logger
from twisted.protocols.policies import WrappingFactory

from hypercache.net.reactor.direct_send import DirectSend, event_loop_of
from hypercache.net.tls.transport import TLSFactory, direct_socket
from hypercache.roles.wiring.ports import CLUSTER_CLIENTS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.net.peers.factory import PeerFactory
    from hypercache.replication.stream.replicator import RingReplicator
    from hypercache.resp import ServerContext
    from hypercache.roles.wiring.ports import Ports
    from hypercache.store import Keyspace, Store

_log = Logger()


class CompiledPaths:
    """The data paths of one process. Each has a check that yields the reasons why it runs in Python."""

    def __init__(self, ports: Ports, peers: PeerFactory) -> None:
        self._ports = ports
        self._checks: dict[str, Callable[[], Iterator[str]]] = {"links": partial(_links, ports, peers)}

    def add_clients(self, server: ServerContext) -> None:
        """Add the paths of a role that serves clients, and the INFO section."""
        self._checks = {
            "clients": partial(_sockets, self._ports, "resp", CLUSTER_CLIENTS),
            "commands": partial(_commands, server),
            "forwarding": partial(_forwarding, server),
            **self._checks,
        }
        server.stats.sections["compiled"] = self.info
        server.scripting.on_loaded.subscribe(self._add_scripts)

    def _add_scripts(self, slow_reason: str) -> None:
        self._checks["scripts"] = lambda: iter([slow_reason])

    def add_replication(self, keyspace: Keyspace, replicator: RingReplicator) -> None:
        """Add the path of a role that replicates."""
        self._checks["replication"] = partial(_replication, keyspace, replicator)

    def reasons(self) -> dict[str, str]:
        """Return for each path the first reason why it runs in Python; empty if it is compiled."""
        # INFO's format has no escapes, and clients take a value with "=" for a list of fields.
        return {path: " ".join(next(check(), "").replace("=", " ").split()) for path, check in self._checks.items()}

    def info(self) -> dict[str, str]:
        """Return the section of INFO."""
        return {f"compiled_{path}": f"no ({reason})" if reason else "yes" for path, reason in self.reasons().items()}

    def stats(self) -> dict[str, Any]:
        """Return the section of /stats."""
        return {path: {"compiled": int(not reason), "reason": reason} for path, reason in self.reasons().items()}

    def log(self) -> None:
        """Log one line that names all paths."""
        by_reason: dict[str, list[str]] = {"": []}
        for path, reason in self.reasons().items():
            by_reason.setdefault(reason, []).append(path)
        compiled = ", ".join(by_reason.pop("")) or "none"
        others = "".join(f"; in Python: {', '.join(paths)} ({reason})" for reason, paths in by_reason.items())
        _log.info("compiled paths: {compiled}{others}", compiled=compiled, others=others)


def _sockets(ports: Ports, *sections: str) -> Iterator[str]:
    for section in sections:
        port = ports.listening(section)
        if port is None:
            continue
        factory, transport = getattr(port, "factory", None), getattr(port, "transport", object)
        if isinstance(factory, WrappingFactory) and not isinstance(factory, TLSFactory):
            yield f"the endpoint of {section}.listen wraps its connections; for TLS, use a certificate setting instead"
        if not issubclass(transport, DirectSend) or getattr(port.reactor, "event_loop", None) is None:
            yield f"the event loop does not own the sockets of {section}.listen"


def _commands(server: ServerContext, *, to_forward: bool = False) -> Iterator[str]:
    """Yield why the core runs no commands, or not all of some store."""
    if server.core is not None and server.core.paused:
        if server.monitor.observes_all:
            yield "MONITOR, HOTKEYS or a very low slowlog-log-slower-than observes every command"
        yield "writes are refused" if server.admission.write_refusal else "commands are paused"
    keyspace: Any = server.keyspace
    for store in keyspace.all_stores():
        table = store.table
        if table.readable and store.write_refusal:
            continue
        if not (table.direct or table.guarded or table.logged or (to_forward and (table.readable or table.notifies))):
            yield f"{'writes to' if table.readable else 'commands of'} store {store.name}: {_store_feature(store)}"


def _store_feature(store: Store) -> str:
    """Name what a store needs Python for."""
    features = (
        (store.events is not None and not store.table.event_classes, "a listener observes its keyspace events"),
        (store.conflict_resolver is not None, "it has a conflict resolver"),
        (store.write_refusal and store.guard is not None, "it is read-only, and its replies wait for the disk"),
        (store.source is not None, "it has a source of missing keys"),
    )
    return next((text for is_used, text in features if is_used), "it is not ready yet")


def _forwarding(server: ServerContext) -> Iterator[str]:
    """Yield why commands for other nodes are not bundled by the core. It forwards some commands that it may not run."""
    if server.router is not None and getattr(server.router, "forward_queue", None) is None:
        yield "the router has no compiled queue"
    yield from _commands(server, to_forward=True)


def _links(ports: Ports, peers: PeerFactory) -> Iterator[str]:
    yield from _sockets(ports, "cluster")
    for link in peers.links:
        if not (link.member and link.usable):
            continue
        if link.conn is None:
            yield f"the peer at {link.address} speaks only wire protocol version 0x01"
        elif event_loop_of(direct_socket(link.transport)[0]) is None:
            how = "is relayed" if link.relay else "has a transport that the core cannot use"
            yield f"the link to node {link.node_id} {how}"


def _replication(keyspace: Keyspace, replicator: RingReplicator) -> Iterator[str]:
    for node_id, peer in replicator.peers.items():
        if peer.link is None or peer.is_steady:
            continue
        if peer.link.conn is None:
            yield f"node {node_id} speaks only wire protocol version 0x01"
        elif peer.link.factory.settings.batch.delay:
            yield "cluster.batch_delay is set"
        elif peer.feed.is_behind:
            yield f"node {node_id} is catching up"
    for store in keyspace.all_stores():
        if store.conflict_resolver is not None:
            yield f"store {store.name} has a conflict resolver"
