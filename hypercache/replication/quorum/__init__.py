"""Stores of level `quorum` at a node (docs/internals/quorum.md)."""

from hypercache.former_names import former_module

__getattr__ = former_module(__name__, "model.pending_writes")
