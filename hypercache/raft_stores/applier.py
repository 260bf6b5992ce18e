"""Deterministic execution of logged commands, with the entry's time and random seed and no node-local state."""

import random
from functools import cache
from typing import TYPE_CHECKING, Any, Final, cast

from hypercache.core import _compiled
from hypercache.errors import CommandError
from hypercache.limits import OUTPUT_BUFFER_MAX_BYTES
from hypercache.raft_stores._limits import RAFT_ANSWER_MAX_BYTES, RAFT_VALUE_MAX_BYTES
from hypercache.resp import CommandTable, ServerContext, built_in_commands
from hypercache.resp.blobs import patch_
from hypercache.resp.execution import run_at
from hypercache.resp.execution.effects import effect
from hypercache.resp.execution.import_source import IMPORTER_BIT, NOT_IMPORTING
from hypercache.resp.execution.tag_invalidation import expire_tagged
from hypercache.resp.placement import key_positions
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import OK, error
from hypercache.resp.state._command_memory import CommandMemory
from hypercache.resp.state._reply_limits import ReplyLimits
from hypercache.resp.stats.slowlog_monitor import CommandMonitor
from hypercache.values.encoding_limits import Packing
from hypercache.values.rdb_modules import NO_CONVERTERS

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.store import Store


_INTERNAL_ERROR: Final = error("ERR internal error, see the node's log")
_REFUSED: Final = error("ERR this command does not run on a store of level raft")
_REPLIES_TOO_LARGE: Final = error("ERR not done: the replies to the commands before it are too long together")
_OTHER_STORES: Final = "ERR a store of level raft exchanges no keys with others"


class _Server:
    """The server context of logged commands, identical on every node. It doubles as the groups that they use."""

    converters = NO_CONVERTERS  # members may have different plug-ins
    fill_leases = None
    metadata = None  # the state machine deletes that of a flushed store
    packing = Packing()
    redis_version = ServerContext.redis_version
    router = None
    steps = None
    uses_legacy_rules = precedes_level_6 = precedes_level_8 = estimates_stream_nodes = False
    unsupported: Mapping[str, str] = {}  # the proposer of an entry has checked the features

    def __init__(self, table: CommandTable, value_max_bytes: int, report_failure: Callable[[str, Exception], None]) -> None:
        # No limits: the free memory of a node must not decide what an entry does.
        self.reply_limits, self.memory = ReplyLimits(lambda: None), CommandMemory()
        self.admission = self.cluster = self.config = self.local = self.process = self.stats = self
        self.table = table
        self.value_max_bytes = value_max_bytes
        self.report_failure = report_failure
        self.monitor: Final = CommandMonitor(cast("ServerContext", self), logs_sizes=False)
        self.chance = 0
        self._rng: random.Random | None = None

    def draw(self, seed: int) -> None:
        self.chance = seed
        self._rng = None

    def output_max(self) -> int:
        """Return the default output limit: a node's own setting must not decide what an entry does."""
        return OUTPUT_BUFFER_MAX_BYTES

    @property
    def rng(self) -> random.Random:
        """A random generator seeded by the entry, and so identical on every node."""
        if self._rng is None:
            self._rng = random.Random(self.chance)
        return self._rng


class _Session:
    """The session of logged commands. It doubles as the keyspace, because a command sees only one store."""

    maxmemory = 0
    no_touch = import_source = False
    authenticated = True
    clustered = scripted = has_read_only = False
    tracking = metadata_flush = None

    def __init__(self, server: _Server) -> None:
        self.server = server
        self.keyspace = self
        self.resp = 2
        self.store: Any = None

    @property
    def now_ms(self) -> int:
        """The time of the entry, Unix milliseconds."""
        now_ms: int = self.store.now_ms
        return now_ms

    def by_index(self, index: int) -> Any:
        """Raise CommandError: the contents of other stores are not in the log."""
        raise CommandError(_OTHER_STORES)

    def all_stores(self) -> list[Any]:
        return [self.store]

    def has_room(self, store: Any) -> bool:
        """Return True: a node's free memory must not affect the result of an entry."""
        return True

    def flush_undefined(self, stamp: int = 0) -> None:
        """Do nothing: other stores stay unchanged."""


