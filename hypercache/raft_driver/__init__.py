"""Raft driver: connects the Raft core to a clock, storage, peers and a state machine (docs/internals/raft.md)."""
