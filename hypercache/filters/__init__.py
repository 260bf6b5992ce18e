"""Bloom and cuckoo filters: the bundled plug-ins behind ``BF.*`` and ``CF.*`` (docs/guide/filters.md).

This package uses only the interfaces that docs/guide/plugins.md offers to every plug-in. Hashing and sizing match Redis 8, so that
SCANDUMP and LOADCHUNK move filters between the two.
"""
