"""Which copy of a slot wins, in ``quorum`` and ``async`` stores (docs/internals/copies.md)."""
