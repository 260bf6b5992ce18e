"""Near cache: values cached in a proxy, and their invalidation."""

from hypercache.former_names import former_module

__getattr__ = former_module(__name__, "cache")
