"""Real Redis and Valkey servers that follow a cluster of real processes."""

import re
import socket
import subprocess
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from unittest.mock import patch

import hiredis
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from hypercache.resp.replies import bulks
from hypercache.transfer import fingerprints
from tests.conftest import PATIENCE_SECONDS, free_port, newer_server, program, wait_until
from tests.harness.cluster import encoded
from tests.transfer.data import connect, hypercache

OLDEST = "redis7"
RELEASES = {OLDEST: "redis-7.0", "redis8": "redis-8.8", "valkey": "valkey-9.1"}


def quiet_client(port, database=0, **options):
    """Connect without CLIENT SETINFO, which Redis 7.0 would count as an error."""
    return connect(port, database, driver_info=None, retry=Retry(NoBackoff(), 0), socket_timeout=PATIENCE_SECONDS, **options)


def ask(port, *command, database=0, **options):
    with quiet_client(port, database, **options) as client:
        return client.execute_command(*command)


def info(port, section, **options):
    return dict(re.findall(r"^([^#:\s]+):(.*)\r$", ask(port, "INFO", section, **options).decode(), re.MULTILINE))


def reports(port, **options):
    """Return the fields of a gateway's line for each replica."""
    lines = [line for name, line in info(port, "replication", **options).items() if re.fullmatch(r"external_replica\d+", name)]
    return [dict(each.split("=") for each in line.split(",")) for line in lines]


class Server:
    """A Redis or Valkey server that keeps its port and its directory across restarts."""

    def __init__(self, name, program, directory, *options):
        self.name, self.program, self.directory, self.port = name, program, directory, free_port()
        self._options = options
        directory.mkdir()
        self.start()

    def start(self, *more):
        options = ["--port", self.port, "--bind", "127.0.0.1", "--save", "", "--logfile", "log", *self._options, *more]
        self.process = subprocess.Popen([self.program, *map(str, options)], cwd=self.directory)
        wait_until(self._answers, what=self.name)

    def _answers(self):
        try:
            return self.ask("ROLE")
        except redis.ConnectionError:
            return False

    def kill(self):
        self.process.kill()
        self.process.wait(PATIENCE_SECONDS)

    def load_export(self, port, *options, status=0):
        """Restart on the export of a node, and return the result of that command."""
        self.kill()
        result = hypercache(port, "export", self.directory / "dump.rdb", *options, status=status)
        self.start()
        return result

    def ask(self, *command, database=0):
        return ask(self.port, *command, database=database)

    @property
    def log(self):
        return (self.directory / "log").read_text(errors="replace")

    @property
    def full_copies(self):
        """The number of full copies that it has begun."""
        return len(re.findall(r"Full resync from", self.log))

    @property
    def is_linked(self):
        return self._answers() and info(self.port, "replication").get("master_link_status") == "up"

    def assert_no_errors(self):
        assert not (critical := re.findall(r".*CRITICAL.*", self.log)), (self.name, critical)
        failed = [name for name, line in info(self.port, "commandstats").items() if not line.endswith("failed_calls=0")]
        assert not info(self.port, "errorstats").keys() - {"errorstat_LOADING"}, (self.name, failed)


def _hash_without_field_ttls(key):
    flat = yield "HGETALL", key
    return hash(frozenset(zip(flat[::2], flat[1::2], strict=True)))


class Replicas(list):
    """One `Server` of each kind."""

    def follow(self, port, **options):
        """Replace their data with that of a gateway. ``options`` are those of a client of the gateway."""
        self.reports = partial(reports, port, **options)
        self.ask("REPLICAOF", "NO", "ONE")
        self.ask("REPLICAOF", "127.0.0.1", port)
        self.wait_linked()

    def ask(self, *command):
        return [each.ask(*command) for each in self]

    def wait_linked(self):
        wait_until(lambda: all(each.is_linked for each in self), what="the replicas' links")

    @property
    def full_copies(self):
        return [each.full_copies for each in self]

    def wait_in_sync(self):
        """Wait until the gateway reports a lag of 0 for each."""
        self.wait_linked()
        ports = {str(each.port) for each in self}
        wait_until(lambda: ports <= {each["port"] for each in self.reports() if each["lag"] == "0"}, what="a lag of 0")

    def assert_equal(self, port, *options):
        """Wait for a lag of 0, look for errors, and compare each replica with a node."""
        self.wait_in_sync()
        for each in self:
            each.assert_no_errors()
            with patch.dict(fingerprints._READERS, hash=_hash_without_field_ttls) if each.name == OLDEST else nullcontext():
                hypercache(port, "compare", "--from", f"redis://127.0.0.1:{each.port}", "--ttl-tolerance", 0, *options)
            # The comparison probes for commands and databases.
            each.ask("CONFIG", "RESETSTAT")


@contextmanager
def replica_servers(directory, *options, needs_newer=True):
    """Run Redis 7.0, Redis 8 and Valkey 9. Without ``needs_newer``, the last two run only if they are installed."""
    programs = {OLDEST: program("redis-server", "redis-server")}
    for name, kind in (("redis8", "Redis"), ("valkey", "Valkey")):
        with nullcontext() if needs_newer else suppress(pytest.skip.Exception):
            programs[name] = newer_server(kind)
    with ExitStack() as stack:
        servers = Replicas()
        for name, path in programs.items():
            servers.append(Server(name, path, directory / name, *options))
            stack.callback(servers[-1].kill)
        yield servers


class Listener:
    """A client that has sent SYNC without any capability. ``file`` is its full copy."""

    def __init__(self, port):
        self._port = port
        self._socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self._input, self._reader = self._socket.makefile("rb"), hiredis.Reader()
        self._socket.sendall(bulks(encoded(("SYNC",))))
        while (line := self._input.readline()) == b"\n":
            pass
        self.file = self._input.read(int(line[1:]))

    def commands(self):
        """Return the commands for all changes since the last call. It writes the key ``end``."""
        # The keys of a unit have no order, but the second write is in a later unit.
        return self._until_mark() + self._until_mark()

    def _until_mark(self):
        ask(self._port, "SET", "end", "")
        commands = []
        while True:
            while (command := self._reader.gets()) is False:
                data = self._input.read1()
                assert data, "the stream has ended"
                self._reader.feed(data)
            if command[:2] == [b"SET", b"end"]:
                return commands
            commands.append(command)

    def close(self):
        self._input.close()
        self._socket.close()
