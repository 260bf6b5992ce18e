"""Keeps full replicas within their memory limits (docs/internals/replication.md, "Eviction")."""
