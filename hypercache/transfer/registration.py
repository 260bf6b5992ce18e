"""An import's entry in the target: its checkpoint, its client name, import mode, and the watch for other writers."""

import re
import secrets
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import TransferError
from hypercache.resp.state._write_watch import IMPORT_WATCH, IMPORTER_PREFIX, OFF, WATCHDOG_NAME
from hypercache.transfer.checkpoint import CHECKPOINT_KEY, CHECKPOINT_STORE, Checkpoint, ImportRunningError
from hypercache.transfer.connection import ConnectionLostError, ReplyError
from hypercache.transfer.retry import attempts, call, check_available

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.loader import Loader
    from hypercache.transfer.report import Report
    from hypercache.transfer.target_connections import TargetConnections

_PREDECESSOR_SECONDS: Final = 15.0
"""How long a node may take to run all that a killed importer has sent, and close its connection."""
_CREATION_SECONDS: Final = 3.0


class Registration:
    """Keeps two imports of a source apart, and lets the next run resume. Each method is safe to repeat after a fault."""

    def __init__(self, connections: TargetConnections, report: Report) -> None:
        self._connections = connections
        self._report = report
        self._name = IMPORTER_PREFIX + secrets.token_hex(8)
        self.group = ""  # the common prefix of the client names of imports that stand by for each other
        self.checkpoint = Checkpoint([], merges=True)
        self.saved = b""  # the checkpoint as the cluster has it; empty if it has none
        self.replays = False  # whether commands follow the snapshot
        self.needs_mode = False  # whether a key that expires too early is lost, because a later command only extends its TTL
        self.has_mode = False  # whether this import has turned on import mode
        self.must_unregister = False  # whether the cluster may have a checkpoint of this import
        self.has_written = False  # whether the target has keys that this import or its next run may replace

    @property
    def _loader(self) -> Loader:
        return self._connections.loader

    @property
    def _connection(self) -> Connection:
        return self._connections.current

    def join(self, group: str) -> None:
        """Take a client name in a group. `introduce` sends it."""
        self.group = f"{IMPORTER_PREFIX}{group}-"
        self._name = self.group + secrets.token_hex(8)

    def introduce(self) -> bool:
        """Prepare a connection. Return False if the checkpoint is gone."""
        self._loader.keeps_expired = self.replays
        if self.saved or self.group:
            call(self._connection, "CLIENT", "SETNAME", self._name)
        elif self._connections.is_tracked:
            # `earlier_checkpoints` may have named it, but an import without a checkpoint is another client for those that watch.
            self._connection.attempt("CLIENT", "SETNAME", "")
        if self.saved:
            self._loader.selected = None
            call(self._connection, "SELECT", CHECKPOINT_STORE)
            # A node that is cut off or outdated cannot read a raft store.
            if not call(self._connection, "HEXISTS", CHECKPOINT_KEY, self._name):
                return False
            self._loader.select(0)
        self.set_source("ON")
        return True

    def set_source(self, state: str) -> None:
        """Send CLIENT IMPORT-SOURCE, if this import has import mode."""
        if self.has_mode and self.is_mode_on():
            call(self._connection, "CLIENT", "IMPORT-SOURCE", state)

    def is_mode_on(self) -> bool:
        """Return whether the cluster is in import mode."""
        return bool(self._connection.attempt("CONFIG", "GET", "import-mode") == [b"import-mode", b"yes"])

    def was_mode_turned_off(self) -> bool:
        """Return True after CONFIG SET import-mode no. An unfinished import that needs no mode removes the override instead."""
        overrides = self._connection.attempt("HYPERCACHE.CONFIG", "LIST")
        check_available(self._connection, overrides)
        if not isinstance(overrides, list):
            return not self.is_mode_on()
        return (b"import-mode", b"no") in zip(overrides[::2], overrides[1::2], strict=True)

    def _reset_mode(self) -> bool:
        """End import mode without giving up the import. Return False if the target refuses that."""
        reply = self._connection.attempt("HYPERCACHE.CONFIG", "RESET", "import-mode")
        check_available(self._connection, reply)
        return not isinstance(reply, ReplyError)

    def require_mode(self) -> None:
        """Raise TransferError if this import's mode has been turned off."""
        if self.has_mode and not self.is_mode_on():
            self.has_written = False
            raise TransferError("import mode was turned off at the target, which gives up the import; the target keeps its keys")

    def watch_state(self) -> str:
        """Return the value of `IMPORT_WATCH`; `OFF` if the target lacks it."""
        reply = self._connection.attempt("CONFIG", "GET", IMPORT_WATCH)
        check_available(self._connection, reply)
        return reply[1].decode() if isinstance(reply, list) and reply else OFF

    def set_watch(self, state: str) -> None:
        """Change `IMPORT_WATCH` on all members, if the target has it."""
        command = ("HYPERCACHE.CONFIG", "RESET", IMPORT_WATCH) if state == OFF else ("CONFIG", "SET", IMPORT_WATCH, state)
        check_available(self._connection, self._connection.attempt(*command))

    def earlier_checkpoints(self) -> dict[str, Checkpoint]:
        """Return `checkpoints` once the leader's watchdog is not removing them. It cannot begin to until `register` has ended."""
        if not self._connections.is_tracked or not self._has_store():
            return {}
        self._connection.attempt("CLIENT", "SETNAME", self._name)
        self.require_ended([WATCHDOG_NAME])
        # The watchdog may have dropped the store meanwhile.
        return self.checkpoints()

    def checkpoints(self) -> dict[str, Checkpoint]:
        """Return the stored checkpoints, by client name."""
        if not self._connections.is_tracked or not self._has_store():
            return {}
        self._loader.select(CHECKPOINT_STORE)
        flat = call(self._connection, "HGETALL", CHECKPOINT_KEY)
        self._loader.select(0)
        return {name.decode(): msgspec.json.decode(each, type=Checkpoint) for name, each in zip(flat[::2], flat[1::2], strict=True)}

    def _has_store(self) -> bool:
        return CHECKPOINT_STORE.encode() in call(self._connection, "HYPERCACHE.STORE", "LIST")

    def of_source(self, found: dict[str, Checkpoint]) -> dict[str, Checkpoint]:
        """Return those of the checkpoints that have this import's source."""
        return {name: each for name, each in found.items() if not set(self.checkpoint.sources).isdisjoint(each.sources)}

    def importers(self) -> set[str]:
        """Return the client names of the other connected imports."""
        # The nodes' reports do not cover the clients of a proxy.
        here = re.findall(rf" name=({IMPORTER_PREFIX}\S+)", call(self._connection, "CLIENT", "LIST").decode(errors="replace"))
        return set(here).union(*(each.importers for each in self._connections.cluster_report().nodes)) - {self._name}

    def require_ended(self, importers: Iterable[str], *, waits: bool = True) -> None:
        """Raise ImportRunningError if one of the named imports is connected."""
        for name in importers:
            for is_last in attempts(_PREDECESSOR_SECONDS):
                if name not in self.importers():
                    break
                if is_last or not waits:
                    raise ImportRunningError(f"another import is running; stop it, or kill the target's client named {name}")

    def register(self, found: Iterable[str], replaced: Iterable[str]) -> bool:
        """Store the checkpoint, with import mode for a replay. Return False if an import that was not ``found`` came first."""
        if self.replays:
            try:
                call(self._connection, "CONFIG", "SET", "import-mode", "yes")
                self.has_mode = True
            except ConnectionLostError:
                raise
            except TransferError as error:
                self._refuse_if_mode_is_needed(str(error))
        if self._connections.is_tracked and (self.has_mode or not self.checkpoint.merges) and self._create_store():
            self.must_unregister = True
            call(self._connection, "CLIENT", "SETNAME", self._name)
            self._loader.select(CHECKPOINT_STORE)
            call(self._connection, "WATCH", CHECKPOINT_KEY)
            if {each.decode() for each in call(self._connection, "HKEYS", CHECKPOINT_KEY)} - {self._name, *found}:
                call(self._connection, "UNWATCH")
                return False
            encoded = msgspec.json.encode(self.checkpoint)
            call(self._connection, "MULTI")
            for name in replaced:
                call(self._connection, "HDEL", CHECKPOINT_KEY, name)
            call(self._connection, "HSET", CHECKPOINT_KEY, self._name, encoded)
            if call(self._connection, "EXEC") is None:
                return False
            self.saved = encoded
            if not self.has_mode and (found or not self.is_mode_on()):
                self._reset_mode()
        if not self.introduce():
            raise self.replaced()
        return True

    def _create_store(self) -> bool:
        """Return whether the store exists. Without it, import mode ends, because nothing would end it if this process is killed."""
        for _ in attempts(_CREATION_SECONDS):
            reply = self._connection.attempt("HYPERCACHE.STORE", "CREATE", CHECKPOINT_STORE, "LEVEL", "raft")
            if not isinstance(reply, ReplyError) or self._has_store():
                return True
        self._refuse_if_mode_is_needed(f"{self._connection.name} cannot create the store {CHECKPOINT_STORE}: {reply}")
        self._report.notes.append(f"the import has no checkpoint, because {self._connection.name} cannot create its store: {reply}")
        if self.has_mode:
            call(self._connection, "CONFIG", "SET", "import-mode", "no")
            self.has_mode = False
        return False

    def _refuse_if_mode_is_needed(self, cause: str) -> None:
        """Raise TransferError if a cluster could lose keys. For a target that is Redis, `Target.finish` reports the risk."""
        if self.needs_mode and self._connections.is_tracked:
            raise TransferError(f"--follow needs import mode, or keys could expire too early, but {cause}")

    def _encode(self) -> bytes:
        self.checkpoint.databases = sorted(self._loader.databases)
        self.checkpoint.omitted = dict(self._report.omitted)
        self.checkpoint.has_silent_node = bool(self._connections.silent)
        return msgspec.json.encode(self.checkpoint)

    def save(self) -> None:
        """Store the checkpoint, if the import is registered. Raises TransferError if another has replaced it."""
        if not self.saved:
            return
        self._loader.select(CHECKPOINT_STORE)
        if not call(self._connection, "HEXISTS", CHECKPOINT_KEY, self._name):
            raise self.replaced()
        if (encoded := self._encode()) != self.saved:
            call(self._connection, "HSET", CHECKPOINT_KEY, self._name, encoded)
            self.saved = encoded
        self._loader.select(0)

    def replaced(self) -> TransferError:
        """Give up the keys, and return the error for a checkpoint that is gone."""
        self.has_written = False
        return TransferError("the checkpoint was deleted, or another import has replaced this one")

    def leave(self) -> None:
        """Leave the checkpoint to the rest of the group. The name is removed first, so that the last one sees no other."""
        self.save()
        self.saved = b""
        call(self._connection, "CLIENT", "SETNAME", "")
        try:
            running = self.importers()
            owner = next(iter(self.of_source(self.checkpoints())), self._name)
            if owner in running or any(each.startswith(self.group) for each in running):
                self._report.notes.append("another import of this cluster continues")
            else:
                self._name = owner
                self.unregister()
        except ConnectionLostError:
            raise
        except TransferError:
            # Two that leave together may both drop the store.
            if self.is_mode_on():
                raise
        self.has_mode = self.must_unregister = False

    def _has_other_import(self) -> bool:
        """Return whether another import is running or can be resumed."""
        others = {name: each for name, each in self.checkpoints().items() if name != self._name}
        return any(each.positions for each in others.values()) or bool(others and others.keys() & self.importers())

    def suspend(self) -> None:
        """End import mode, and keep the checkpoint, so that the next run may replace the keys."""
        if not self._has_other_import() and not self._reset_mode():
            self.unregister()

    def unregister(self) -> None:
        """Remove the checkpoint, and end import mode unless another import needs it."""
        self.saved = b""
        if not (self.has_mode or self.must_unregister):
            return
        self._connection.attempt("CLIENT", "IMPORT-SOURCE", "OFF")
        if self._has_other_import():
            self._loader.select(CHECKPOINT_STORE)
            call(self._connection, "HDEL", CHECKPOINT_KEY, self._name)
            self._loader.select(0)
            if self.is_mode_on():
                self._report.notes.append("import mode stays on for another import; CONFIG SET import-mode no ends it")
        else:
            if self.has_mode:
                call(self._connection, "CONFIG", "SET", "import-mode", "no")
            if self._connections.is_tracked and self._has_store():
                self.set_watch(OFF)
                call(self._connection, "HYPERCACHE.STORE", "DROP", CHECKPOINT_STORE)
        self.has_mode = self.must_unregister = False
