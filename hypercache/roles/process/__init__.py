"""The operating system process: launch, signals, limits and systemd."""

from hypercache.former_names import former_module

__getattr__ = former_module(__name__, "tuning")
