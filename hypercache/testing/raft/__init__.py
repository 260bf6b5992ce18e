"""Deterministic simulator for Raft groups.

It does not simulate the wire encoding, bit rot, or a node that loses its disk and keeps its id.
"""
