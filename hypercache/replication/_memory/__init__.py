"""Keeps full replicas within their memory limits (docs/internals/replication.md, "Eviction").

The reserve is 12.5 % of the limit. The checks against it do not count indexes, or 16 bytes per key for the writer's node id. If a
member with no higher limit uses more than this node's limit, as after a large value or a lowered limit, the reserve begins there.
So an equal node can always catch up. A node that is not in sync reports only evictable keys, after it has refused records and
dropped its old keys.
"""
