"""Raft log, term and snapshots on disk."""
