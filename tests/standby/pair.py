"""Two clusters of real processes with TLS, whose remote ports are behind relays with a round trip of 100 ms."""

import re
import struct
import sys
from contextlib import ExitStack, contextmanager

from tests.certificates import TestAuthority
from tests.chaos.wires import BLOCKED, NON_MEMBER, Weather
from tests.conftest import TESTS, free_port, wait_until
from tests.external_replicas.servers import ask
from tests.harness.processes import ProcessCluster
from tests.harness.relays import Relays
from tests.transfer.data import hypercache

NAME = "pair"
UNSHARDED = "whole"
"""The name of an unsharded store. The numbered databases are sharded."""
MAPPED = (5, 6, 7)
"""The database numbers that tests may map to named stores."""
OUTBOX_COUNT = 2000
DISTANT = Weather(delay=0.05)
CLOCK = "clock.offset"
SKEWED = (sys.executable, str(TESTS / "chaos/skewed.py"), f"../{CLOCK}")
_RELAY = 0
_WAYS = ((NON_MEMBER, _RELAY), (_RELAY, NON_MEMBER))


def fields(flat):
    """Return a map in RESP2 as a dict."""
    words = [each.decode() if isinstance(each, bytes) else each for each in flat]
    return dict(zip(words[::2], words[1::2], strict=True))


class Region(ProcessCluster):
    """A cluster with a remote port on each node. ``addresses`` are those of their relays."""

    def __init__(self, directory, region, link, authority, *settings, relayed):
        shared = ("cluster.sharding=on", f"replication.outbox={OUTBOX_COUNT}", *settings)
        super().__init__(directory, *shared, tls=True, relayed=relayed, region=region)
        self.addresses = []
        self._clock = directory / CLOCK
        directory.mkdir(exist_ok=True)
        self._clock.write_bytes(struct.pack("d", 0))
        self._link, self._certificate = link, authority.remote(f"region{region}")

    def add(self):
        port = free_port()
        self.addresses.append(f"127.0.0.1:{self._link.add(_RELAY, lambda: port)}")
        tls = [f"remote_tls.{name}={getattr(self._certificate, name)}" for name in ("certificate", "key", "ca")]
        return super().add(f"remote.listen={port}", f"remote.advertise={self.addresses[-1]}", *tls)

    @property
    def running(self):
        return [each for each in self.nodes if each.is_alive]

    @property
    def port(self):
        """The client port of the first node that runs."""
        return self.running[0].resp_at

    def run(self, *command, database=0):
        """Send a command. An error reply raises."""
        return ask(self.port, *command, database=database)

    def remote(self, subcommand, *arguments):
        return self.run("HYPERCACHE.REMOTE", subcommand, NAME, *arguments)

    def status(self):
        """Return a row for each remote and store."""
        return [fields(row) for row in self.run("HYPERCACHE.REMOTE", "STATUS")]

    def wait_for_status(self, expected, quantifier=all):
        """Wait until all rows, or ``any``, have some fields. Return the rows."""
        rows = []

        def is_reached():
            rows[:] = self.status()
            return rows and quantifier(row.items() >= expected.items() for row in rows)

        try:
            wait_until(is_reached, what=str(expected))
        except BaseException as error:
            error.add_note(f"the status: {rows}")
            raise
        return rows

    def primary(self):
        """Return the number of the primary of the unsharded store."""
        port = int(self.run("SENTINEL", "get-master-addr-by-name", UNSHARDED)[1])
        return next(each.number for each in self.nodes if each.resp_at == port)

    def settle(self):
        """Wait until the nodes that run are ready and in sync, and no slots move."""

        def has_settled(node):
            status = node.page("/status")
            return status and status["plan"] is None and all(each["level"] and each["state"] == "up" for each in status["members"])

        wait_until(lambda: all(each.is_ready() and has_settled(each) for each in self.running), what="a settled cluster")

    @contextmanager
    def killed(self, *numbers):
        """Keep nodes down during the block; by default all."""
        numbers = numbers or [each.number for each in self.running]
        self.assert_no_exceptions()
        self.kill(*numbers)
        try:
            yield
        finally:
            self.start(*numbers)
            self.settle()

    def set_clocks(self, seconds):
        """Set the offset from the true time, for nodes that were started by `SKEWED`."""
        with self._clock.open("r+b") as file:
            file.write(struct.pack("d", seconds))

    def is_read_only(self):
        """Return whether all nodes refuse a write."""
        return all(str(self.ask(each.number, "DEL", "absent")).startswith("READONLY") for each in self.running)

    def assert_no_exceptions(self):
        for each in self.nodes:
            assert not (found := re.search(r"Traceback.*", each.log.read_text(), re.DOTALL)), (each.log, found[0][:4000])


class Pair:
    """Two regions in their current roles."""

    def __init__(self, source, standby, link):
        self.source, self.standby, self._link = source, standby, link

    def set_link(self, weather):
        self._link.set(_WAYS, weather)

    @contextmanager
    def cut(self):
        """Let no traffic pass between the regions during the block."""
        self.set_link(BLOCKED)
        try:
            yield
        finally:
            self.set_link(DISTANT)

    def swap(self):
        self.source, self.standby = self.standby, self.source

    def separate(self):
        """End the replication and all faults, and delete all data."""
        self.set_link(DISTANT)
        for each in (self.source, self.standby):
            each.heal()
            each.settle()
            if each.status():
                each.remote("REMOVE")
            each.run("FLUSHALL")
            each.run("FUNCTION", "FLUSH")
            for number in MAPPED:
                each.ask(each.running[0].number, "HYPERCACHE.STORE", "UNMAP", number)
            for name in each.run("HYPERCACHE.STORE", "LIST"):
                each.run("HYPERCACHE.STORE", "DROP", name)
        self.source.run("HYPERCACHE.STORE", "CREATE", UNSHARDED, "SHARDING", "off")

    def connect(self, *addresses):
        """Add the standby, by default with all its addresses, and wait for the first copy."""
        addresses = addresses or [self.standby.addresses[each.number - 1] for each in self.standby.running]
        assert self.source.remote("ADD", *addresses) == b"OK"
        self.wait_streaming()

    def promote(self):
        assert self.standby.remote("PROMOTE") == b"OK"
        self.swap()

    def wait_streaming(self):
        for region, role in ((self.source, "source"), (self.standby, "standby")):
            region.wait_for_status({"role": role, "state": "in-sync", "syncing-slots": 0})

    def assert_equal(self):
        """Wait for a lag of 0. The standby must then have everything, without a second look."""
        self.source.wait_for_status({"role": "source", "state": "in-sync", "syncing-slots": 0, "lag-ms": 0, "lag-keys": 0})
        source = f"redis://127.0.0.1:{self.source.port}"
        hypercache(self.standby.port, "compare", "--from", source, "--ttl-tolerance", 0, "--recheck", 0)
        assert self.standby.is_read_only()
        self.source.assert_no_exceptions()
        self.standby.assert_no_exceptions()


@contextmanager
def started(directory, sizes, *settings, relayed=False):
    """Run two separate clusters. With ``relayed``, the nodes of the first can be partitioned."""
    authority = TestAuthority(directory, "remote")
    with ExitStack() as stack:
        link = stack.enter_context(Relays(lambda _: NON_MEMBER))
        regions = []
        for number, size in enumerate(sizes, 1):
            region = Region(directory / f"region{number}", number, link, authority, *settings, relayed=relayed and number == 1)
            regions.append(stack.enter_context(region))
            for _ in range(size):
                region.add()
        yield Pair(*regions, link)
