"""Modules under the names that earlier releases had for them: the programs and plug-ins that import them still run."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.util import spec_from_loader
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import ModuleType

_MOVED: Final = {
    "hypercache.admin": "hypercache.net.admin",
    "hypercache.auth": "hypercache.net.auth",
    "hypercache.cluster.ring_view": "hypercache.net.ring_view",
    "hypercache.copies": "hypercache.replicas",
    "hypercache.filtering": "hypercache.proxy.filtering",
    "hypercache.layers": "hypercache.net.layers",
    "hypercache.loading": "hypercache.storage.loading",
    "hypercache.proxying": "hypercache.proxy",
    "hypercache.quorum": "hypercache.replicas.quorum",
    "hypercache.quorum.tenures": "hypercache.replicas.quorum.epochs",
    "hypercache.raft_stores": "hypercache.consensus.stores",
    "hypercache.replicas.quorum.tenures": "hypercache.replicas.quorum.epochs",
    "hypercache.tracing": "hypercache.net.tracing",
    "hypercache.wire.checksum": "hypercache.core.checksum",
}
"""Each holds for what lies below it, too."""


class FormerNames(MetaPathFinder, Loader):
    """Finds a module by its former name: the same object, not a second one with classes of its own."""

    def find_spec(self, fullname: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Find a module that has moved."""
        return spec_from_loader(fullname, self) if fullname.startswith("hypercache.") and _name_of(fullname) else None

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Return the module as it is called now."""
        module = import_module(_name_of(spec.name) or spec.name)
        # The import system puts the new specification into its place.
        spec.loader_state = module.__spec__
        return module

    def exec_module(self, module: Any) -> None:
        """Leave the module as it was: it has run."""
        module.__spec__ = module.__spec__.loader_state


def install() -> None:
    """Have the import system know the former names."""
    if not any(isinstance(finder, FormerNames) for finder in sys.meta_path):
        # First: others would find a moved package's modules by its path, and run them again.
        sys.meta_path.insert(0, FormerNames())


def _name_of(name: str) -> str | None:
    """Return what a module is called now; None where that is no former name."""
    head, rest = name, ""
    while head not in _MOVED:
        head, dot, last = head.rpartition(".")
        if not dot:
            return None
        rest = f".{last}{rest}"
    return _MOVED[head] + rest
