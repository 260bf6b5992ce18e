"""Which copy of a slot wins, in stores of level ``async`` from feature level 6 on (docs/internals/copies.md)."""
