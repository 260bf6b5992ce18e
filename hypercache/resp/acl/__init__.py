"""Access control lists: users, rules and permission checks."""

from hypercache.former_names import former_module

__getattr__ = former_module(__name__, "commands")
