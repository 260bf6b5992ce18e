"""Construction of the client port: command table, limits, certificate users and server context."""

import secrets
import time
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Unpack

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache.cluster.clients._client_commands import ClientCommands
from hypercache.cluster.clients._redirects import MemberRedirects
from hypercache.cluster.clients.overrides import ClusterOverrides
from hypercache.cluster.clients.pause import ClusterPause
from hypercache.cluster_state._client_ids import base_id
from hypercache.errors import ConfigurationError
from hypercache.limits import DRAIN_POLL_SECONDS, DRAIN_SECONDS, STORE_NAME_MAX_BYTES
from hypercache.net.auth.certificates import user_in
from hypercache.net.exposure import is_protected
from hypercache.net.peers.function_handler import FunctionHandler
from hypercache.net.reactor._loop_monitor import loop_monitor_of
from hypercache.net.resp_server.factory import ClientFactory, ClientLimits
from hypercache.net.resp_server.migrate_pool import TargetConnections
from hypercache.plugin_loader import key_command
from hypercache.plugin_loader.commands import checked_command
from hypercache.releases import FEATURE_LEVEL
from hypercache.resp import ServerContext, built_in_commands
from hypercache.resp.acl.sources import SECOND_PASSWORD
from hypercache.resp.commands.server._across_members import extend_to_members
from hypercache.resp.commands.server.across_workers import extend_to_workers
from hypercache.resp.commands.server.debug import debug_command
from hypercache.resp.execution.fill_lease_issuer import FillLeaseIssuer
from hypercache.resp.execution.import_source import IMPORT_MODE
from hypercache.resp.execution.incremental import StepScheduler
from hypercache.resp.lua.environment import ScriptEnvironment
from hypercache.resp.pubsub.keyspace_events import parse_event_classes
from hypercache.resp.sentinel import MASTER_NAME
from hypercache.resp.snapshots import Snapshots
from hypercache.resp.state._write_watch import IMPORT_WATCH, WriteWatch
from hypercache.roles._limits import DRAIN_WORKERS_SECONDS
from hypercache.roles.process.tuning import log_script_message, log_shutdown_timeout
from hypercache.roles.settings.parameters import node_parameters, parse_clients_memory
from hypercache.roles.settings.reload import CLUSTER_WIDE, configured_text
from hypercache.roles.wiring.stats import ProcessStats, client_info, cpu_info
from hypercache.routing.outside.versioned import VERSIONED_WRITES
from hypercache.store.changed_keys import watch_key
from hypercache.values.rdb_modules import Converters
from hypercache.version import __version__
from hypercache.wire.messages import BarrierPassed, ImportBarrier

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.changes.dispatcher import Changes
    from hypercache.cluster_state.state import ControlState
    from hypercache.config import MemorySettings, RespSettings, Settings
    from hypercache.core._compiled import OutputGate
    from hypercache.persistence.identity import Identity
    from hypercache.resp.context import Services
    from hypercache.resp.contracts import OtherWorkers
    from hypercache.resp.table import Command
    from hypercache.roles.environment import Environment
    from hypercache.roles.wiring.cluster_port import ClusterPort
    from hypercache.store import Keyspace

_log = Logger()


def make_client_factory(
    context: Environment, after_feed: Callable[[], None] | None = None, workers: OtherWorkers | None = None
) -> ClientFactory:
    """Return the client port's factory. If configured, a client certificate determines the user. A worker passes the others."""
    settings = context.settings.resp
    table = built_in_commands(
        [
            *VERSIONED_WRITES,
            key_command.handle,
            *debugging(settings, context.block),
            *map(checked_command, context.plugins.commands),
        ]
    )
    if workers is None:
        extend_to_members(table)
    else:
        extend_to_workers(table, workers)
    user_of = None if settings.certificate_user == "none" else partial(user_in, by=settings.certificate_user)
    limits = client_limits(settings)
    limits.memory_max = clients_memory(context.settings.memory)
    clients = ClientFactory(table, limits, clock=context.reactor, wall=context.wall, user_of=user_of, after_feed=after_feed)
    clients.is_protected = is_protected(context.settings, "resp")
    clients.next_id = count(base_id(context.identity.node_id, context.identity.boot, context.wall()) + 1).__next__
    return clients


