"""A replica for simulated clusters. Like Redis, it reconnects, asks to continue, and never removes a key on its own."""

import io
import random
import re
from collections import defaultdict

from twisted.internet.protocol import connectionDone
from twisted.internet.testing import StringTransport

from hypercache.core.dumps import restore
from hypercache.raft_stores.applier import Applier
from hypercache.resp.replies import bulks
from hypercache.store import Store
from hypercache.transfer.connection import CommandParser, pack
from hypercache.transfer.rdb_file import Database, Key, KeyCommands, Library, RdbReader, verify
from hypercache.values import rdb
from tests.harness.simulated import SimulatedCluster

STEP_SECONDS = 0.005
RETRY_SECONDS = 0.2
FAR = 4_102_444_800_000


class Socket(StringTransport):
    def abortConnection(self):
        self.loseConnection()


def _raise(command, error):
    raise error


class SimulatedReplica:
    """Follows the node ``gateway``. ``check`` is called after the full copy and after each transaction.

    Without a ``version``, it is Redis instead of Valkey.
    """

    def __init__(self, cluster, gateway=1, *, check=lambda replica: None, capabilities=("eof", "psync2"), version="9.1.0"):
        self.gateway = gateway
        self.full_copies = self.continues = self.offset = 0
        self.replication_id = b"?"
        self.refusal = b""
        self.commands = []  # of the stream, without PING and REPLCONF
        self.libraries = {}
        self.is_online = False
        self.is_reading = self.is_connecting = True
        self.stores = defaultdict(lambda: Store("", origin=0, rng=random.Random(0)).blank(0))
        self._cluster, self._check, self._capabilities = cluster, check, capabilities
        self._version = ("version", version) if version else ()
        self._applier = Applier(_raise, value_max_bytes=1 << 30)
        self._node = self._protocol = self._socket = None
        self._database, self._retry_at = 0, 0.0
        self._step()

    def get(self, key, database=0):
        return self.stores[database].peek(key)

    def contents(self, database=0):
        store = self.stores[database]
        return {key: (store.deadline(key), b"".join(rdb.encode_value(store.peek(key)))) for key in store.keys()}  # noqa: SIM118

    def disconnect(self):
        protocol, self._protocol, self.is_online = self._protocol, None, False
        if protocol is not None and not self._node.has_ended:
            protocol.connectionLost(connectionDone)
        self._retry_at = self._cluster.world.clock.seconds() + RETRY_SECONDS

    def stop_reading(self):
        self.is_reading = False
        self._socket.producer.pauseProducing()

    def resume_reading(self):
        self.is_reading = True
        self._socket.producer.resumeProducing()

    def _step(self):
        clock, machine = self._cluster.world.clock, self._cluster.world.machines[self.gateway]
        clock.callLater(STEP_SECONDS, self._step)
        if self._protocol is None:
            if self.is_connecting and machine.is_running and clock.seconds() >= self._retry_at:
                self._connect(machine.node)
        elif self._node.has_ended:
            self.disconnect()
        elif self.is_reading and machine.is_running:
            self._input += self._socket.value()
            self._socket.clear()
            self._read()
            if self._socket.disconnecting:
                self.disconnect()

    def _connect(self, node):
        if node.env.ports.listening("resp") is None:
            return
        self._node, self._socket, self._input, self._new_id = node, Socket(), b"", None
        self._parser, self._transaction, self._parsed = CommandParser(), None, 0
        self._protocol = node.clients.buildProtocol(None)
        self._protocol.makeConnection(self._socket)
        options = [word for each in self._capabilities for word in ("capa", each)]
        self._send("REPLCONF", "listening-port", 6380, *self._version, *options)
        self._send("PSYNC", self.replication_id, self.offset + 1)

    def _send(self, *command):
        self._protocol.dataReceived(bulks([each if isinstance(each, bytes) else str(each).encode() for each in command]))

    def _read(self):
        while not self.is_online and self._new_id is None and b"\r\n" in self._input:
            line, self._input = self._input.split(b"\r\n", 1)
            if line.startswith(b"-"):
                self.refusal = line[1:]
                return self.disconnect()
            if line.startswith(b"+CONTINUE"):
                self.is_online, self.continues, self._parsed = True, self.continues + 1, self.offset
            elif line.startswith(b"+FULLRESYNC"):
                _, self._new_id, self._new_offset = line.split()
        if not self.is_online and self._new_id is not None:
            self._read_file()
        if self.is_online and self._input:
            data, self._input = self._input, b""
            for command in self._parser.parse(data):
                self._take(command)
        return None

    def _read_file(self):
        head = re.match(rb"\n*\$(?:EOF:(.{40})|(\d+))\r\n", self._input)
        if head is None:
            return
        rest = self._input[head.end() :]
        if head[1] and rest.endswith(head[1]):
            file, self._input = rest[:-40], b""
        elif head[2] and len(rest) >= int(head[2]):
            file, self._input = rest[: int(head[2])], rest[int(head[2]) :]
        else:
            return
        assert verify(io.BytesIO(file), "copy")
        self.stores.clear()
        self.libraries.clear()
        for entry in RdbReader(io.BytesIO(file).read, "copy").entries(now_ms=0):
            if isinstance(entry, Database):
                self._database = entry.number
            elif isinstance(entry, Library):
                self._run([b"FUNCTION", b"LOAD", entry.code])
            elif isinstance(entry, Key):
                self._run([b"RESTORE", entry.name, b"%d" % entry.deadline, entry.dump(), b"ABSTTL"])
            elif isinstance(entry, KeyCommands):
                for command in CommandParser().parse(entry.commands):
                    self._run(command)
        self.replication_id, self.offset, self.is_online, self.refusal = self._new_id, int(self._new_offset), True, b""
        self._parsed = self.offset
        self.full_copies += 1
        self._check(self)
        # Like RedisShake, it acknowledges only offsets above 0.
        if self.offset:
            self._send("REPLCONF", "ACK", self.offset)

    def _take(self, command):
        self._parsed += len(pack(*command))
        if command[0] == b"MULTI":
            assert self._transaction is None
            self._transaction = []
        elif command[0] == b"EXEC":
            transaction, self._transaction = self._transaction, None
            self.commands += transaction
            for each in transaction:
                self._run(each)
            self._check(self)
        elif self._transaction is not None:
            self._transaction.append(command)
        else:
            assert command[0] in (b"PING", b"REPLCONF"), "every change is in a transaction"
            self._send("REPLCONF", "ACK", self.offset)
        if self._transaction is None:
            self.offset = self._parsed

    def _run(self, command):
        store = self.stores[self._database]
        if command[0] == b"SELECT":
            self._database = int(command[1])
        elif command[0] == b"FLUSHDB":
            del self.stores[self._database]
        elif command[:2] == [b"FUNCTION", b"LOAD"]:
            name = re.search(rb"name=(\w+)", command[2])[1]
            assert name not in self.libraries
            self.libraries[name] = command[2]
        elif command[0] == b"FUNCTION":
            del self.libraries[command[2]]
        elif not command[0].startswith(b"FT."):
            self._applier.begin(0)
            (reply,) = self._applier.run(store, 2, [list(command)])
            assert not reply.startswith(b"-"), (command, reply)


