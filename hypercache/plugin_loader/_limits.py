"""The limits that only `hypercache.plugin_loader` uses."""

from typing import Final

from hypercache.limits import MIB

# Plug-in commands may call each other this deep on one node; a further call fails.
NESTED_REQUESTS_MAX_COUNT: Final = 16
# A call that blocks the node for this long is logged.
PLUGIN_SLOW_SECONDS: Final = 0.05
# By how much the clocks of two members may differ, before a KeyRequest is refused or could run twice.
KEY_RECORD_SLACK_MS: Final = 5000
# The response to a KeyRequest is kept in the store, and is replicated.
KEY_RESPONSE_MAX_BYTES: Final = MIB
