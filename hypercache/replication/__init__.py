"""Replication between nodes: the live change stream, commits and anti-entropy."""
