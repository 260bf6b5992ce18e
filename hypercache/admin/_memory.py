"""The sizing rule (docs/guide/sizing.md#memory), and the findings about a member's memory."""

from typing import TYPE_CHECKING, Any

from hypercache.admin._limits import DOCTOR_MAXMEMORY_SHARE, HEALTH_MEMORY_SHARE, SIZING_PROCESS_BYTES
from hypercache.limits import MIB

if TYPE_CHECKING:
    from collections.abc import Iterator


def maxmemory_for(limit: int) -> int:
    """Return the highest ``maxmemory`` that a memory limit holds. The chart has the same rule."""
    return max(0, int(limit * DOCTOR_MAXMEMORY_SHARE) - SIZING_PROCESS_BYTES)


def limit_of(memory: dict[str, Any]) -> int:
    """Return the memory limit in a member's report; 0 for none. Without a budget, only the kernel enforces that of the cgroup."""
    limit: int = memory.get("limit") or memory["cgroup_limit"]
    return limit


def sizing_advice(limit: int) -> str:
    """Return what to do about a ``maxmemory`` that is too high for a limit."""
    if fitting := maxmemory_for(limit) // MIB:
        return f"set memory.maxmemory to at most {fitting}mb, or add memory"
    return "give it at least 256 MiB"


def memory_warnings(name: str, memory: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the text and the advice of each health warning."""
    limit = limit_of(memory)
    if memory.get("is_limiting"):
        advice = "see INFO memory, or add memory" if 0 < memory["maxmemory"] <= maxmemory_for(limit) else sizing_advice(limit)
        yield f"the memory limit of {name} leaves only {memory['key_limit'] // MIB:,} MiB for keys", advice
    elif memory["policy"] in ("none", "noeviction") and 0 < HEALTH_MEMORY_SHARE * memory["maxmemory"] <= memory["used"]:
        share = memory["used"] / memory["maxmemory"]
        yield f"{name} uses {share:.0%} of maxmemory and has no eviction policy", "raise memory.maxmemory or set memory.policy"
    if 0 < HEALTH_MEMORY_SHARE * limit <= memory["rss"]:
        yield (
            f"{name} uses {memory['rss'] / limit:.0%} of its memory limit",
            "see INFO memory; lower memory.maxmemory, or add memory",
        )
