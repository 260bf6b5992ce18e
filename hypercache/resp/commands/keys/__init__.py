"""Generic commands, which work on keys of any type."""
