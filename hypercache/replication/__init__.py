"""Replication between nodes: the live change stream, anti-entropy and quorum writes."""
