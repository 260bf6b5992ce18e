"""Stores of level `raft` at a node, and the way of commands into the log."""
