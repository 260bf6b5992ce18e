"""State transitions for the metadata of store plug-ins: small named entries per store and plug-in.

Only members with feature level 4 know the entries, so a transition must not change the state of a cluster that has none.
"""

import re
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from hypercache.cluster_state._limits import (
    METADATA_ENTRIES_MAX_COUNT,
    METADATA_ENTRY_OVERHEAD_BYTES,
    METADATA_MAX_BYTES,
    METADATA_NAME_MAX_BYTES,
    METADATA_VALUE_MAX_BYTES,
)
from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.effects import Effect, refused
from hypercache.cluster_state.state import PluginMetadata
from hypercache.limits import STORE_NAME_MAX_BYTES

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.cluster_state.commands import ChangeMetadata, FlushMetadata, ReportPlugins
    from hypercache.cluster_state.state import ControlState

_NUMBERED: Final = re.compile(r"default|db[1-9][0-9]{0,8}")


def size_error(command: ChangeMetadata) -> str:
    """Return why an entry is too large; empty if it is not."""
    if len(command.name) > METADATA_NAME_MAX_BYTES:
        return f"a name in the metadata of plug-in '{command.plugin}' has at most {METADATA_NAME_MAX_BYTES} bytes"
    if max(len(command.value or b""), len(command.expected or b"")) > METADATA_VALUE_MAX_BYTES:
        return f"a value in the metadata of plug-in '{command.plugin}' has at most {METADATA_VALUE_MAX_BYTES} bytes"
    return ""


def change(state: ControlState, command: ChangeMetadata) -> Effect:
    """Set or delete an entry if it has the expected value."""
    store, plugin = key = command.store, command.plugin
    if store not in state.stores and not _NUMBERED.fullmatch(store):
        return refused(state, Code.UNKNOWN, f"no such store: {store[:STORE_NAME_MAX_BYTES]!r}")
    if error := size_error(command):
        return refused(state, Code.INVALID, error)
    known = state.metadata.get(key)
    entries = {} if known is None else dict(known.entries)
    if entries.pop(command.name, None) != command.expected:
        return refused(state, Code.STALE, "the entry has changed")
    if command.value == command.expected:
        return Effect(state)
    if command.value is not None:
        entries[command.name] = command.value
    if len(entries) > METADATA_ENTRIES_MAX_COUNT:
        return refused(state, Code.FULL, f"plug-in '{plugin}' has at most {METADATA_ENTRIES_MAX_COUNT} metadata entries per store")
    metadata = {each: value for each, value in state.metadata.items() if each != key}
    if entries:
        is_kept = known.survives_flush if known is not None and command.value is None else command.survives_flush
        metadata[key] = PluginMetadata(store, plugin, dict(sorted(entries.items())), is_kept)
    if command.value is not None and sum(map(_size, metadata.values())) > METADATA_MAX_BYTES:
        return refused(state, Code.FULL, f"the metadata of all plug-ins has at most {METADATA_MAX_BYTES} bytes")
    return Effect(replace(state, metadata=metadata))


def flush(state: ControlState, command: FlushMetadata) -> Effect:
    """Delete the entries of flushed stores."""
    return Effect(without_entries(state, command.stores, flushed=True))


def without_entries(state: ControlState, stores: Collection[str], *, flushed: bool) -> ControlState:
    """Return the state after stores are flushed or dropped; the same object if that deletes no entries."""
    kept = {key: each for key, each in state.metadata.items() if each.store not in stores or (flushed and each.survives_flush)}
    return state if len(kept) == len(state.metadata) else replace(state, metadata=kept)


def report_plugins(state: ControlState, command: ReportPlugins) -> Effect:
    """Record a member's store plug-ins."""
    known = state.members.get(command.node_id)
    if known is None:
        return refused(state, Code.UNKNOWN, f"node {command.node_id} is not a member")
    return Effect(replace(state, members={**state.members, known.node_id: replace(known, plugins=command.plugins)}))


def members_without(state: ControlState, plugin: str) -> list[int]:
    """Return the cache nodes that have not reported a plug-in, by id. Those that are down count, because they may return."""
    return sorted(node_id for node_id, member in state.members.items() if member.may_vote and plugin not in member.plugins)


def _size(metadata: PluginMetadata) -> int:
    return sum(len(name) + len(value) + METADATA_ENTRY_OVERHEAD_BYTES for name, value in metadata.entries.items())
