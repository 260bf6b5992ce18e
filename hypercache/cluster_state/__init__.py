"""The replicated cluster state: a pure state machine fed by the Raft log (docs/internals/control-plane.md)."""
