"""On-disk state of a node: identity, Raft logs, and store logs and snapshots."""
