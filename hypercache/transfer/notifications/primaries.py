"""The primaries of the source, each with a subscription."""

from collections import Counter
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final

from hypercache.errors import TransferError
from hypercache.slots import SLOTS, slot_of
from hypercache.transfer.connection import Connection, ConnectionLostError, ReplyError, parse_info
from hypercache.transfer.dataset import Dataset
from hypercache.transfer.notifications.activity import Activity, key_counts
from hypercache.transfer.notifications.subscription import NotificationsLostError, StaleKeys, Subscription
from hypercache.transfer.psync.source import cluster_nodes
from hypercache.transfer.retry import call, check_available
from hypercache.transfer.scan import DeadlineReader, scan_keys

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from hypercache.client.servers import Address
    from hypercache.transfer.connection import Server
    from hypercache.transfer.notifications.subscription import DatabaseKey

_Layout = frozenset[tuple[bytes, ...]]
_ALL_SLOTS: Final = f"0-{SLOTS - 1}"


class SlotsMovingError(NotificationsLostError):
    """The primaries of a Redis Cluster are moving slots, or do not yet agree on their owners."""


class Primary:
    """A server whose keys are copied. ``slots`` is empty if it is not in a cluster."""

    def __init__(self, connection: Connection, slots: str, subscription: Subscription) -> None:
        self.connection = connection
        self.slots = slots
        self.subscription = subscription
        self.deadlines = DeadlineReader(connection)
        self.activity = Activity(connection, subscription)
        self._selected = 0

    @property
    def history(self) -> set[str]:
        """The ids of its data, as in `Source.history`, and the id of the primary that it has replaced."""
        info = self.activity.info
        # A server that has never been a replica has its second id from an RDB file, which may be old.
        was_replica = info.get("total_net_repl_input_bytes") != "0"
        fields = ("run_id", "master_replid", *(["master_replid2"] if was_replica else []))
        return {info[each] for each in fields if info.get(each, "").strip("0")}

    def key_counts(self) -> Counter[int]:
        """Read the number of keys by database."""
        return key_counts(parse_info(call(self.connection, "INFO", "keyspace")))

    def select(self, database: int) -> None:
        """Select a database. A server with only database 0 may refuse SELECT."""
        if database != self._selected:
            call(self.connection, "SELECT", database)
            self._selected = database


