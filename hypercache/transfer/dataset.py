"""Read access to the keys of a server, or of all primaries of a Redis Cluster."""

import math
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final

from hypercache.cluster_state.sharding import is_numbered
from hypercache.errors import TransferError
from hypercache.limits import KIB
from hypercache.slots import SLOTS, slot_of
from hypercache.transfer.backups.snapshot import store_name
from hypercache.transfer.connection import Connection, ReplyError, pack
from hypercache.transfer.fingerprints import Fingerprint, UnknownCommandError, read_fingerprint
from hypercache.values.rdb_modules import NO_CONVERTERS, Converters

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from hypercache.transfer.connection import Argument, Server

BATCH_COUNT: Final = 200
"""The number of keys that are read together."""

_PIPELINE_BYTES: Final = 32 * KIB
"""Commands of this size fit into the socket buffers, even if the server stops reading until its replies are received."""

_CHANGED: Final = ("WRONGTYPE", "NOGROUP", "ERR no such key")
_NO_STORE: Final = ("out of range", "not allowed in cluster mode")


@contextmanager
def open_dataset(server: Server, converters: Converters = NO_CONVERTERS) -> Iterator[Dataset]:
    """Connect to a server and, if it is in a Redis Cluster, to all primaries. Raises TransferError or ConfigurationError."""
    with ExitStack() as stack:
        first = stack.enter_context(Connection(server))
        if first.info("cluster").get("cluster_enabled") != "1":
            yield Dataset(first, [first] * SLOTS, converters)
            return
        connections = {first.address: first}

        def route() -> list[Connection]:
            by_slot = _primaries_of(first)
            for address in dict.fromkeys(by_slot.values()):
                if address not in connections:
                    connections[address] = stack.enter_context(Connection(server, address))
            return [connections[by_slot[slot]] for slot in range(SLOTS)]

        yield Dataset(first, route(), converters, route=route)


def _primaries_of(server: Connection) -> dict[int, tuple[str, int]]:
    """Return the address at which each slot of the selected store is read."""
    by_slot: dict[int, tuple[str, int]] = {}
    for low, high, (host, port, *_), *_ in server.call("CLUSTER", "SLOTS"):
        by_slot |= dict.fromkeys(range(low, high + 1), (host.decode() if host else server.address[0], port))
    if len(by_slot) < SLOTS:
        raise TransferError(f"{SLOTS - len(by_slot):,} slots of the cluster of {server.name} have no primary")
    return dict.fromkeys(by_slot, server.address) if _forwards(server, by_slot) else by_slot


def _forwards(server: Connection, by_slot: Mapping[int, tuple[str, int]]) -> bool:
    """Return whether a server answers for all primaries, as the plain port of 0.7.0 does. Its SCAN then has all keys."""
    info = server.info("server")
    if "hypercache_version" in info and info.get("redis_mode") == "cluster":
        # This port forwards only for a moment after a change of the ring, and never lists the keys of other nodes.
        return False
    keys = {by_slot[slot_of(key)]: key for key in (b"%d" % number for number in range(SLOTS))}
    return not any(isinstance(server.attempt("EXISTS", key), ReplyError) for key in keys.values())


