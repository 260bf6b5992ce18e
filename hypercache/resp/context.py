"""Node-wide state that commands can read and change."""

from functools import partial
from typing import TYPE_CHECKING, Any, TypedDict, Unpack

from hypercache.limits import OUTPUT_BUFFER_MAX_BYTES, VALUE_MAX_BYTES
from hypercache.releases import FEATURE_LEVEL
from hypercache.resp.acl.users import Users
from hypercache.resp.databases import DatabaseMap
from hypercache.resp.execution.blocking import WaitQueues
from hypercache.resp.execution.long_running import ScriptScheduler
from hypercache.resp.lua.environment import ScriptEnvironment
from hypercache.resp.lua.runner import Scripting
from hypercache.resp.parameters import Parameters
from hypercache.resp.pubsub.channels import Channels
from hypercache.resp.pubsub.keyspace_events import KeyspaceEvents, channel_alias
from hypercache.resp.pubsub.tracking import Trackers
from hypercache.resp.sentinel import Sentinel
from hypercache.resp.state.admission import CommandAdmission
from hypercache.resp.state.cluster import ClusterServices
from hypercache.resp.state.config import ServerConfig
from hypercache.resp.state.local import LocalServices
from hypercache.resp.state.process import ServerProcess
from hypercache.resp.state.stats import ServerStats
from hypercache.resp.stats.slowlog_monitor import CommandMonitor
from hypercache.resp.table import CommandTable
from hypercache.values.encoding_limits import Packing
from hypercache.version import REDIS_VERSION

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.commands.cluster.near_get import NearReads
    from hypercache.resp.commands.keys.migrate import MigrationPool
    from hypercache.resp.commands.server.save import Persistence
    from hypercache.resp.contracts import (
        Barrier,
        Clients,
        ClusterMembers,
        KeyspaceLike,
        Libraries,
        Metadata,
        NamedStores,
        Router,
    )
    from hypercache.resp.execution.blocking import KeyWatcher
    from hypercache.resp.execution.fill_lease_issuer import FillLeaseIssuer
    from hypercache.resp.execution.incremental import StepScheduler
    from hypercache.resp.snapshots import Snapshots
    from hypercache.resp.stats.tracing import CommandTracer
    from hypercache.resp.topology import Topology


class Services(TypedDict, total=False):
    """The arguments of a `ServerContext` that depend on the role. The attributes that receive them describe them."""

    stores: NamedStores
    members: ClusterMembers
    libraries: Libraries
    metadata: Metadata
    barrier: Barrier
    router: Router
    topology: Topology
    near: NearReads
    saving: Persistence
    plugins: Mapping[str, Any]
    wall: Callable[[], int]
    scripts: ScriptEnvironment
    advertised: Callable[[], tuple[str, int] | None]
    no_quorum_reason: Callable[[], str]


