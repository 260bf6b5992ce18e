"""The limits that only `hypercache.scripting` uses."""

from typing import Final

from hypercache.limits import MIB

# Memory that a script may allocate between two checks of the limit.
SCRIPT_MEMORY_SLACK_BYTES: Final = 64 * MIB