def make_server(
    context: Environment,
    clients: ClientFactory,
    keyspace: Keyspace,
    process: ProcessStats,
    sections: Mapping[str, Callable[[], Mapping[str, str | int | float]]],
    **services: Unpack[Services],
) -> ServerContext:
    """Return the context that commands run in. ``sections`` has the role's own INFO sections."""
    settings, reactor = context.settings, context.reactor
    clients.server = server = ServerContext(
        version=__version__,
        run_id=secrets.token_hex(20),
        started_ms=keyspace.now_ms,
        password=settings.resp.password.encode(),
        clients=clients,
        keyspace=keyspace,
        rng=context.rng,
        report_failure=context.command_failed,
        table=clients.table,
        clock=reactor,
        timer=time.perf_counter_ns,
        feature_level=partial(_feature_level, context.identity, settings),
        tracer=context.tracer,
        targets=TargetConnections(reactor),
        snapshots=Snapshots(reactor),
        steps=StepScheduler(reactor, context.timer, wall=context.wall, after_commands=clients.after_feed),
        fill_leases=FillLeaseIssuer(reactor, context.rng),
        output_max=lambda: clients.limits.output_max,
        watch_key=watch_key,
        sections={
            "cpu": cpu_info,
            "server": process.server,
            "memory": process.memory,
            "clients": partial(client_info, clients),
            **sections,
        },
        **services,
    )
    server.stats.loop = loop = loop_monitor_of(reactor)
    if loop is not None:
        keyspace.before_advance.subscribe(loop.check_stall)
        note = server.monitor.latencies.note_pause
        loop.paused.subscribe(lambda pause: note(pause.name, int(context.wall() * 1000), pause.seconds, pause.cpu_seconds))
    assert server.waiting is not None, "it has a clock"
    server.waiting.put_back_failed.subscribe(_report_lost_data)
    _configure(server, settings)
    server.packing = keyspace.packing
    server.config.modules = context.plugins.modules
    server.config.converters = Converters(context.plugins.converters)
    server.config.parameters = node_parameters(settings, keyspace, server, clients.limits, context.policies, context.ports.port_of)
    return server


def _report_lost_data(command: str, store: str, reply: bytes) -> None:
    _log.warn(
        "cannot put back what {command} has taken from store {store} for a disconnected client: {reply!r}",
        command=command.upper(),
        store=store,
        reply=reply,
    )


def _configure(server: ServerContext, settings: Settings) -> None:
    """Replace the defaults of the server context with the settings."""
    server.config.settings = settings
    server.value_max_bytes = settings.resp.value_max
    server.config.events.classes = event_classes(settings.resp)
    server.scripting.busy_after = settings.resp.busy_reply_threshold
    server.users.configure(SECOND_PASSWORD, settings.resp.second_password.encode())
    server.users.all_channels = settings.resp.acl_pubsub_default == "allchannels"
    server.sentinel.names = sentinel_names(settings.resp)
    server.sentinel.requires_auth = settings.resp.sentinel_auth
    server.sentinel.names_source = settings.resp.sentinel_master != "local"
    server.sentinel.shows_actual_role = settings.resp.role == "actual"
    server.config.database_map.configured = stores_by_number(settings.resp)
    server.config.database_map.update({})


def _feature_level(identity: Identity, settings: Settings) -> int:
    """Return the cluster's feature level, as far as this member knows."""
    if identity.clustered or settings.cluster.join:
        return identity.feature_level
    # A founder serves clients shortly before it has committed its level.
    return max(identity.feature_level, settings.cluster.max_feature_level or FEATURE_LEVEL)


def script_environment(reactor: IReactorTime, slices: IReactorTime) -> ScriptEnvironment:
    """Return an environment in which scripts write to the log, and run in time slices of the clock ``slices``."""
    return ScriptEnvironment(
        clock=slices, seconds=reactor.seconds, warn=lambda text: _log.warn("{text}", text=text), write_log=log_script_message
    )


def hold_script_changes(server: ServerContext, changes: Changes, gate: OutputGate) -> None:
    """Dispatch and log the changes of a suspended script only when it has ended."""

    def update_gate() -> None:
        gate.is_stalled = gate.log is not None and gate.log.is_stalled()

    server.scheduler.gate = gate
    server.scheduler.on_suspension_changed.subscribe(update_gate, changes.on_suspension_changed)
    server.scheduler.on_idle.subscribe(changes.schedule_dispatch)
    changes.script_suspended = partial(getattr, server.scheduler, "suspended")


def share_parameters(context: Environment, server: ServerContext, cluster_port: ClusterPort) -> None:
    """Apply the saved cluster-wide values from CONFIG SET, and exchange them with the other members."""
    settings = context.settings
    server.cluster.overrides = overrides = ClusterOverrides(
        server.config.parameters,
        {parameter: configured_text(settings, name) for name, parameter in CLUSTER_WIDE.items()}
        | {IMPORT_MODE: None, IMPORT_WATCH: None},
        context.overrides_file,
        own_id=context.identity.node_id,
        wall=context.wall,
    )
    cluster_port.watch_links(overrides)
    cluster_port.add_handler(overrides.handler(), _share_watch(server.admission.write_watch, overrides))


