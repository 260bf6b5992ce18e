"""Keeps a process within ``memory.limit`` (docs/internals/memory.md#the-budget).

It is not part of the assembly that the simulator runs, because resident memory is not reproducible.
"""