class Dataset:
    """The keys of the selected store. ``first`` is the server that the user named. All methods raise TransferError.

    ``route`` returns ``by_slot`` for the store that ``first`` has selected: each store of HyperCache can have other primaries.
    """

    def __init__(
        self,
        first: Connection,
        by_slot: Sequence[Connection],
        converters: Converters = NO_CONVERTERS,
        *,
        route: Callable[[], Sequence[Connection]] | None = None,
    ) -> None:
        self._converters = converters
        self._route = route
        self.first = first
        self._by_slot = by_slot
        self._primaries = list(dict.fromkeys(by_slot))
        self._has_store = True
        self._unknown: set[Argument] = set()  # the commands that the server lacks

    def named_stores(self) -> set[str] | None:
        """Return the names of HyperCache's named stores; None for another server, or if the user may not list them."""
        names = self.first.attempt("HYPERCACHE.STORE", "LIST")
        return None if isinstance(names, ReplyError) else {name for name in map(bytes.decode, names) if not is_numbered(name)}

    def selected_store(self) -> str | None:
        """Return the name of the store that HyperCache has selected; None if it lacks the database."""
        return store_name(self._primaries[0]) if self._has_store else None

    def select(self, store: int | str | None) -> bool:
        """Select a store. Returns False for None or a database number that the server lacks, which then counts as empty."""
        self._has_store = store is not None and _select(self.first, store)
        if store is not None and self._has_store:
            self._by_slot = self._by_slot if self._route is None else self._route()
            self._primaries = list(dict.fromkeys(self._by_slot))
            self._has_store = all(_select(each, store) for each in self._primaries if each is not self.first)
        return self._has_store

    def keys(self, pattern: bytes, sample: int) -> Iterator[list[bytes]]:
        """Yield the keys that match a pattern in batches, or about ``sample`` random keys unless that is 0."""
        sizes = {server: server.call("DBSIZE") for server in self._primaries if self._has_store}
        total = sum(sizes.values())
        for server, size in sizes.items():
            if 0 < sample < total:
                yield from _random_keys(server, math.ceil(sample * size / total))
            elif size:
                yield from _scan(server, pattern)

    def missing(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return those of the keys that do not exist."""
        if not self._has_store:
            return list(keys)
        return [key for key, exists in self._run({key: ("EXISTS", key) for key in keys}) if exists != 1]

    def fingerprints(self, keys: Sequence[bytes]) -> dict[bytes, Fingerprint]:
        """Read keys. One that is deleted or changes its type meanwhile counts as missing."""
        found = dict.fromkeys(keys, Fingerprint())
        readers = {key: read_fingerprint(key, self._converters) for key in keys if self._has_store}
        commands = {key: next(reader) for key, reader in readers.items()}
        while commands:
            sent, commands = commands, {}
            for key, reply in self._run(sent):
                try:
                    if isinstance(reply, UnknownCommandError):
                        commands[key] = readers[key].throw(reply)
                    elif not isinstance(reply, ReplyError):
                        commands[key] = readers[key].send(reply)
                except StopIteration as end:
                    found[key] = end.value
                except UnknownCommandError as error:
                    raise TransferError(f"{self.first.name} lacks the command {error}") from None
        return found

    def _run(self, commands: Mapping[bytes, tuple[Argument, ...]]) -> Iterator[tuple[bytes, Any]]:
        """Run one command for each key on its primary, and yield the keys with the replies."""
        by_server: dict[Connection, list[bytes]] = {}
        for key, command in commands.items():
            if command[0] in self._unknown:
                yield key, UnknownCommandError(command[0])
            else:
                by_server.setdefault(self._by_slot[slot_of(key)], []).append(key)
        for server, keys in by_server.items():
            for key, reply in zip(keys, _pipeline(server, [pack(*commands[key]) for key in keys]), strict=True):
                yield key, self._expected_error(server, commands[key][0], reply) if isinstance(reply, ReplyError) else reply

    def _expected_error(self, server: Connection, name: Argument, reply: ReplyError) -> Exception:
        line = str(reply)
        if line.startswith(_CHANGED):
            return reply
        if line.startswith("ERR unknown command"):
            self._unknown.add(name)
            return UnknownCommandError(name)
        if line.startswith(("MOVED", "ASK")):
            raise TransferError(f"slots of {server.name} are moving, so keys could be missed; compare again afterwards")
        raise TransferError(f"{server.name} refused {name!s}: {line}")


def _select(server: Connection, store: int | str) -> bool:
    reply = server.attempt("SELECT", store)
    if isinstance(reply, ReplyError) and not (isinstance(store, int) and any(each in str(reply) for each in _NO_STORE)):
        raise TransferError(f"{server.name} refused SELECT {store}: {reply}")
    return not isinstance(reply, ReplyError)


def _pipeline(server: Connection, commands: Sequence[bytes]) -> Iterator[Any]:
    start = size = 0
    for end, command in enumerate(commands, 1):
        size += len(command)
        if end == len(commands) or size + len(commands[end]) > _PIPELINE_BYTES:
            server.send(b"".join(commands[start:end]))
            yield from server.replies(end - start)
            start, size = end, 0


def _scan(server: Connection, pattern: bytes) -> Iterator[list[bytes]]:
    cursor = None
    while cursor != b"0":
        cursor, keys = server.call("SCAN", cursor or 0, "MATCH", pattern, "COUNT", BATCH_COUNT)
        for start in range(0, len(keys), BATCH_COUNT):
            yield keys[start : start + BATCH_COUNT]


def _random_keys(server: Connection, count: int) -> Iterator[list[bytes]]:
    for left in range(count, 0, -BATCH_COUNT):
        keys = set(_pipeline(server, [pack("RANDOMKEY")] * min(left, BATCH_COUNT))) - {None}
        if refusal := next((each for each in keys if isinstance(each, ReplyError)), None):
            raise TransferError(f"{server.name} refused RANDOMKEY: {refusal}")
        yield list(keys)
