"""Outbound feeds: the changes of a whole cluster, for a consumer outside of it (docs/internals/external-replicas.md).

Each member has a `feed` of the slots that it serves. One node has the `subscriber`, which polls all feeds, and whose `merger` puts
their units into one order.
"""