class Primaries:
    """Finds the primaries through any node, and subscribes to their changes. Call `close` when done, also after a failure."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._resources = ExitStack()
        self._by_slot: list[Primary] = []
        self.all: list[Primary] = []
        self.addresses: list[Address] = []  # of all known nodes
        self.layout: _Layout = frozenset()  # the id, the epoch and the slots of each primary of a cluster
        self.stale = StaleKeys()

    def subscribe(self, address: Address | None, kinds: Sequence[str]) -> None:
        """Connect. Raises SlotsMovingError, ConnectionLostError, or TransferError if a necessary command is refused."""
        with Connection(self._server, address) as node:
            found = self._find(node)
        by_slot: dict[int, Primary] = {}
        for primary_address, slots in found:
            connection = self._open(primary_address)
            _require_reads(connection)
            # Otherwise each read would protect its key from eviction.
            connection.attempt("CLIENT", "NO-TOUCH", "ON")
            self.all.append(Primary(connection, slots, self._subscribe(primary_address, kinds)))
            for first, _, last in (each.partition("-") for each in (slots or _ALL_SLOTS).split() if "[" not in each):
                by_slot |= dict.fromkeys(range(int(first), int(last or first) + 1), self.all[-1])
        if any("[" in each.slots for each in self.all) or not self._has_layout():
            raise SlotsMovingError("slots of the source are moving; finish the resharding first")
        if len(by_slot) < SLOTS:
            raise NotificationsLostError(f"{SLOTS - len(by_slot):,} slots of the source have no primary")
        self._by_slot = [by_slot[slot] for slot in range(SLOTS)]

    def close(self) -> None:
        """Close all connections."""
        self._resources.close()

    def poll(self) -> None:
        """Wait for the notifications of all changes so far. Raises the errors of `Activity.poll`."""
        if not self._has_layout():
            raise NotificationsLostError("the source has moved slots or had a failover")
        for each in self.all:
            each.activity.poll()

    def key_counts(self) -> Counter[int]:
        """Read the number of keys by database, of all primaries together."""
        return sum((each.key_counts() for each in self.all), Counter())

    def by_owner(self, keys: Iterable[bytes]) -> dict[Primary, list[bytes]]:
        """Group keys by their primary."""
        if len(self.all) == 1:
            return {self.all[0]: list(keys)}
        groups: dict[Primary, list[bytes]] = {}
        for key in keys:
            groups.setdefault(self._by_slot[slot_of(key)], []).append(key)
        return groups

    def scan(self) -> Iterator[list[DatabaseKey]]:
        """Yield all keys in batches. The connections may be used in between."""
        for primary in self.all:
            for database in primary.key_counts():
                primary.select(database)
                for keys in scan_keys(primary.connection):
                    yield [(database, key) for key in keys]
                    primary.select(database)

    def dataset(self, resources: ExitStack) -> Dataset:
        """Return the source for a comparison, on connections of its own that ``resources`` closes."""
        own = {each: resources.enter_context(Connection(self._server, each.connection.address)) for each in self.all}
        for each in own.values():
            each.attempt("CLIENT", "NO-TOUCH", "ON")
        return Dataset(own[self.all[0]], [own[each] for each in self._by_slot])

    def _open(self, address: Address) -> Connection:
        return self._resources.enter_context(Connection(self._server, address))

    def _subscribe(self, address: Address, kinds: Sequence[str]) -> Subscription:
        with ExitStack() as on_failure:
            subscription = Subscription(on_failure.enter_context(Connection(self._server, address)), kinds, self.stale)
            on_failure.pop_all()
        self._resources.callback(subscription.close)
        return subscription

    def _find(self, node: Connection) -> list[tuple[Address, str]]:
        """Return the address and the slots of each primary."""
        if node.info("cluster").get("cluster_enabled") == "1":
            self.layout, nodes = _layout(node), cluster_nodes(node)
            self.addresses = [each.address for each in nodes]
            return sorted((each.address, each.slots) for each in nodes if each.slots)
        self.addresses = [node.address]
        info = node.info("replication")
        if info.get("role") == "slave":
            # A replica lags, and sends no event when it loads a snapshot.
            self.addresses.append((info["master_host"], int(info["master_port"])))
            try:
                with Connection(self._server, self.addresses[-1]) as primary:
                    problem = f"so is {primary.name}" if primary.info("replication").get("role") == "slave" else ""
            except ConnectionLostError as error:
                problem = str(error)
            if problem:
                raise NotificationsLostError(f"{node.name} is a replica, and {problem}; give the primary as --from")
        return [(self.addresses[-1], "")]

    def _has_layout(self) -> bool:
        return all(_layout(each.connection) == self.layout for each in self.all if each.slots)


def _layout(node: Connection) -> _Layout:
    """The epoch reveals a slot that has moved away and back. A node lists the slots that are migrating only for itself."""
    lines = (line.split() for line in call(node, "CLUSTER", "NODES").splitlines())
    return frozenset((fields[0], fields[6], *fields[8:]) for fields in lines if fields[8:])


def _require_reads(server: Connection) -> None:
    for command in (("DUMP", ""), ("PTTL", ""), ("SCAN", 0, "COUNT", 1), ("INFO", "keyspace")):
        reply = server.attempt(*command)
        check_available(server, reply)
        if isinstance(reply, ReplyError) and not str(reply).startswith(("MOVED", "ASK")):
            raise TransferError(f"{server.name} refused {command[0]}, which the import requires: {reply}")
