"""Cuckoo filters of what nodes hold, told to who asks less for them (docs/internals/filters.md)."""
