"""Command tips for COMMAND: request and response policies, and nondeterministic output.

The policies tell Redis Cluster clients which nodes to query and how to combine the replies. On the cluster port each node reports
only its own share (`Session.clustered`), so such commands go to all nodes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from hypercache.resp.table import Command


def tips_of(entry: Command) -> list[bytes]:
    """Return a command's tips, such as ``request_policy:all_shards`` and ``nondeterministic_output``."""
    return entry.tips.encode().split()
