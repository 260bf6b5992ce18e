"""A plug-in whose commands run any function, and a store of each level."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, cached_property
from typing import Any

import hiredis
import pytest

from hypercache.plugin_loader import Plugins
from hypercache.plugin_loader.commands import checked_command
from hypercache.resp import built_in_commands
from hypercache.resp.replies import OK
from hypercache.resp.table import command
from hypercache.values import ValueType, encoded, register, registry
from tests.harness.simulated import SimulatedClient, SimulatedCluster
from tests.raft_stores.raft_log import RaftNode

LEVELS = ("async", "quorum", "raft")
CODE = 203

Action = Callable[[Any, bytes], object]
_actions: list[Action] = []


class Tally:
    def __init__(self, data: bytes) -> None:
        self.data = data


def _run(session: Any, args: list[bytes]) -> bytes:
    _actions[int(args[3])](session, args[1])
    return OK


def _run_in_steps(session: Any, args: list[bytes]) -> Any:
    yield
    _run(session, args)
    yield
    return OK


COMMANDS = tuple(
    command(f"careless.{name}", 4, flags, keys=(1, 2, 1), group="careless")(function)
    for name, flags, function in (("write", "write", _run), ("read", "readonly", _run), ("generator", "write", _run_in_steps))
)
TABLE = built_in_commands().extended(map(checked_command, COMMANDS))


def request_for(action: Action, key: bytes, name: str = "write") -> tuple[bytes, ...]:
    """Return a command that calls ``action(session, key)``. It also declares the key with the suffix 2."""
    _actions.append(action)
    return f"careless.{name}".encode(), key, key + b"2", b"%d" % (len(_actions) - 1)


class Level:
    """One store with three copies. It starts on first use, because its scripts must run in the greenlet that created it."""

    def ask(self, *request: Any) -> Any:
        raise NotImplementedError

    def copies(self) -> list[Any]:
        """Return the store of each node, after replication."""
        raise NotImplementedError

    def run(self, action: Action, key: bytes, name: str = "write") -> Any:
        return self.ask(*request_for(action, key, name))

    def held(self, key: bytes) -> Any:
        """Return the serialized value and the deadline that all nodes must have, or None for a missing key."""
        found = {(value := store.peek(key)) and (bytes(encoded(value)), store.deadline(key)) for store in self.copies()}
        assert len(found) == 1, "the nodes differ"
        return found.pop()


class _Replicated(Level):
    def __init__(self, cluster: Callable[[], SimulatedCluster], name: str) -> None:
        self._cluster, self._name = cluster, name

    @cached_property
    def _client(self) -> SimulatedClient:
        return self._cluster().client(1, self._name)

    def ask(self, *request: Any) -> Any:
        return self._client.ask(*request)

    def copies(self) -> list[Any]:
        self._cluster().run(0.02)
        return [self._cluster().node(number).keyspace.named(self._name) for number in (1, 2, 3)]


class _Logged(Level):
    @cached_property
    def _node(self) -> RaftNode:
        node = RaftNode(others=2)
        node.client.server.table = TABLE
        node.client.connect()
        node.create()
        node.run("SELECT", "accounts")
        return node

    def ask(self, *request: Any) -> Any:
        reader = hiredis.Reader()
        reader.feed(self._node.run(*request))
        return reader.gets()

    def copies(self) -> list[Any]:
        assert len({machine.stores.digest() for machine in self._node.log.machines}) == 1, "the members differ"
        return [self._node.store()]


def _start() -> SimulatedCluster:
    cluster = SimulatedCluster(3, plugins=Plugins(commands=COMMANDS))
    # An exception in a command would end the simulation.
    cluster.world.command_failed = lambda *_: None  # type: ignore[method-assign, assignment]
    for level in LEVELS[:2]:
        assert cluster.ask_and_run(1, b"HYPERCACHE.STORE", b"CREATE", level.encode(), b"LEVEL", level.encode()) == b"OK"
    cluster.run(3)
    return cluster


@contextmanager
def levels() -> Iterator[dict[str, Level]]:
    with pytest.MonkeyPatch.context() as patch:
        for table, key in ((registry._by_code, CODE), (registry._by_class, Tally)):
            # This removes the registration afterwards.
            patch.setitem(table, key, None)  # type: ignore[misc]
            del table[key]  # type: ignore[arg-type]
        register(
            ValueType(
                "tally", CODE, Tally, lambda each: each.data, Tally, lambda each: Tally(each.data), lambda _: 48, lambda *_: "raw"
            )
        )
        cluster = cache(_start)
        yield {"async": _Replicated(cluster, "async"), "quorum": _Replicated(cluster, "quorum"), "raft": _Logged()}
