"""Stores of level `raft`: their state machine, and the path of client commands into the log."""