def sharded(size, *settings):
    return SimulatedCluster(size, "cluster.sharding=on", *settings)


def following(cluster, gateway=1, **options):
    replica = SimulatedReplica(cluster, gateway, **options)
    cluster.wait(lambda: replica.is_online)
    return replica


def reports(cluster, gateway=1):
    return cluster.node(gateway).clients.server.cluster.external_replicas.reports()


def report(cluster, gateway=1):
    (found,) = reports(cluster, gateway)
    return found


def contents(cluster, number, database):
    client = cluster.client(number, database)
    keys = client.ask("KEYS", "*")
    replies = client.send_all(*((name, key) for key in keys for name in ("PEXPIRETIME", "DUMP")))
    cluster.wait(lambda: len(replies) == 2 * len(keys))
    found = zip(keys, replies[::2], replies[1::2], strict=True)
    return {key: (max(0, deadline), b"".join(rdb.encode_value(restore(dump)))) for key, deadline, dump in found}


def has_no_lag(cluster, replica):
    return replica.is_online and [each.lag for each in reports(cluster, replica.gateway)] == [0]


def assert_equal(cluster, replica):
    cluster.run(0.05)
    cluster.wait(lambda: has_no_lag(cluster, replica), 60)
    for database in (0, 1):
        assert replica.contents(database) == contents(cluster, replica.gateway, database)
