"""Simulator for whole clusters in virtual time. The nodes are real except for their Raft log, disk and sockets."""
