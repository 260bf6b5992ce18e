"""Stores of level `quorum`: writes acknowledged by a majority of replicas (docs/internals/quorum.md)."""

from hypercache.former_names import former_module

__getattr__ = former_module(__name__, "model.pending_writes")
