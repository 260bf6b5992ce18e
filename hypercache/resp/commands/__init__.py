"""Built-in commands, grouped as in the Redis manual."""

from hypercache.former_names import former_module

__getattr__ = former_module(__name__, "server.command")
