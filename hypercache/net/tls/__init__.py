"""TLS for all ports, as a wrapper around any Twisted protocol."""

from hypercache.former_names import former_module

__getattr__ = former_module(__name__, "port")
