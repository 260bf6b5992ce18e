"""Append-only log and snapshots of stores on disk."""
