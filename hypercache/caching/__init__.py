"""Caching with fill leases and tags for applications that use redis-py (docs/guide/caching.md). It does not use Twisted."""

from hypercache.caching.decorator import AsyncCachedFunction, CachedFunction, cached, invalidate_tags

__all__ = ["AsyncCachedFunction", "CachedFunction", "cached", "invalidate_tags"]
