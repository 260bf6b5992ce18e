"""Which copy of a slot wins, in stores of level ``async`` (docs/internals/copies.md)."""
