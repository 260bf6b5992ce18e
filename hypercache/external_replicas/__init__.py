"""Redis and Valkey servers as replicas of a whole cluster (docs/internals/external-replicas.md).

The `gateway` is the node that gets PSYNC. It has a `replica` for each such server, which subscribes to the outbound feeds of all
members (`hypercache.external_replicas.outbound`). On each member, the `encoder` turns records into commands.
"""
