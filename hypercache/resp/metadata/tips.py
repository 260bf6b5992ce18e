"""The command tips in COMMAND replies: request and response policies, and nondeterministic output.

The policies tell Redis Cluster clients which nodes to query and how to combine the replies. On the Redis Cluster port a node serves
only its own slots (`Session.clustered`), so a client must send commands such as DBSIZE and KEYS to all nodes.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hypercache.resp.table import Command


def tips_of(entry: Command) -> list[bytes]:
    """Return a command's tips, such as ``request_policy:all_shards`` and ``nondeterministic_output``."""
    return entry.tips.encode().split()
