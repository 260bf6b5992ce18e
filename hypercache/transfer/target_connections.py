"""The connections of an import to its target: the current one, those that stopped responding, and the addresses of all nodes."""

from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from hypercache.client.servers import parse_servers
from hypercache.errors import ConfigurationError, TransferError
from hypercache.net.addresses import ANYWHERE, parse_address
from hypercache.resp.commands.cluster.continuity import Continuity
from hypercache.transfer.checkpoint import ClusterReport, StartOverError
from hypercache.transfer.connection import Connection, ConnectionLostError, ReplyError
from hypercache.transfer.loader import Loader
from hypercache.transfer.retry import call

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.client.servers import Address
    from hypercache.transfer.report import Report


def member_addresses(node: Connection) -> list[Address]:
    """Return the client addresses of the members of a node's cluster; none if it refuses to list them."""
    addresses = []
    members = node.attempt("HYPERCACHE.NODE", "LIST")
    for flat in members if isinstance(members, list) else ():
        member = dict(zip(flat[::2], flat[1::2], strict=True))
        with suppress(ConfigurationError):
            host, port = parse_address(member[b"client-address"].decode())
            addresses.append((parse_address(member[b"address"].decode())[0] if host in ANYWHERE else host, port))
    return list(dict.fromkeys(addresses))


class TargetConnections:
    """Connects to any node of a cluster. ``given`` is the first connection, which the caller closes."""

    def __init__(self, given: Connection, report: Report) -> None:
        self.given = given
        self.loader = Loader(given, report)
        self.silent: list[Connection] = []  # connections that timed out; their commands may still run
        self.is_tracked = False  # whether the server reports its continuity
        self._addresses = list(parse_servers(given.server.url).addresses)
        self._presence: Connection | None = None
        self.learn_addresses()

    @property
    def current(self) -> Connection:
        """The connection that `loader` writes to."""
        return self.loader.target

    def candidates(self) -> list[Address]:
        """Return the addresses to try after a fault. Those of silent nodes are the last resort."""
        silent = {each.address for each in self.silent}
        return [each for each in self._addresses if each not in silent] or self._addresses

    def connect(self, address: Address) -> None:
        """Replace the current connection and `loader`."""
        connection, previous = Connection(self.given.server, address), self.loader
        self.end_presence()
        if self.current not in self.silent:
            self.current.socket.close()
        self.loader = Loader(connection, previous.report, previous.shift_ms)
        self.loader.databases, self.loader.part_salt = previous.databases, previous.part_salt

    def on_new_connection(self, action: Callable[[], None]) -> None:
        """Try an action through any node, because the current connection may be lost or have unread replies."""
        for address in dict.fromkeys([self.current.address, *self._addresses]):
            with suppress(TransferError):
                self.connect(address)
                action()
                return

    def close(self) -> None:
        """Close all connections but the given one."""
        self.end_presence()
        for each in {self.current, *self.silent} - {self.given}:
            each.socket.close()

    def show_presence(self) -> None:
        """Keep an idle import source connected, so that `hypercache status` does not take the import for dead."""
        try:
            self._presence = self._presence or Connection(self.given.server, self.current.address)
            self._presence.attempt("CLIENT", "IMPORT-SOURCE", "ON")
        except TransferError:
            self.end_presence()

    def end_presence(self) -> None:
        """Close the connection of `show_presence`."""
        if self._presence is not None:
            self._presence.socket.close()
            self._presence = None

    def learn_addresses(self) -> None:
        """Ask the current node for the addresses of the others."""
        self._addresses += [each for each in member_addresses(self.current) if each not in self._addresses]

    def check_silent(self) -> None:
        """Raise StartOverError if a silent node has responded."""
        for each in self.silent:
            if each.is_readable(0):
                self.silent.remove(each)
                each.socket.close()
                raise StartOverError(f"{each.name} may have run old commands after a stall")

    def first_report(self) -> ClusterReport:
        """Return an empty report if the server is Redis, or if the user lacks the permission."""
        try:
            return self._read_report()
        except ConnectionLostError:
            raise
        except TransferError:
            return ClusterReport()

    def cluster_report(self) -> ClusterReport:
        """Wait for the replicas, and return the reports of all nodes."""
        return self._read_report() if self.is_tracked else ClusterReport()

    def _read_report(self) -> ClusterReport:
        replies = call(self.current, "HYPERCACHE.NODE", "CONTINUITY")
        if not replies:
            raise ConnectionLostError(f"{self.current.name} reaches no node", self.current)
        for each in replies:
            if isinstance(each, ReplyError):
                text = f"a node in the cluster of {self.current.name} gave no report: {each}"
                raise TransferError(text) if str(each).startswith("ERR") else ConnectionLostError(text, self.current)
        return ClusterReport(tuple(msgspec.json.decode(each, type=Continuity) for each in replies))
