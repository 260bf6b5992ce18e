"""State transitions for function libraries."""

from typing import TYPE_CHECKING

import msgspec

from hypercache.cluster_state._limits import LIBRARIES_MAX_BYTES
from hypercache.cluster_state.commands import Code
from hypercache.cluster_state.effects import Effect, refused
from hypercache.scripting.libraries import duplicate_function

if TYPE_CHECKING:
    from hypercache.cluster_state.commands import ChangeLibraries
    from hypercache.cluster_state.state import ControlState


def change_libraries(state: ControlState, command: ChangeLibraries) -> Effect:
    """Add and delete libraries atomically."""
    libraries = {} if command.clear else dict(state.libraries)
    for name in command.drop:
        if libraries.pop(name, None) is None:
            return refused(state, Code.UNKNOWN, "Library not found")
    for library in command.add:
        if library.name in libraries and not command.replace:
            return refused(state, Code.EXISTS, f"Library '{library.name}' already exists")
        libraries[library.name] = library
    duplicate = duplicate_function(libraries.values())
    if duplicate:
        return refused(state, Code.EXISTS, f"Function {duplicate} already exists")
    if sum(len(library.code) for library in libraries.values()) > LIBRARIES_MAX_BYTES:
        return refused(state, Code.FULL, f"the code of all libraries has at most {LIBRARIES_MAX_BYTES} bytes")
    return Effect(state if libraries == state.libraries else msgspec.structs.replace(state, libraries=libraries))
