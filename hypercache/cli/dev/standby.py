"""``hypercache dev --standby``: a second local cluster, as the standby of the first."""

import shlex
import time
from typing import TYPE_CHECKING, Final

from hypercache.cli.dev.cluster import HOST, LocalCluster, new_key, secure_ports, write_keys
from hypercache.cli.remote import remote_rows
from hypercache.errors import ConfigurationError, TransferError
from hypercache.resp.remotes import OFFLINE, SYNCING
from hypercache.transfer.connection import Connection

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

REMOTE_NAME: Final = "dr"
_PORT_DISTANCE: Final = 100
_ADDRESSES_COUNT: Final = 3
_ADD_SECONDS: Final = 30.0
"""How long a refusal of ADD is retried. A cluster that has just formed may lack a leader."""


class LocalPair:
    """Two clusters with remote ports. The arguments are those of `LocalCluster`; the standby has only cache nodes."""

    def __init__(self, directory: Path, counts: dict[str, int], port: int, overrides: Sequence[str], *, tls: bool) -> None:
        key_file = directory / "remote.keys"
        write_keys(key_file, new_key("dev"))
        overrides = [f"remote.key_file={key_file}", *overrides]
        self.source = LocalCluster(directory, counts, port, overrides, tls=tls, has_remote_port=True)
        nodes, port = {"node": counts["node"], "storage": 0}, port and port + _PORT_DISTANCE
        self.standby = LocalCluster(directory, nodes, port, overrides, tls=tls, has_remote_port=True, source=self.source)
        if tls:
            secure_ports(directory / "remote-certs" / "ca.pem", [self.source, self.standby], ["remote"])
        self._give_up_at = 0.0
        self._is_added = False

    def connect(self) -> bool:
        """Add the remote, and return False until it is in sync or needs the user. Raises ConfigurationError if it is refused."""
        self._give_up_at = self._give_up_at or time.monotonic() + _ADD_SECONDS
        is_late = time.monotonic() >= self._give_up_at
        try:
            with Connection(self.source.servers()[0]) as source, Connection(self.standby.servers()[0]) as standby:
                if not self._is_added:
                    # After an earlier run in this directory, either cluster may be the source, and both may have other ports.
                    if remote_rows(standby) and remote_rows(source):
                        _add(standby, self.source)
                    _add(source, self.standby)
                    self._is_added = True
                states = {row["state"] for each in (source, standby) for row in remote_rows(each)}
        except TransferError as error:
            if is_late:
                raise ConfigurationError(f"the standby could not be added: {error}") from None
            return False
        return is_late or not states & {OFFLINE, SYNCING}

    def drill(self) -> str:
        """Return the commands that swap the roles and swap them back."""
        (source_cli, source), (standby_cli, standby) = map(_connection_options, (self.source, self.standby))
        steps = {
            f"{source_cli} SET greeting hello": "write at the source",
            f"hypercache remote status --wait {source}": "wait until the standby has it",
            f"hypercache remote promote {REMOTE_NAME} {standby}": "swap the roles",
            f"{standby_cli} APPEND greeting ', again'": "write at the former standby",
            f"hypercache remote promote {REMOTE_NAME} {source}": "swap them back",
            f"{source_cli} GET greeting": "both writes are there",
        }
        width = max(map(len, steps))
        return "\n".join(f"  {command:{width}}  # {remark}" for command, remark in steps.items())


def _add(cluster: Connection, other: LocalCluster) -> None:
    addresses = (f"{HOST}:{each.ports['remote']}" for each in other.members[:_ADDRESSES_COUNT] if "remote" in each.ports)
    cluster.call("HYPERCACHE.REMOTE", "ADD", REMOTE_NAME, *addresses)


def _connection_options(cluster: LocalCluster) -> tuple[str, str]:
    """Return the redis-cli command and the options of ``hypercache`` for a cluster."""
    url = f"--url {HOST}:{cluster.members[0].ports['resp']}"
    return cluster.redis_cli(), f"{url} --ca {shlex.quote(str(cluster.ca))}" if cluster.ca else url