def share_clients(
    context: Environment,
    server: ServerContext,
    cluster_port: ClusterPort,
    state: Callable[[], ControlState],
    has_log_writes: Callable[[], bool],
) -> None:
    """Let CLIENT commands and redirected invalidations pass between this member's clients and those of the others."""
    pause = ClusterPause(server.admission, context.wall)
    server.cluster.clients = commands = ClientCommands(server, cluster_port.members, state, context.reactor, pause, has_log_writes)
    server.trackers.remote = redirects = MemberRedirects(server, commands, cluster_port.link_to)
    cluster_port.watch_links(redirects, pause)
    cluster_port.add_handler(commands.handler(), *redirects.handlers())


def _share_watch(watch: WriteWatch, overrides: ClusterOverrides) -> FunctionHandler:
    """Let the watch of an import send its value, and return the handler for ImportBarrier."""

    def on_written(writer: str) -> None:
        _log.warn("{writer} writes during an import, which stops it", writer=writer)
        overrides.share([IMPORT_WATCH])

    def respond(*_: object) -> Deferred[BarrierPassed]:
        response: Deferred[BarrierPassed] = Deferred()
        watch.after_importers(lambda: response.callback(BarrierPassed()))
        return response

    watch.on_written = on_written
    return FunctionHandler(ImportBarrier.TYPE, respond)


async def close_clients_gracefully(clients: ClientFactory, clock: IReactorTime) -> None:
    """Stop reading commands, wait up to `DRAIN_SECONDS` for pending replies, then close the clients."""
    waiting = clients.server.waiting
    if waiting is not None and waiting.stop():
        # A worker records a job that it has just popped with a second command. Celery drops the job if that one fails.
        await deferLater(clock, DRAIN_WORKERS_SECONDS)
    deadline = clock.seconds() + DRAIN_SECONDS
    drained: Deferred[None] = Deferred()
    clients.drain(lambda: drained.callback(None))
    await drained.addTimeout(DRAIN_SECONDS, clock).addErrback(log_shutdown_timeout)
    clients.abort_all()
    # A job that was popped for a disconnected client must return to its queue.
    while waiting is not None and waiting.abandoned and clock.seconds() < deadline:
        await deferLater(clock, DRAIN_POLL_SECONDS)


def debugging(settings: RespSettings, block: Callable[[float], None] = time.sleep) -> list[Command]:
    """Return the DEBUG command if it is enabled."""
    if settings.debug_command == "no":
        return []
    return [debug_command(settings.debug_command, block, lambda text: _log.info("DEBUG LOG: {text}", text=text))]


def event_classes(settings: RespSettings) -> str:
    """Return the classes of keyspace events to publish. Raises ConfigurationError if one is unknown."""
    classes = settings.notify_keyspace_events
    try:
        parse_event_classes(classes)
    except ValueError as error:
        raise ConfigurationError(f"resp.notify_keyspace_events = {classes!r}: {error}") from None
    return classes


def clients_memory(settings: MemorySettings) -> int:
    """Return `ClientLimits.memory_max`. Raises ConfigurationError if the setting is no size or percentage."""
    try:
        return parse_clients_memory(settings.maxmemory_clients)
    except ValueError as error:
        raise ConfigurationError(f"memory.maxmemory_clients = {settings.maxmemory_clients!r}: {error}") from None


def stores_by_number(settings: RespSettings) -> dict[int, str]:
    """Return the store names by SELECT number. Raises ConfigurationError for an entry other than ``number=store``."""
    found = {}
    for each in settings.stores:
        number, _, name = (part.strip() for part in each.partition("="))
        if not (number.isdecimal() and int(number) < settings.databases and name):
            last = settings.databases - 1
            raise ConfigurationError(f'resp.stores: {each!r} is not of the form "number=store", with a number from 0 to {last}')
        found[int(number)] = name
    return found


def sentinel_names(settings: RespSettings) -> tuple[str, ...]:
    """Return the default store's master names. Raises ConfigurationError for one that Sentinel's events cannot carry."""
    for name in settings.sentinel_names:
        if not MASTER_NAME.fullmatch(name):
            raise ConfigurationError(
                f"resp.sentinel_names: {name!r} is not 1 to {STORE_NAME_MAX_BYTES} ASCII characters without spaces"
            )
    return settings.sentinel_names


def client_limits(settings: RespSettings) -> ClientLimits:
    """Return the client limits from the ``resp`` settings."""
    return msgspec.convert(settings, ClientLimits, from_attributes=True)