class ServerContext:
    """The node's state as seen by commands, available as `Session.server`.

    It holds the subsystems of the engine and the values that common commands read. Everything else belongs in one of the groups
    of `hypercache.resp.state`, which cost a second attribute lookup.
    """

    __slots__ = (
        "admission", "channels", "clients", "cluster", "config", "core", "halts", "keyspace", "local", "monitor",
        "packing", "process", "rng", "router", "scheduler", "scripting", "sentinel", "stats", "table", "trackers", "unsupported",
        "users", "value_max_bytes", "waiting",
    )  # fmt: skip

    redis_version = REDIS_VERSION
    uses_legacy_rules = False  # true only for some Raft log entries (`hypercache.raft_stores.batches.CURRENT_RULES`)
    precedes_level_6 = precedes_level_8 = estimates_stream_nodes = False  # likewise

    def __init__(
        self,
        *,
        version: str,
        run_id: str,
        started_ms: int,
        password: bytes,
        clients: Clients,
        keyspace: KeyspaceLike,
        rng: random.Random,
        report_failure: Callable[[str, Exception], None],
        sections: Mapping[str, Callable[[], Mapping[str, str | int | float]]],
        table: CommandTable | None = None,
        clock: IReactorTime | None = None,
        timer: Callable[[], int] = lambda: 0,
        feature_level: Callable[[], int] = lambda: FEATURE_LEVEL,
        tracer: CommandTracer | None = None,
        targets: MigrationPool | None = None,
        steps: StepScheduler | None = None,
        snapshots: Snapshots | None = None,
        fill_leases: FillLeaseIssuer | None = None,
        output_max: Callable[[], int] = lambda: OUTPUT_BUFFER_MAX_BYTES,
        watch_key: KeyWatcher | None = None,
        **services: Unpack[Services],
    ) -> None:
        self.keyspace = keyspace
        self.clients = clients
        self.rng = rng
        self.table = table or CommandTable([])
        self.core: Any = None  # state shared by the compiled engines; created with the first one
        self.halts = False  # whether commands may have to wait for a pause or a suspended script to end
        # The error reply for each feature that the cluster cannot use (`Command.wants`); changed by `set_unsupported`.
        self.unsupported: Mapping[str, str] = {}
        self.packing = Packing()  # size thresholds of Redis' compact encodings
        self.value_max_bytes = VALUE_MAX_BYTES  # maximum value size (``proto-max-bulk-len``)
        self.router = services.get("router")  # routes commands to nodes; None if all run locally

        self.process = ServerProcess(version, run_id, started_ms, services.get("wall"), report_failure, tracer)
        self.stats = ServerStats(self, sections)
        self.admission = CommandAdmission(self, clock)
        self.local = LocalServices(
            saving=services.get("saving"),
            targets=targets,
            snapshots=snapshots,
            steps=steps,
            fill_leases=fill_leases,
            plugins=services.get("plugins", {}),
        )
        self.cluster = ClusterServices(
            feature_level=feature_level,
            stores=services.get("stores"),
            members=services.get("members"),
            barrier=services.get("barrier"),
            topology=services.get("topology"),
            libraries=services.get("libraries"),
            metadata=services.get("metadata"),
            near=services.get("near"),
        )

        scripts = services.get("scripts", ScriptEnvironment())
        self.monitor = CommandMonitor(self, timer=timer)
        self.users = Users(self, password)
        self.scheduler = ScriptScheduler(self, scripts.clock)
        self.scripting = Scripting(self, scripts)
        self.channels = Channels(clock, partial(channel_alias, keyspace))
        self.trackers = Trackers(clock)  # CLIENT TRACKING state
        self.waiting = None if clock is None else WaitQueues(self, clock, watch_key)  # if None, commands never block
        self.sentinel = Sentinel(self.channels, keyspace, services.get("advertised"), services.get("no_quorum_reason", str))
        self.config = ServerConfig(Parameters([]), DatabaseMap(self), KeyspaceEvents(self.channels, keyspace), output_max)

    @property
    def password(self) -> bytes:
        """The default user's password from this node's settings (`Users.password`)."""
        return self.users.password

    @password.setter
    def password(self, password: bytes) -> None:
        self.users.password = password

    def set_unsupported(self, unsupported: Mapping[str, str]) -> None:
        """Refuse commands that need one of these features, in both engines."""
        self.unsupported = unsupported
        self.choose_engine()

    def choose_engine(self) -> None:
        """Make the compiled engines defer to Python while commands must be observed, paused, throttled or refused."""
        admission = self.admission
        self.halts = bool(admission.pause_until_ms) or self.scheduler.suspended or bool(admission.busy_primaries.errors)
        if self.core is not None:
            checks_writes = admission.refuses_writes or admission.throttle is not None
            is_closed = self.scheduler.closed or admission.start_delay is not None
            self.core.paused = self.halts or is_closed or checks_writes or self.monitor.observes_all
            self.core.watches_writes = admission.write_watch.is_on
            self.core.position = self.cluster.position
            self.core.replies_share, self.core.reply_max = admission.reply_limits.replies_share, admission.reply_limits.reply_max
            self.core.lacks_features = bool(self.unsupported)
            self.core.slow_ns = self.monitor.slow_ns
            self.core.request_bytes, self.core.reply_bytes = self.monitor.request_bytes, self.monitor.reply_bytes

    def microseconds(self) -> int:
        """Return Unix microseconds."""
        wall = self.process.wall
        return wall() if wall is not None else self.keyspace.now_ms * 1000
