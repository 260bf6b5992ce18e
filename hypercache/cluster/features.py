"""Feature gates: a cluster uses a feature only while every member that it concerns supports it.

Each member announces its capabilities in Hello, and the cluster state records them. During a rolling upgrade, an older member
would reject or misread data that a newer one has acknowledged, so commands that produce such data are refused.

To gate a new feature:

1. Announce a bit of `hypercache.wire.Capability` in `hypercache.cluster.members.CAPABILITIES`. Bits are scarce: features of one
   release share a bit.
2. Add the feature to `FEATURES`.
3. Name it in ``wants`` of the commands that use it. Code that falls back to an older format tests ``name in server.unsupported``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec
from twisted.logger import Logger

from hypercache.wire import Capability, NodeType

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.cluster_state.state import ControlState

_log = Logger()


class Feature(msgspec.Struct, frozen=True):
    """A feature that older members do not support."""

    description: str  # a plural noun, for error replies and the log
    capability: Capability
    roles: tuple[NodeType, ...]  # the members that must support it


_DATA_ROLES: Final = (NodeType.CACHE, NodeType.STORAGE)

FEATURES: Final[Mapping[str, Feature]] = {
    "TYPES": Feature("data types other than strings", Capability.TYPES, _DATA_ROLES),
    "FIELDS": Feature("hash fields with a TTL", Capability.FIELDS, _DATA_ROLES),
    "FIELD_OPTIONS": Feature("repeated options and options after FIELDS", Capability.FIELD_OPTIONS, _DATA_ROLES),
    "RECENT_DUMPS": Feature("dumps of Redis 8.6 or Valkey 9 and later", Capability.FIELD_OPTIONS, _DATA_ROLES),
    "NEWER_COMMANDS": Feature("newer commands and options of Redis and Valkey", Capability.NEWER_COMMANDS, (NodeType.CACHE,)),
    "STREAM_REFERENCES": Feature("XDELEX, XACKDEL and their trimming options", Capability.STREAM_REFERENCES, _DATA_ROLES),
    "TAGS": Feature("tags", Capability.TAGS, _DATA_ROLES),
    "FUNCTIONS": Feature("function libraries", Capability.TYPES, (NodeType.CACHE,)),
    "RAFT_COMMANDS": Feature("newer commands in raft stores", Capability.TYPES, (NodeType.CACHE,)),
    "UNSHARDED": Feature("unsharded stores", Capability.UNSHARDED, (NodeType.CACHE, NodeType.PROXY)),
    "S3FIFO": Feature("stores with the eviction policy s3fifo", Capability.S3FIFO, (NodeType.CACHE,)),
    "DATABASE_MAP": Feature("database mappings", Capability.DATABASE_MAP, (NodeType.CACHE, NodeType.PROXY)),
    "READ_SETS": Feature("fast conflict checks in raft stores", Capability.READ_SETS, (NodeType.CACHE,)),
    "DATABASE_RULES": Feature("ACL database rules", Capability.DATABASE_RULES, (NodeType.CACHE, NodeType.PROXY)),
    "FILL_LEASES": Feature("fill leases", Capability.FILL_LEASES, (NodeType.CACHE,)),
    "BLOBS": Feature("Bloom filters, cuckoo filters and other blobs", Capability.PLUGIN_WRITES, _DATA_ROLES),
    "PLUGIN_WRITES": Feature("plug-in writes in raft stores", Capability.PLUGIN_WRITES, (NodeType.CACHE,)),
    "USERS": Feature("ACL users", Capability.USERS, tuple(NodeType)),
}


def unsupported_features(state: ControlState, own_id: int) -> dict[str, str]:
    """Return the error reply for each feature that some member lacks, by feature name.

    Members that are down count, because they may return unchanged. Base peers do not: they own no slots. Neither does this node,
    whose entry describes its previous run until its restart is committed.
    """
    members = [each for each in state.members.values() if each.extended and each.node_id != own_id]
    errors = {}
    for name, feature in FEATURES.items():
        lacking = [each for each in members if each.node_type in feature.roles and not each.capabilities & feature.capability]
        if lacking:
            nodes = state.format_nodes(*sorted(each.node_id for each in lacking))
            backend = feature.roles == _DATA_ROLES and any(each.node_type == NodeType.STORAGE for each in lacking)
            advice = "upgrade the node or its storage backend plug-in" if backend else "finish the upgrade first"
            errors[name] = f"ERR {feature.description} are not supported by cluster member {nodes}; {advice}"
    return errors


class FeatureGate:
    """Tracks the features that the cluster cannot use, and logs each change."""

    def __init__(self, own_id: int) -> None:
        self.unsupported: Mapping[str, str] = {}  # as `unsupported_features` returns it
        self.changed: Callable[[Mapping[str, str]], None] = lambda _: None
        self._own_id = own_id

    def update(self, state: ControlState) -> None:
        """Apply a new cluster state."""
        before, after = self.unsupported, unsupported_features(state, self._own_id)
        if after == before:
            return
        self.unsupported = after
        for name, feature in FEATURES.items():
            if name in after and name not in before:
                _log.warn("feature disabled: {reason}", reason=after[name].removeprefix("ERR "))
            elif name in before and name not in after:
                _log.info("feature enabled: all members support {feature}", feature=feature.description)
        self.changed(after)
