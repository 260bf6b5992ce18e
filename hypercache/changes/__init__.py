"""Change tracking for replication and persistence: write timestamps, queues of changed keys, and record encoding.

It also applies the changes received from other nodes. The package does no I/O.
"""
