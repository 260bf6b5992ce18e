"""MurmurHash64A, the hash of Redis' HyperLogLogs, Bloom filters and cuckoo filters."""

from hypercache.core._compiled import murmur64

__all__ = ["murmur64"]
