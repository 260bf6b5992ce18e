"""Cuckoo filters of each node's keys, pushed to proxies to avoid requests for missing keys (docs/internals/caching.md)."""
