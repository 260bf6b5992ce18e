"""The cases of the `pauses` benchmark: each kind of data, in each shape, is crossed with each kind of work.

Valkey's counterpart of a backup is BGSAVE, and that of a join or a copy to a standby is a full copy to a replica.
``snapshot-write`` writes to the large value or to 10 % of the keys. In ``peer-restart-write``, the replica misses writes to 9 %.
"""

import socket
import ssl
import time
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
import redis

from benchmarks.cases import LARGE, RANDOM, REPEATED, SMALL
from benchmarks.pause_systems import wait_until
from hypercache.resp.replies import bulks

if TYPE_CHECKING:
    from collections.abc import Callable

    from benchmarks.pause_systems import Ours, System

_IDLE_SECONDS: Final = 1.0
_MONITORING_COUNT: Final = 10
_HANDSHAKES_COUNT: Final = 500
_LOGINS_COUNT: Final = 1000
_LOGIN_SECONDS: Final = 5
_READ_BYTES: Final = 1 << 16
_SWAPPED_SHARE: Final = 5
_BACKLOG_SHARE: Final = 11
"""At the default size, the writes that a replica has missed nearly fill its outbox."""

_LIBRARY: Final = "#!lua name=slow\nfor i = 1, 5e6 do end redis.register_function('slow', function() return 1 end)"


class Kind(msgspec.Struct, frozen=True):
    """A type of value.

    Attributes:
        add: the request that adds MEMBER to KEY.
        whole: returns the command that creates the large value of a size, if adding its members would be too slow.
        schema: the arguments of FT.CREATE, if the type can be indexed.
        has_peer: whether Valkey has the type without a module.
        is_restored: whether its large value is built only once per run, because that is slow, and then restored.
    """

    add: str
    whole: Callable[[int], tuple[object, ...]] | None = None
    schema: str = ""
    has_peer: bool = True
    is_restored: bool = False


KINDS: Final = {
    "string": Kind("APPEND KEY MEMBER"),
    "hash": Kind("HSET KEY MEMBER VALUE number MEMBER", schema="ON HASH SCHEMA number NUMERIC"),
    "field-ttls": Kind("HSETEX KEY EX 36000 FIELDS 1 MEMBER VALUE"),
    "list": Kind("RPUSH KEY MEMBER"),
    "set": Kind("SADD KEY m:MEMBER"),
    "sorted-set": Kind("ZADD KEY MEMBER MEMBER"),
    "stream": Kind("XADD KEY * field MEMBER"),
    "document": Kind(
        'JSON.SET KEY $ {"tag":"MEMBER"}',
        lambda size: ("JSON.SET", LARGE, "$", msgspec.json.encode({"tag": "a", "items": list(range(size))})),
        "ON JSON SCHEMA $.tag AS tag TAG",
        has_peer=False,
    ),
    "bloom": Kind("BF.ADD KEY MEMBER", has_peer=False, is_restored=True),
}


class Data(msgspec.Struct, frozen=True):
    """``size`` small keys with one member each, or one large value with ``size`` members."""

    kind: str
    shape: str
    size: int

    @property
    def keys(self) -> int:
        """The number of keys."""
        return self.size if self.shape == SMALL else 1

    @property
    def key(self) -> str:
        """The key in a request of `benchmarks.load`."""
        return RANDOM if self.shape == SMALL else LARGE

    def create(self, system: System, dumps: dict[Data, bytes]) -> None:
        """Replace all keys, and empty the log. ``dumps`` keeps the large values that are restored."""
        system.ask("FLUSHALL")
        system.save("BGREWRITEAOF")
        whole = KINDS[self.kind].whole
        if whole and self.shape == LARGE:
            system.ask(*whole(self.size))
        elif self in dumps:
            system.ask("RESTORE", LARGE, 0, dumps[self])
        elif self.size:
            self.add(system, self.size)
            if KINDS[self.kind].is_restored and self.shape == LARGE:
                dumps[self] = system.ask("DUMP", LARGE)

    def add(self, system: System, count: int) -> None:
        """Write to ``count`` keys or members."""
        request = KINDS[self.kind].add.replace("KEY", self.key).replace("MEMBER", REPEATED)
        system.send(request if self.shape == SMALL else request.replace(REPEATED, RANDOM, 1), count)


