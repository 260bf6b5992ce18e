"""What HyperCache discovers."""

from hypercache_quota import Quota

__all__ = ["Quota"]
