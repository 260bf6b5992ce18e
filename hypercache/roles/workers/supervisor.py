"""The main process of a proxy with workers: it owns the ports and the configuration, and serves no client itself."""

import os
import shutil
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, gatherResults

from hypercache.cluster_state._client_ids import base_id
from hypercache.cluster_state.worker_ids import worker_id
from hypercache.config.pipes import PIPES
from hypercache.errors import ConfigurationError
from hypercache.roles._memory._limits import LIMIT_MIN_BYTES
from hypercache.roles.ordered_services import Step
from hypercache.roles.process.resources import resident_bytes, shared_bytes
from hypercache.roles.proxy import ProxyService
from hypercache.roles.settings.reload import reloaded
from hypercache.roles.workers.assignment import DIRECTORY_NAME, Assignment, as_text, check_workers
from hypercache.roles.workers.connections import Dispatcher
from hypercache.roles.workers.process import REMOVED, WorkerProcess
from hypercache.roles.workers.relay import Relay
from hypercache.roles.workers.totals import WorkerTotals

if TYPE_CHECKING:
    from collections.abc import Iterator

    from twisted.application.service import Service

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor


def _worker_limit(limit: int, count: int) -> int:
    """Return a worker's ``memory.limit``: an equal part of what the supervisor leaves. All share the pages of the program."""
    return limit and max(LIMIT_MIN_BYTES, (limit - resident_bytes()) // count + shared_bytes())


class SupervisorService(ProxyService):
    """A proxy that passes its clients to ``proxy.workers`` processes. Raises ConfigurationError for bad settings."""

    def __init__(self, settings: Settings, reactor: IReactor) -> None:
        check_workers(settings)
        super().__init__(settings, reactor)
        self.former_workers.count = count = settings.proxy.workers
        self._worker_settings = self.settings  # what a new worker gets
        self._worker_limit = _worker_limit(self._memory.budget.limit, count)
        self._memory.resized.subscribe(self._divide_limit)
        self._dispatcher: Dispatcher | None = None
        self._workers_started: Deferred[None] = Deferred()
        self._was_ready = False
        # Relative paths in the settings start from the current directory, which twistd may leave.
        self.workers = [WorkerProcess(number, self._assignment, Path.cwd(), self._reactor) for number in range(1, count + 1)]
        self._totals = WorkerTotals(self.workers, self.cluster_port.metrics, self._context.plugins.schema)
        self._relay = Relay(self.workers, self.clients.server.config.parameters, self._totals.reset)
        for worker in self.workers:
            worker.topics = self._relay.topics(worker.number)
            worker.on_report.subscribe(self._check_start)
            worker.on_exit.subscribe(partial(self._fail_start, worker.number))
        self.admin_port.cover(self._totals)
        self.parts.client_port_opened.subscribe(self._start_dispatcher)
        if self.identity.is_new:
            # These identities were derived from another one.
            shutil.rmtree(Path(settings.node.data_dir, DIRECTORY_NAME), ignore_errors=True)

    def _services(self) -> Iterator[Service]:
        yield from super()._services()
        yield Step("workers", self._start_workers, self._stop_workers)

    def _divide_limit(self) -> None:
        self._worker_limit = _worker_limit(self._memory.budget.limit, len(self.workers))
        for worker in self.workers:
            if worker.channel is not None:
                worker.channel.notify("limit", size=self._worker_limit)

    def _start_dispatcher(self) -> None:
        port = self.ports.listening("resp")
        port.stopReading()
        base = base_id(self.identity.node_id, self.identity.boot, self._context.wall(), of_workers=True)
        self._dispatcher = Dispatcher(port.socket, self._recipients, self._reactor, base)
        self._dispatcher.start()

    def _start_workers(self) -> Deferred[None]:
        self.admin.waits_for = "its workers"
        for worker in self.workers:
            worker.start()
        return self._workers_started

    def _check_start(self) -> None:
        if not self._workers_started.called and all(each.report.get("has_started") for each in self.workers):
            for worker in self.workers:
                worker.is_restarted = True
            self._workers_started.callback(None)

    def _fail_start(self, number: int, reason: str) -> None:
        """End the proxy if a worker exits during the first start: that is an error in the settings, which would recur."""
        if not (self._workers_started.called or self.admin.draining or reason == REMOVED):
            self._workers_started.errback(ConfigurationError(f"worker {number}: {reason}"))

    async def _stop_workers(self) -> None:
        if self._dispatcher is not None:
            self._dispatcher.stop()
        await self.ports.close("resp")
        await gatherResults([worker.stop() for worker in self.workers])

    def _assignment(self, number: int) -> Assignment:
        address: Any = self.ports.host_of("resp")
        process = self.clients.server.process
        return Assignment(
            number,
            replace(self._worker_settings, memory=replace(self._worker_settings.memory, limit=self._worker_limit)),
            self._relay.changed_parameters(),
            self.identity.node_id,
            self._context.name,
            (address.host, address.port) if hasattr(address, "port") else (os.fsdecode(address.name), 0),
            process.run_id,
            process.started_ms,
            os.getpid(),
            piped=PIPES.delivered,
        )

    def _recipients(self) -> list[WorkerProcess]:
        """Return the workers that get new clients. If none is ready, all do, and reply with errors as a single process would."""
        running = [each for each in self.workers if each.is_responsive and each.report["accepts"]]
        return [each for each in running if not each.report["not_ready"]] or running

    def _not_ready_reason(self) -> str:
        """Return why the proxy is not ready. Its start requires all workers; afterwards one is enough."""
        reasons = [self._worker_reason(each) for each in self.workers]
        if not self._was_ready and not any(reasons):
            self._was_ready = True
        if self._was_ready and not all(reasons):
            return ""
        return next(f"worker {worker.number}: {reason}" for worker, reason in zip(self.workers, reasons, strict=True) if reason)

    def _worker_reason(self, worker: WorkerProcess) -> str:
        if not worker.is_responsive:
            return "it does not respond" if worker.report else "it is not running"
        others = {worker_id(self.identity.node_id, each.number) for each in self.workers if each is not worker}
        # Without these links, published messages would miss their subscribers.
        is_linked = self._was_ready or others <= set(worker.report["linked"])
        reason: str = worker.report["not_ready"]
        return reason or ("" if is_linked and worker.report["accepts"] else "it is connecting to the other members")

    def _log_ready(self) -> None:
        # The start may have ended without readiness. A worker that stays away must then not keep the others out of service.
        self._was_ready = True
        for worker in self.workers:
            worker.reports_often = False
        super()._log_ready()

    def reload(self, before: Settings, after: Settings) -> None:
        """Apply the settings, keys and certificates that can change at run time, here and in all workers."""
        super().reload(before, after)
        self._worker_settings = reloaded(self._worker_settings, before, after)
        for worker in self.workers:
            if worker.channel is not None:
                worker.channel.notify("reload", before=as_text(before), after=as_text(after))