class Work(msgspec.Struct, frozen=True):
    """Something that happens while the client waits.

    Attributes:
        run: does it, and returns when it has finished.
        before: prepares it, and is not measured.
        applies: whether it is crossed with some data. None if it runs once, without keys.
        share: divides the size.
        nodes_min: the number of nodes that it needs.
        tokens: whether the nodes accept tokens, and write an audit log.
        has_peer: whether Valkey has a counterpart. If not, `run` gets only HyperCache.
        changes_data: whether the data must be created again afterwards.
        changes_servers: whether the servers must be replaced afterwards.
    """

    run: Callable[[Any, Data], object]
    before: Callable[[System, Data], object] | None = None
    applies: Callable[[Data], object] | None = lambda _: True
    share: int = 1
    nodes_min: int = 1
    tls: bool = False
    tokens: bool = False
    has_peer: bool = True
    changes_data: bool = False
    changes_servers: bool = False


def _save_and_write(system: System, data: Data) -> None:
    system.save(meanwhile=partial(data.add, system, max(1, data.keys // 10)))


def _restart_and_write(system: System, data: Data) -> None:
    system.restart_replica(partial(data.add, system, max(1, data.size // _BACKLOG_SHARE)))


def _rename(system: System, _: Data) -> None:
    system.ask("RENAME", LARGE, "renamed")
    system.rest()
    system.ask("RENAME", "renamed", LARGE)


def _set_deadline(system: System, data: Data) -> None:
    _expire_together(system, f"PEXPIREAT {data.key} DEADLINE", data.keys)


def _set_field_deadline(system: System, data: Data) -> None:
    system.ask("HSET", LARGE, "lasting", "value")
    _expire_together(system, f"HPEXPIREAT {LARGE} DEADLINE FIELDS 1 {RANDOM}", data.size)


def _expire_together(system: System, request: str, count: int) -> None:
    """Give ``count`` keys or fields the same DEADLINE. A first pass shows how long that takes."""
    began = time.time()
    system.send(request.replace("DEADLINE", str(int((began + 36000) * 1000))), count)
    system.prepare()
    system.send(request.replace("DEADLINE", str(int((time.time() + 1.5 * (time.time() - began) + 1) * 1000))), count)


def _wait_for_field_expiry(system: System, _: Data) -> None:
    wait_until(lambda: system.ask("HLEN", LARGE) == 1, "the expiry")


def _wait_until_empty(system: System, _: Data) -> None:
    wait_until(lambda: not system.info("keyspace").get("db0"), "the expiry")


def _evict(system: System, _: Data) -> None:
    """Lower the limit by half of the data, and write a key so that it is enforced."""

    def has_evicted() -> bool:
        memory = system.info("memory")
        system.ask("CONFIG", "SET", "maxmemory", memory["used_memory"] - memory["used_memory_dataset"] // 2)
        # With little data, what is left may be above the limit.
        with suppress(redis.OutOfMemoryError):
            system.ask("SET trigger 1")
        return bool(system.info("stats")["evicted_keys"] > evicted)

    evicted = system.info("stats")["evicted_keys"]
    system.ask("CONFIG SET maxmemory-policy allkeys-lru")
    wait_until(has_evicted, "the eviction")
    system.rest()
    system.ask("CONFIG SET maxmemory 0")


def _index(system: System, data: Data) -> None:
    system.ask(f"FT.CREATE index {KINDS[data.kind].schema}")
    wait_until(lambda: not (info := system.ask("FT.INFO index"))[info.index(b"indexing") + 1], "the end of indexing")
    system.ask("FT.DROPINDEX index")


def _monitor(system: System, _: Data) -> None:
    for _round in range(_MONITORING_COUNT):
        system.monitor()


def _storm(system: System, _: Data) -> None:
    """Begin many TLS handshakes at once, and then complete them."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    buffers = [(ssl.MemoryBIO(), ssl.MemoryBIO()) for _ in range(_HANDSHAKES_COUNT)]
    sessions = [context.wrap_bio(*each) for each in buffers]
    for session in sessions:
        _shake(session)
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_connection(("127.0.0.1", system.servers[0].port), 60)) for _ in sessions]
        for connection, (_incoming, outgoing) in zip(sockets, buffers, strict=True):
            connection.sendall(outgoing.read())
        for connection, session, (incoming, outgoing) in zip(sockets, sessions, buffers, strict=True):
            while not _shake(session):
                connection.sendall(outgoing.read())
                if not incoming.write(connection.recv(_READ_BYTES)):
                    raise SystemExit("the server closed a connection during the handshake")
            connection.sendall(outgoing.read())


def _shake(session: ssl.SSLObject) -> bool:
    with suppress(ssl.SSLWantReadError):
        session.do_handshake()
        return True
    return False


def _log_in(system: Ours, _: Data, *, renews: bool = False) -> None:
    """Send an AUTH with a token on many connections at once, and wait until the token's expiry has closed them."""
    system.ask("ACL SETUSER service on")
    with ExitStack() as stack:
        address = "127.0.0.1", system.servers[0].port
        sockets = [stack.enter_context(socket.create_connection(address, 60)) for _number in range(_LOGINS_COUNT)]
        for _round in range(1 + renews):
            request = bulks([b"AUTH", system.token("service", _LOGIN_SECONDS).encode()])
            for connection in sockets:
                connection.sendall(request)
            if any(connection.recv(_READ_BYTES) != b"+OK\r\n" for connection in sockets):
                raise SystemExit("a login has failed")
        if any(connection.recv(_READ_BYTES) for connection in sockets):
            raise SystemExit("a login has not expired")


def _is_large(data: Data) -> bool:
    return data.shape == LARGE


WORKS: Final = {
    "quiet": Work(lambda *_: time.sleep(_IDLE_SECONDS)),
    "monitoring": Work(_monitor),
    "snapshot": Work(lambda system, _: system.save()),
    "rewrite": Work(lambda system, _: system.save("BGREWRITEAOF")),
    "backup": Work(lambda system, _: system.back_up()),
    "backup-snapshot": Work(lambda system, _: system.back_up(system.save)),
    "repair": Work(lambda system, _: system.repair(), nodes_min=2, has_peer=False),
    # The node keeps the stream for a replica that has gone.
    "replica": Work(lambda system, _: system.copy_to_replica(), changes_servers=True),
    "standby-copy": Work(lambda system, _: system.copy_to_standby()),
    "peer-restart": Work(lambda system, _: system.restart_replica(), nodes_min=2),
    "indexing": Work(_index, applies=lambda data: KINDS[data.kind].schema, has_peer=False),
    "rename": Work(_rename, applies=_is_large),
    "snapshot-write": Work(_save_and_write, changes_data=True),
    "peer-restart-write": Work(_restart_and_write, nodes_min=2, changes_data=True),
    "expiry": Work(_wait_until_empty, _set_deadline, changes_data=True),
    "field-expiry": Work(
        _wait_for_field_expiry, _set_field_deadline, lambda data: data.kind == "field-ttls" and _is_large(data), changes_data=True
    ),
    "evict": Work(_evict, changes_data=True),
    "unlink": Work(lambda system, _: system.ask("UNLINK", LARGE), applies=_is_large, changes_data=True),
    "flush": Work(lambda system, _: system.ask("FLUSHALL ASYNC"), changes_data=True),
    "swapdb": Work(lambda system, _: system.ask("SWAPDB 0 1"), share=_SWAPPED_SHARE, changes_data=True),
    "backup-swapdb": Work(
        lambda system, _: system.back_up(partial(system.ask, "SWAPDB 0 1")), share=_SWAPPED_SHARE, changes_data=True
    ),
    "join": Work(lambda system, _: system.join(), changes_servers=True),
    "libraries": Work(
        lambda system, _: system.copy_to_replica(),
        lambda system, _: system.ask("FUNCTION", "LOAD", _LIBRARY),
        applies=None,
        changes_servers=True,
    ),
    "handshakes": Work(_storm, applies=None, tls=True),
    "logins": Work(_log_in, applies=None, has_peer=False, tokens=True),
    "renewals": Work(partial(_log_in, renews=True), applies=None, has_peer=False, tokens=True),
}
