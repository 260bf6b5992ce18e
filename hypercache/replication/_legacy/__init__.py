"""How a cluster below feature level 6 recognizes stale writes. From that level on, `hypercache.replication._copies` decides.

Only the code that assembles a node imports this package. It can be deleted, together with the records in
`hypercache.cluster_state.failovers`, once a release no longer runs in a cluster below that level.
"""
