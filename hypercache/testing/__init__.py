"""Deterministic cluster simulators, for testing HyperCache and code built on it (docs/internals/testing.md)."""
