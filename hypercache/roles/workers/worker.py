"""A worker: a proxy that gets its settings and its clients from the supervisor."""

import shutil
import time
from typing import TYPE_CHECKING, Any

from twisted.logger import Logger

from hypercache.config import Settings
from hypercache.errors import CommandError, RequestError
from hypercache.proxy.stores import ProxyMembers
from hypercache.resp.execution.run_as import AS_ASYNC
from hypercache.resp.replies import error
from hypercache.resp.session import internal_session
from hypercache.roles.ordered_services import Step
from hypercache.roles.process.resources import resident_bytes
from hypercache.roles.proxy import ProxyService
from hypercache.roles.wiring.client_port import make_client_factory
from hypercache.roles.wiring.stats import loop_stats
from hypercache.roles.workers.assignment import Assignment, from_text, worker_settings
from hypercache.roles.workers.channel import Channel
from hypercache.roles.workers.connections import ReceivingPort, address_of, serve_socket
from hypercache.roles.workers.others import Others
from hypercache.roles.workers.relay import parameter_pairs
from hypercache.roles.workers.totals import SUMMED_SECTIONS

if TYPE_CHECKING:
    import socket
    from collections.abc import Iterator

    from twisted.application.service import Service

    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.net.resp_server.factory import ClientFactory

_log = Logger()


class WorkerService(ProxyService):
    """One worker. ``control`` and ``handover`` are its sockets to the supervisor. Raises ConfigurationError for bad settings."""

    _rejoins = True

    def __init__(self, assignment: Assignment, control: socket.socket, handover: socket.socket, reactor: IReactor) -> None:
        topics: dict[str, Any] = {
            "report": self.report,
            "run": self._run,
            "limit": self._set_limit,
            "configure": lambda arguments: self._configure(parameter_pairs(arguments)),
            "reload": lambda before, after: self.reload(from_text(before, Settings), from_text(after, Settings)),
        }
        self._channel = Channel(topics, reactor, self._lose_supervisor)
        self._control = control
        self._accepts = self.was_removed = False
        super().__init__(worker_settings(assignment), reactor)
        port = ReceivingPort(handover, address_of(*assignment.client_port), self._reactor)
        self.ports.use_endpoint("resp", port)
        self.clients.memory.sharers_count = self.settings.proxy.workers
        self.clients.next_id = lambda: port.client_id
        self._represent_proxy(assignment)
        self._configure(assignment.parameters)

    def _make_clients(self) -> ClientFactory:
        return make_client_factory(self._context, workers=Others(self._channel))

    def _represent_proxy(self, assignment: Assignment) -> None:
        """Show clients one server, whichever worker they reach."""
        server, own = self.clients.server, {"workers": self.settings.proxy.workers, "worker": assignment.number}
        server.process.run_id, server.process.started_ms = assignment.run_id, assignment.started_ms
        server.stats.sections["server"] = lambda: {**self.process.server(), "process_id": assignment.pid}
        server.stats.sections["proxy"] = lambda: {**own, **self.data_path.stats()}
        assert isinstance(server.cluster.members, ProxyMembers)
        server.cluster.members.proxy_id = assignment.proxy_id

    def _services(self) -> Iterator[Service]:
        yield Step("supervisor", lambda: serve_socket(self._control, lambda _: self._channel, self._reactor))
        yield from super()._services()

    def report(self) -> dict[str, Any]:
        """Return the worker's condition and statistics."""
        stats = self._stats() | loop_stats(self._reactor) | {"plugin_metrics": self.cluster_port.plugin_host.metrics.stats()}
        return {
            "has_started": not self.admin.waits_for,
            "accepts": self._accepts and not self.admin.draining,
            "not_ready": self.admin.not_ready(),
            "linked": [link.node_id for link in self.cluster_port.links()],
            "cpu_seconds": round(time.process_time(), 3),
            "rss": resident_bytes(),
            "clients_bytes": self._memory.stats()["clients"],
            "paths": stats["paths"],
            "stats": {name: stats[name] for name in SUMMED_SECTIONS} | {"messages": self.cluster_port.metrics.as_numbers()},
        }

    def _run(self, request: list[bytes]) -> bytes | None:
        """Run a command that another worker has authorized. With the prefix `AS_ASYNC`, it runs as that user."""
        server, store = self.clients.server, self.keyspace.by_index(0)
        assert store is not None
        self.keyspace.advance(int(time.time() * 1000))
        session = internal_session(server, store, self.keyspace.now_ms)
        if request[0] == AS_ASYNC:
            session.account, request = server.users.remote_account(request[1], request[2]), request[3:]
        entry = server.table.resolve(request)
        assert entry is not None
        try:
            return entry.function(session, request)
        except CommandError as refusal:
            return error(refusal.line)

    def _set_limit(self, size: int) -> None:
        self._memory.configured_limit = size

    def _configure(self, pairs: list[tuple[str, str]]) -> None:
        try:
            self.clients.server.config.parameters.set_all(pairs)
        except CommandError as refusal:
            raise RequestError(refusal.line.removeprefix("ERR ")) from None

    def _log_ready(self) -> None:
        # Scripts wait for the supervisor's line, so this one must not look like it.
        self._accepts = True
        _log.info("accepting clients")

    def _lose_supervisor(self) -> None:
        if not self.admin.draining:
            self.on_removed()

    def _request_stop(self) -> None:
        self.was_removed = True
        super()._request_stop()

    def _has_stopped(self, _: None) -> None:
        if self.was_removed:
            # The next process then joins as a new member.
            shutil.rmtree(self.settings.node.data_dir, ignore_errors=True)
        super()._has_stopped(_)
