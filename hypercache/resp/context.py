"""Node-wide state that commands can read and change."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypedDict, Unpack

from hypercache.limits import OUTPUT_BUFFER_MAX_BYTES, VALUE_MAX_BYTES
from hypercache.releases import FEATURE_LEVEL
from hypercache.resp.acl.users import Users
from hypercache.resp.databases import DatabaseMap
from hypercache.resp.execution.long_running import ScriptScheduler
from hypercache.resp.execution.plugin_writes import PluginWrites
from hypercache.resp.lua.busy_primaries import BusyPrimaries
from hypercache.resp.lua.runner import Scripting
from hypercache.resp.pubsub.channels import Channels
from hypercache.resp.pubsub.keyspace_events import KeyspaceEvents
from hypercache.resp.pubsub.tracking import Trackers
from hypercache.resp.sentinel import Sentinel
from hypercache.resp.stats.rates import Rates
from hypercache.resp.stats.slowlog_monitor import CommandMonitor
from hypercache.values.encoding_limits import Packing
from hypercache.version import REDIS_VERSION

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from hypercache.resp.commands.cluster.near_get import NearReads
    from hypercache.resp.commands.cluster.wait import WaitService
    from hypercache.resp.commands.keys.migrate import MigrationPool
    from hypercache.resp.commands.server.save import Persistence
    from hypercache.resp.contracts import (
        AutoSharding,
        Barrier,
        Clients,
        ClusterMembers,
        KeyspaceLike,
        Libraries,
        NamedStores,
        Overrides,
        ReplyFence,
        Router,
    )
    from hypercache.resp.execution.blocking import WaitQueues
    from hypercache.resp.execution.fill_lease_issuer import FillLeaseIssuer
    from hypercache.resp.execution.incremental import StepScheduler
    from hypercache.resp.parameters import Parameters
    from hypercache.resp.snapshots import Snapshots
    from hypercache.resp.stats.tracing import CommandTracer
    from hypercache.resp.table import Command, CommandTable
    from hypercache.resp.topology import Topology

_KINDS_MAX_COUNT: Final = 128
_KIND_MAX_BYTES: Final = 64
"""Limits on the error prefixes that are counted separately, because scripts can produce arbitrary ones."""

_PYTHON_FEATURES: Final = frozenset(("BACKUPS",))
"""The features that no compiled command needs."""


class Services(TypedDict, total=False):
    """The optional collaborators of a `ServerContext`. Its attributes of the same names describe them."""

    stores: NamedStores
    auto_sharding: AutoSharding | None
    members: ClusterMembers
    libraries: Libraries
    barrier: Barrier
    reply_fence: ReplyFence
    router: Router
    topology: Topology
    near: NearReads
    saving: Persistence
    wall: Callable[[], int]


class ServerContext:
    """The node's state as seen by commands, available as `Session.server`."""

    redis_version = REDIS_VERSION
    uses_legacy_rules = False  # true only for some Raft log entries (`hypercache.raft_stores.batches.CURRENT_RULES`)
    table: CommandTable  # the node's commands; set once the table is built
    parameters: Parameters  # the settings for CONFIG GET and SET; set during wiring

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
        tracer: CommandTracer | None = None,
        targets: MigrationPool | None = None,
        steps: StepScheduler | None = None,
        snapshots: Snapshots | None = None,
        fill_leases: FillLeaseIssuer | None = None,
        output_max: Callable[[], int] = lambda: OUTPUT_BUFFER_MAX_BYTES,
        **services: Unpack[Services],
    ) -> None:
        self.version = version
        self.run_id = run_id  # 40 hexadecimal digits, new at each start
        self.started_ms = started_ms  # when the node started, Unix milliseconds
        self.clients = clients
        self.keyspace = keyspace
        self.rng = rng
        self.report_failure = report_failure  # called with the command name and the exception if a command fails because of a bug
        self.sections = dict(sections)  # additional INFO sections: name to a function that returns the fields
        self.tracer = tracer  # records traced commands; None disables tracing
        self.error_replies = 0
        self.errors: dict[str, int] = {}  # error reply counts by prefix
        self.last_error = b"-ERR"  # the reply for the most recent exception raised by a command
        self._counted_in_script = b""
        self.protocol_errors = 0
        self.core: Any = None  # state shared by the compiled engines; created with the first one
        self.processed = 0  # commands run, excluding those that the compiled engines have not reported yet
        self._pause_until_ms = 0
        self._write_refusal = ""
        # The error reply for each feature that some member lacks (`Command.wants`); changed by `set_unsupported`.
        self.unsupported: Mapping[str, str] = {}
        self.monitor = CommandMonitor(self)
        self.scheduler = ScriptScheduler(self)
        self.busy_primaries = BusyPrimaries(self)
        self.pause_until_ms = 0
        self.pause_writes_only = False  # whether CLIENT PAUSE affects only writes
        # Key density estimated by the last SCAN in a cluster, by store name and client kind. For cluster clients (True) it covers
        # only this node's keys.
        self.keys_per_slot: dict[tuple[str, bool], float] = {}
        self.stores = services.get("stores")  # the cluster's named stores; None without a cluster
        self.auto_sharding = services.get("auto_sharding")  # None if commands never unshard a store
        self.members = services.get("members")  # None without a cluster
        self.libraries = services.get("libraries")
        self.overrides: Overrides | None = None  # if None, all parameters are local
        # Calls back with the data of `/cluster`, or with None if there is none.
        self.collect_report: Callable[[Callable[[dict[str, Any] | None], None]], None] | None = None
        self.feature_level: Callable[[], int] = lambda: FEATURE_LEVEL  # the cluster's, as far as this member knows
        self.barrier = services.get("barrier")  # None without a cluster
        self.reply_fence = services.get("reply_fence")  # None without a cluster, and on a proxy
        self.users = Users(self, password)
        self.scripting = Scripting(self)
        self.plugin_writes = PluginWrites()
        self.wall = services.get("wall")  # returns Unix microseconds; if None, the command time is used
        self.router = services.get("router")  # routes commands to nodes; None if all run locally
        # Slot ownership. None on a standalone node, and on a proxy, which represents the whole cluster.
        self.topology = services.get("topology")
        self.copies: WaitService | None = None  # serves WAIT; None if there are never any replicas
        self.near = services.get("near")  # sends invalidations to near caches; None without a cluster
        self.saving = services.get("saving")  # local persistence, if wired
        self.targets = targets  # connection pool for MIGRATE, if wired
        self.waiting: WaitQueues | None = None  # blocked clients; if None, commands never block
        self.fill_leases = fill_leases  # grants fill leases to clients, if wired
        self.channels = Channels()
        self.sentinel = Sentinel(self.channels, keyspace)
        self.standalone = "auto"  # to which clients the plain port hides the cluster (``resp.standalone``)
        self.trackers = Trackers()  # CLIENT TRACKING state
        self.rates = Rates("commands", "input", "output")  # recent per-second rates
        self.events = KeyspaceEvents(self.channels, keyspace)
        self.snapshots = snapshots  # serves backups, if wired
        self.steps = steps  # runs long commands incrementally; if None, they run in one step
        self.packing = Packing()  # size thresholds of Redis' compact encodings
        self.output_max = output_max  # returns the output limit of a client, in bytes
        self.value_max_bytes = VALUE_MAX_BYTES  # maximum value size (``proto-max-bulk-len``)
        self.stores_by_number: Mapping[int, str] = {}  # named stores that SELECT accepts by number
        self.database_map = DatabaseMap(self)

    @property
    def password(self) -> bytes:
        """The default user's password from this node's settings (`Users.password`)."""
        return self.users.password

    @password.setter
    def password(self, password: bytes) -> None:
        self.users.password = password

    @property
    def pause_until_ms(self) -> int:
        """End of the CLIENT PAUSE in Unix milliseconds; 0 if not paused."""
        return self._pause_until_ms

    @pause_until_ms.setter
    def pause_until_ms(self, pause_until_ms: int) -> None:
        if bool(pause_until_ms) != bool(self._pause_until_ms):
            self.keyspace.keep_expired(kept=bool(pause_until_ms))
        self._pause_until_ms = pause_until_ms
        self.choose_engine()

    @property
    def write_refusal(self) -> str:
        """The error text for all local writes; empty if writes are allowed."""
        return self._write_refusal

    @write_refusal.setter
    def write_refusal(self, write_refusal: str) -> None:
        if write_refusal != self._write_refusal:
            self._write_refusal = write_refusal
            self.choose_engine()

    def set_unsupported(self, unsupported: Mapping[str, str]) -> None:
        """Refuse commands that need one of these features, in both engines."""
        self.unsupported = unsupported
        self.choose_engine()

    def choose_engine(self) -> None:
        """Make the compiled engines defer to Python while commands must be observed, paused or refused."""
        # Whether commands may have to wait for a pause or a suspended script to end.
        self.halts = bool(self._pause_until_ms) or self.scheduler.suspended or bool(self.busy_primaries.errors)
        if self.core is not None:
            self.core.paused = self.halts or self.scheduler.closed or bool(self._write_refusal) or self.monitor.observes_all
            self.core.lacks_features = not self.unsupported.keys() <= _PYTHON_FEATURES
            self.core.slow_ns = self.monitor.slow_ns
            self.core.request_bytes, self.core.reply_bytes = self.monitor.request_bytes, self.monitor.reply_bytes

    def count_error(self, entry: Command, reply: bytes | None = None) -> None:
        """Count a failed command. ``reply`` defaults to `last_error`."""
        entry.failures += 1
        reply = reply or self.last_error
        if entry.runs_script and self._counted_in_script:
            counted, self._counted_in_script = self._counted_in_script, b""
            if reply.startswith(counted):
                # The script returned the error of one of its commands, which is already counted.
                return
        self.note_error(reply)

    def count_error_in_script(self, entry: Command | None, reply: bytes | None = None) -> None:
        """Count a failed command of a script, only once if the script then fails with it. ``reply`` defaults to `last_error`."""
        if entry is not None:
            entry.failures += 1
        reply = reply or self.last_error
        self._counted_in_script = reply.removesuffix(b"\r\n")
        self.note_error(reply)

    def note_error(self, reply: bytes) -> None:
        """Count an error reply by its prefix."""
        self.error_replies += 1
        kind = reply[1:].split(None, 1)[0][:_KIND_MAX_BYTES].decode("utf-8", "surrogateescape") if len(reply) > 1 else ""
        if kind in self.errors or len(self.errors) < _KINDS_MAX_COUNT:
            self.errors[kind] = self.errors.get(kind, 0) + 1

    def microseconds(self) -> int:
        """Return Unix microseconds."""
        return self.wall() if self.wall is not None else self.keyspace.now_ms * 1000

    @property
    def commands_processed(self) -> int:
        """Total number of commands run."""
        self.settle()
        return self.processed

    @commands_processed.setter
    def commands_processed(self, count: int) -> None:
        self.processed = count

    def settle(self) -> None:
        """Add the compiled engines' pending counts to the counters."""
        if self.core is not None:
            self.processed += self.core.settle()
