"""Stream multiplexing and message fragmentation on a link."""

from hypercache.former_names import former_module

__getattr__ = former_module(__name__, "multiplexer")
