"""Whole simulated nodes: the real Raft, store log and snapshots, on simulated disks."""
