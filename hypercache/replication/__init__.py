"""Replication between nodes: the change stream, commits, takeover, catch-up and repair."""
