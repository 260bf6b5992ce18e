"""Stores of level `quorum`: writes acknowledged by a majority of replicas (docs/internals/quorum.md)."""
