"""Writes from outside the cluster: ReplicateData from a base peer or a program (docs/internals/routing.md)."""
