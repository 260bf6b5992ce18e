"""Simulated clusters with blocking plug-in commands, and the ways by which a client can reach a key."""

from typing import TYPE_CHECKING, Any

from hypercache.plugin_loader import Plugins
from hypercache.plugin_loader.commands import checked_command
from hypercache.resp.arguments import parse_int
from hypercache.resp.blocking import until_changed
from hypercache.resp.commands.types.strings import read
from hypercache.resp.replies import OK, integer, nil
from hypercache.resp.table import command
from hypercache.slots import slot_of
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from hypercache.resp.session import Session
    from tests.harness.simulated import SimulatedClient

SETTLE_SECONDS = 0.04
"""Enough for a few round trips, and less than any timer of the wait queues."""


@command("plug.take", 4, "write", keys=(1, 1, 1), group="plug", blocks=until_changed(3))
def take(session: Session, args: list[bytes]) -> bytes:
    """PLUG.TAKE key amount timeout: subtract from a number in a string."""
    left = parse_int(read(session, args[1]) or b"0") - parse_int(args[2])
    if left < 0:
        return nil(session.resp)
    session.store.replace(args[1], b"%d" % left)
    return integer(left)


@command("plug.lock", 4, "write", keys=(1, 1, 1), group="plug", blocks=until_changed(-1, group=lambda request: None))
def lock(session: Session, args: list[bytes]) -> bytes:
    """PLUG.LOCK key owner timeout: create a key."""
    if session.store.get(args[1]) is not None:
        return nil(session.resp)
    session.store.put(args[1], args[2])
    return OK


@command("plug.exists", -3, "readonly", keys=(2, -1, 1), group="plug", blocks=until_changed(1, empty=integer(0)))
def exists(session: Session, args: list[bytes]) -> bytes:
    """PLUG.EXISTS timeout key [key …]: count the keys that exist."""
    return integer(sum(session.store.get(key) is not None for key in args[2:]))


COMMANDS = tuple(map(checked_command, (take, lock, exists)))
ROUTES = [
    "one node",
    *(f"{store} {via}" for store in ("sharded", "unsharded", "quorum", "raft") for via in ("primary", "node", "proxy")),
]


class Route:
    """A cluster, in which `block` connects clients by one of `ROUTES`. All keys start with `tag`."""

    def __init__(self, name: str, *more: Any) -> None:
        self.kind, via = name.split()
        plugins = Plugins(commands=(*COMMANDS, *map(checked_command, more)))
        self.cluster = cluster = SimulatedCluster(1 if name == "one node" else 3, plugins=plugins)
        self.store = self.kind if self.kind in ("quorum", "raft") else None
        self.tag = "{%s}" % cluster.key_of(1).decode()  # noqa: UP031
        self.primary = 1
        if self.store is not None:
            assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", self.kind, "LEVEL", self.kind, *self._sharding()) == b"OK"
            cluster.run(3 if self.kind == "quorum" else 0.1)
        elif self.kind != "one":
            cluster.set_sharding("off" if self.kind == "unsharded" else "on")
        if self.kind in ("quorum", "unsharded"):
            store = cluster.node(1).keyspace.named(self.store or "default")
            self.primary = cluster.node(1).server.router.primaries(store)[slot_of(self.tag.encode())]
        self.is_local = via == "primary" or name == "one node"
        self.via = self.primary if self.is_local else cluster.add_proxy() if via == "proxy" else self.primary % 3 + 1
        self.writer = cluster.client(self.primary, self.store)

    def _sharding(self) -> tuple[str, ...]:
        return ("SHARDING", "on") if self.kind == "quorum" else ()

    def words(self, line: str) -> list[str]:
        """Split a command, in which keys start with ``@``."""
        return line.replace("@", self.tag).split()

    def ask(self, line: str) -> Any:
        """Run a command at the primary, and let the waiters be served."""
        reply = self.writer.ask(*self.words(line))
        self.cluster.run(SETTLE_SECONDS)
        return reply

    def connect(self, via: int = 0) -> SimulatedClient:
        return self.cluster.client(via or self.via, self.store)

    def block(self, *lines: str, via: int = 0) -> list[SimulatedClient]:
        """Send each command on a new connection, one after the other."""
        clients = [self.connect(via) for _ in lines]
        for client, line in zip(clients, lines, strict=True):
            client.send(*self.words(line))
            self.cluster.run(0.005)
        self.cluster.run(SETTLE_SECONDS)
        assert not served(clients)
        return clients


def served(clients: list[SimulatedClient]) -> list[int]:
    """Return the indexes of the clients that have a reply."""
    return [number for number, client in enumerate(clients) if client.replies]
