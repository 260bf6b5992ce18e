"""Replica synchronization: anti-entropy, repair and slot handover."""

from hypercache.former_names import former_module

__getattr__ = former_module(__name__, "pulls")
