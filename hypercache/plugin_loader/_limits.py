"""The limits that only `hypercache.plugin_loader` uses."""

from typing import Final

# Plug-in commands may call each other this deep on one node; a further call fails.
NESTED_REQUESTS_MAX_COUNT: Final = 16
# A call that blocks the node for this long is logged.
PLUGIN_SLOW_SECONDS: Final = 0.05
