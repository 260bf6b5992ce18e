"""Deterministic simulator for Raft groups."""