@cache
def logged_commands() -> CommandTable:
    """Return the command table for log entries. It keeps no statistics, so all appliers share it."""
    return built_in_commands([run_at.at, expire_tagged, patch_, effect])


class Applier:
    """Executes the commands in log entries."""

    def __init__(self, report_failure: Callable[[str, Exception], None], *, value_max_bytes: int = RAFT_VALUE_MAX_BYTES) -> None:
        self._table = logged_commands()
        self._report_failure = report_failure
        self._server = _Server(self._table, value_max_bytes, report_failure)
        self._session: Any = _Session(self._server)
        self._reply_bytes = 0

    def use_stream_limits(self, packing: Packing) -> None:
        """Replace the default limits of stream nodes. The other limits change the contents of values, so they stay."""
        self._server.packing = Packing(
            stream_node_max_entries=packing.stream_node_max_entries, stream_node_max_bytes=packing.stream_node_max_bytes
        )

    def begin(
        self,
        seed: int,
        *,
        uses_legacy_rules: bool = False,
        has_current_rules: bool = False,
        estimates_stream_nodes: bool = False,
        precedes_level_8: bool = True,
    ) -> None:
        """Start an entry with the leader's 64-bit random seed.

        See `hypercache.raft_stores.batches` for the rules. A delta does not name its release, so it always has those of level 3.
        """
        self._server.precedes_level_6 = not has_current_rules
        self._server.uses_legacy_rules = uses_legacy_rules
        self._server.estimates_stream_nodes = estimates_stream_nodes
        self._server.precedes_level_8 = precedes_level_8
        self._server.draw(seed)
        self._reply_bytes = 0

    def run(self, store: Store, resp: int, requests: list[list[bytes]]) -> list[bytes]:
        """Run the commands of a unit and return their replies."""
        is_importer = bool(resp & IMPORTER_BIT)
        if is_importer and not store.importing:
            return [error(NOT_IMPORTING)] * len(requests)
        # An importer's script may be suspended on this member, which must not affect the entry.
        before, store.shows_expired = store.shows_expired, is_importer
        try:
            return self._run_all(store, resp & ~IMPORTER_BIT, requests)
        finally:
            store.shows_expired = before

    def _run_all(self, store: Store, resp: int, requests: list[list[bytes]]) -> list[bytes]:
        session = self._session
        session.store = store
        session.resp = resp
        table, is_bare = store.table, store.is_bare
        replies: list[bytes] = []
        while len(replies) < len(requests):
            request = requests[len(replies)]
            if len(request) != 3 or request[0] not in (b"SET", b"set"):
                reply = self._run_one(request) if self._reply_bytes <= RAFT_ANSWER_MAX_BYTES else _REPLIES_TOO_LARGE
                self._reply_bytes += len(reply)
                if store.awaited is not None:
                    store.awaited.command_applied()
                replies.append(reply)
            elif is_bare and (count := _compiled.run_simple_sets(table, requests, len(replies)) - len(replies)):
                replies += [OK] * count
            else:
                store.put(request[1], request[2])
                notify(session, "$", "set", request[1])
                if store.invalidated is not None:
                    store.invalidated[request[1]] = 0
                replies.append(OK)
        return replies

    def _run_one(self, request: list[bytes]) -> bytes:
        entry = self._table.resolve(request) if request else None
        if entry is None or not entry.logged or not entry.accepts(len(request)):
            return _REFUSED
        store = self._session.store
        if store.invalidated is not None:
            key_indexes = key_positions(entry, request)
            store.invalidated.update(dict.fromkeys([request[i] for i in key_indexes], 0))
            if not key_indexes:
                # The command affects all keys, or does not declare its keys.
                store.invalidated = None
        try:
            reply = entry.function(self._session, request)
        except CommandError as refusal:
            return error(refusal.line)
        except MemoryError:
            # Other members may have succeeded, so this one must stop rather than diverge.
            raise
        except Exception as failure:  # noqa: BLE001 - one command's bug must not stop every member
            self._report_failure(entry.name, failure)
            return _INTERNAL_ERROR
        return _REFUSED if reply is None else reply
