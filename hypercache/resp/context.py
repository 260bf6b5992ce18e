"""What commands may know and change of the node that serves them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import OUTPUT_BUFFER_MAX_BYTES, VALUE_MAX_BYTES
from hypercache.resp.acl.users import Users
from hypercache.resp.execution.long_running import Aside
from hypercache.resp.lua.runner import Scripting
from hypercache.resp.pubsub.channels import Channels
from hypercache.resp.pubsub.keyspace_events import KeyspaceEvents
from hypercache.resp.pubsub.tracking import Trackers
from hypercache.resp.stats.rates import Rates
from hypercache.resp.stats.slowlog_monitor import Observed
from hypercache.values.encoding_limits import Packing

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Mapping

    from hypercache.resp.commands.cluster.near_get import NearReads
    from hypercache.resp.commands.cluster.wait import Copies
    from hypercache.resp.commands.keys.migrate import Targets
    from hypercache.resp.commands.server.save import Saving
    from hypercache.resp.contracts import Clients, ClusterMembers, KeyspaceLike, Libraries, NamedStores, Router
    from hypercache.resp.execution.blocking import Waiting
    from hypercache.resp.execution.incremental import Steps
    from hypercache.resp.parameters import Parameters
    from hypercache.resp.stats.tracing import CommandTracer
    from hypercache.resp.table import Command, CommandTable
    from hypercache.resp.topology import Topology

_KINDS_MAX_COUNT: Final = 128
_KIND_MAX_BYTES: Final = 64
"""Words that errors begin with are counted by themselves up to so many: scripts can have any."""

REDIS_VERSION: Final = "7.0.15"
"""The Redis whose commands and texts these are; clients switch features by it."""


class ServerContext:
    """The node as its commands see it."""

    redis_version = REDIS_VERSION
    table: CommandTable  # the node's commands; set once the table is built
    parameters: Parameters  # the settings that CONFIG reaches; set once they are wired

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
    ) -> None:
        self.version = version
        self.run_id = run_id  # 40 hexadecimal digits, new at each start
        self.started_ms = started_ms  # when the node started, Unix milliseconds
        self.clients = clients
        self.keyspace = keyspace
        self.rng = rng
        self.report_failure = report_failure  # told the command's name and the exception where a command failed by a bug
        self.sections = dict(sections)  # INFO's sections that others provide: name to a function that returns its fields
        self.tracer = tracer  # records traced commands; None where nothing is ever traced
        self.error_replies = 0
        self.errors: dict[str, int] = {}  # how many of the error replies have begun with which word
        self.last_error = b"-ERR"  # the last reply to a command that has raised something
        self._counted_in_script = b""
        self.protocol_errors = 0
        self.core: Any = None  # what the compiled engines of the node share; None until there is one
        self.processed = 0  # how many commands were run, but for those that compiled engines have not told of
        self._pause_until_ms = 0
        self._write_refusal = ""
        # The error reply for each feature that some member lacks (`Command.wants`); changed by `set_unsupported`.
        self.unsupported: Mapping[str, str] = {}
        self.observed = Observed(self)
        self.aside = Aside(self)
        self.pause_until_ms = 0
        self.pause_writes_only = False  # whether CLIENT PAUSE is for writes alone
        # How dense the keys of a store, by its name, lie where several nodes have keys, as the last SCAN has found: those of all,
        # and, for clients of Redis Cluster (True), those of this one.
        self.keys_per_slot: dict[tuple[str, bool], float] = {}
        self.stores: NamedStores | None = None  # the stores that the cluster has defined; None where there is no cluster to ask
        self.members: ClusterMembers | None = None  # those of the cluster; None where there is none
        self.libraries: Libraries | None = None
        self.users = Users(self, password)
        self.scripting = Scripting(self)
        self.wall: Callable[[], int] | None = None  # returns Unix microseconds; None where a command's time is as good
        self.router: Router | None = None  # which node runs what; None where this one runs all
        # Who holds which slots; None where this node is by itself, or speaks for all (a proxy).
        self.topology: Topology | None = None
        self.copies: Copies | None = None  # who has what clients have written; None where no other node ever has
        self.near: NearReads | None = None  # tells near caches what changes; None where there is no cluster
        self.saving: Saving | None = None  # what is kept on disk; None where nobody sees to that
        self.targets: Targets | None = None  # connections to other servers; None where none are opened
        self.waiting: Waiting | None = None  # who waits for keys; None where nobody may
        self.channels = Channels()
        self.trackers = Trackers()  # who is to hear when what it has read changes
        self.rates = Rates("commands", "input", "output")  # how much there was a second, of late
        self.events = KeyspaceEvents(self.channels, keyspace)
        self.steps: Steps | None = None  # runs what may take long a little at a time; None where it runs at once
        self.packing = Packing()  # up to where Redis packs values
        self.output_max: Callable[[], int] = lambda: OUTPUT_BUFFER_MAX_BYTES  # returns the output limit of a client, in bytes
        self.value_max_bytes = VALUE_MAX_BYTES  # how long a value may become (``proto-max-bulk-len``)
        self.stores_by_number: Mapping[int, str] = {}  # the named stores that SELECT finds by a number

    @property
    def password(self) -> bytes:
        """The default user's password by the settings of this node (`Users.password`)."""
        return self.users.password

    @password.setter
    def password(self, password: bytes) -> None:
        self.users.password = password

    @property
    def pause_until_ms(self) -> int:
        """Until when CLIENT PAUSE holds commands back, Unix milliseconds; 0 for no pause."""
        return self._pause_until_ms

    @pause_until_ms.setter
    def pause_until_ms(self, pause_until_ms: int) -> None:
        if bool(pause_until_ms) != bool(self._pause_until_ms):
            self.keyspace.keep_expired(kept=bool(pause_until_ms))
        self._pause_until_ms = pause_until_ms
        self.choose_engine()

    @property
    def write_refusal(self) -> str:
        """The error line to all writes that are to run here; empty where they may."""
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
        """Have the compiled engines hand on every command where each must be seen, may have to wait, or may be refused."""
        # Whether commands may have to wait: for the end of a pause, or of what is aside.
        self.halts = bool(self._pause_until_ms) or self.aside.away
        if self.core is not None:
            self.core.paused = self.halts or self.aside.closed or bool(self._write_refusal) or self.observed.sees_all
            self.core.lacks_features = bool(self.unsupported)
            self.core.slow_ns = self.observed.slow_ns

    def count_error(self, entry: Command, reply: bytes | None = None) -> None:
        """Count a command that was answered by an error: the reply, or what one has raised last."""
        entry.failures += 1
        reply = reply or self.last_error
        if entry.runs_script and self._counted_in_script:
            counted, self._counted_in_script = self._counted_in_script, b""
            if reply.startswith(counted):
                # The script hands on what one of its commands was answered.
                return
        self.note_error(reply)

    def count_error_in_script(self, entry: Command | None, reply: bytes | None = None) -> None:
        """Count a script's failed command, but not again if the script ends by it. ``reply`` is None for the error last raised."""
        if entry is not None:
            entry.failures += 1
        reply = reply or self.last_error
        self._counted_in_script = reply.removesuffix(b"\r\n")
        self.note_error(reply)

    def note_error(self, reply: bytes) -> None:
        """Count an error reply, by its first word."""
        self.error_replies += 1
        kind = reply[1:].split(None, 1)[0][:_KIND_MAX_BYTES].decode("utf-8", "surrogateescape") if len(reply) > 1 else ""
        if kind in self.errors or len(self.errors) < _KINDS_MAX_COUNT:
            self.errors[kind] = self.errors.get(kind, 0) + 1

    def microseconds(self) -> int:
        """Return Unix microseconds."""
        return self.wall() if self.wall is not None else self.keyspace.now_ms * 1000

    @property
    def commands_processed(self) -> int:
        """How many commands were run."""
        self.settle()
        return self.processed

    @commands_processed.setter
    def commands_processed(self, count: int) -> None:
        self.processed = count

    def settle(self) -> None:
        """Have the counters hold what compiled engines have run, too."""
        if self.core is not None:
            self.processed += self.core.settle()
