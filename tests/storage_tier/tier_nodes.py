"""Cache node with its full storage tier wiring, connected to socketless storage nodes."""

import random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from hypercache.changes.dispatcher import Changes
from hypercache.config import load_settings
from hypercache.resp.execution.executor import OUT_OF_MEMORY
from hypercache.resp.execution.local_run import run_here
from hypercache.resp.replies import OK, error
from hypercache.roles.wiring.storage_tier import StorageTier
from hypercache.slots import SLOTS
from hypercache.store import Keyspace, built_in_policies
from hypercache.wire import NodeType
from tests.storage_tier.nodes import COMMANDS, NOW_MS

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from hypercache.resp.table import Command
    from hypercache.store import Store
    from tests.storage_tier.nodes import StorageNode, ThreadlessReactor


class TierNode:
    """Cache node that stores all slots and serves those assigned to it."""

    def __init__(self, directory: Path, reactor: ThreadlessReactor, *overrides: str, origin: int = 1 << 60) -> None:
        self.reactor = reactor
        settings = load_settings("", [f"node.data_dir={directory}", "storage.batch=10", "storage.timeout=2", *overrides])
        self.keyspace = Keyspace(
            origin=origin,
            rng=random.Random(1),
            maxmemory=settings.memory.maxmemory,
            policy=built_in_policies()[settings.memory.policy],
        )
        self.keyspace.advance(NOW_MS)
        self.changes = Changes(self.keyspace, reactor)
        self.links: dict[int, Any] = {}
        self.state = SimpleNamespace(members={})
        state: Any = self.state
        self.tier = StorageTier(settings, self.keyspace, self.changes, state=lambda: state, link_to=self._link_to, reactor=reactor)
        self.own(0)
        self.tier.start()

    def _link_to(self, node_id: int) -> Any:
        return self.links.get(node_id)

    @property
    def store(self) -> Store:
        store = self.keyspace.by_name("default")
        assert store is not None
        return store

    def own(self, every: int) -> None:
        """Serve all slots, or none."""
        owned = bytearray(bytes([every]) * SLOTS)
        self.keyspace.own_slots(lambda store: owned)
        self.tier.owned_changed()

    def know(self, node_id: int, storage: StorageNode, since: int = 1) -> None:
        """Add a reachable storage node to the membership."""
        self.state.members[node_id] = SimpleNamespace(node_id=node_id, node_type=NodeType.STORAGE, since_index=since)
        self.links[node_id] = storage.link(node_id)

    def run(self, *requests: list[bytes], until: float = 0.0) -> list[bytes]:
        """Run a pipeline of SETs and GETs. Return the list that receives the replies, now or later."""
        answers: list[bytes] = []
        entries = [COMMANDS[request[0].decode()] for request in requests]
        replies = run_here(self.store, entries, requests, self._call, answers.extend, until=until)
        answers += replies or []
        return answers

    def replies(self, *requests: list[bytes]) -> list[bytes]:
        """Run a pipeline of commands and wait for the replies."""
        told = self.run(*requests)
        self.until(lambda: told)
        return told

    def _call(self, entry: Command, request: list[bytes]) -> bytes:
        if entry.name == "get":
            return self.store.get(request[1]) or b""
        if not self.keyspace.has_room(self.store):
            return error(OUT_OF_MEMORY)
        self.store.put(request[1], request[2])
        return OK

    def put(self, key: bytes, value: bytes) -> list[bytes]:
        """Set a key. Return the list that receives the reply, now or later."""
        return self.run([b"set", key, value])

    def delete(self, key: bytes) -> None:
        self.store.delete(key)
        self.tier.queue.catch_up()

    def get(self, key: bytes) -> bytes | str | None:
        """Return the value that a client would read, or its error line."""
        answers: list[str | None] = []
        self.store.pin([key])
        if not self.tier.read_through.prepare(self.store, [COMMANDS["get"]], [[b"get", key]], answers.append):
            answers.append(None)
        self.until(lambda: answers)
        self.store.unpin([key])
        return answers[0] if answers[0] is not None else self.store.get(key)

    def until(self, condition: Callable[[], object], seconds: float = 60.0) -> None:
        for _ in range(int(seconds * 100)):
            if condition():
                return
            self.reactor.settle(self.tier.queue._thread)
            self.reactor.turn(0.01)
        raise AssertionError("it did not come true")

    def is_in_sync(self) -> bool:
        queue, filling = self.tier.queue, self.tier.backfill
        return not (queue.pending or queue._buffered or filling.unsettled or filling.unfilled or self.tier.warm_up.running)

    def level(self) -> None:
        # Membership is polled periodically.
        self.reactor.turn(0.6)
        self.until(self.is_in_sync)

    def stop(self) -> None:
        stopped: list[Any] = []
        self.tier.stop().addBoth(stopped.append)
        self.until(lambda: stopped)
