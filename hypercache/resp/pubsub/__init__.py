"""Push messages: Pub/Sub, keyspace notifications and client-side caching."""

from hypercache.former_names import former_module

__getattr__ = former_module(__name__, "commands")
