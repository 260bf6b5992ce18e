"""Import paths and names of earlier releases, so that existing programs and plug-ins keep working."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import PathFinder, SourceFileLoader
from importlib.util import find_spec, spec_from_loader
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

from hypercache.former_names.aliases import WITH_ALIASES, add_aliases
from hypercache.former_names.modules import MOVED

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec

_PREFIX: Final = "hypercache."


class FormerNames(MetaPathFinder, Loader):
    """Imports a module by its former name.

    A moved module is the same object under both names, so its classes exist once. A moved package gets a stand-in that forwards
    attribute access: the import system binds each former submodule name in its parent, and must not overwrite names in a real
    package.
    """

    def find_spec(self, fullname: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        """Return a spec if the name is a former name of an existing module, or if the module has renamed members."""
        if fullname in WITH_ALIASES:
            spec = PathFinder.find_spec(fullname, path)
            if spec is not None and type(spec.loader) is SourceFileLoader:
                spec.loader = _MemberLoader(fullname, spec.loader.path)
            return spec
        current = current_name(fullname)
        return spec_from_loader(fullname, self) if current != fullname and find_spec(current) else None

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Return the current module, or a stand-in for a package."""
        module = import_module(current_name(spec.name))
        if hasattr(module, "__path__"):
            return _stand_in(spec, module)
        # The import system overwrites `__spec__`; `exec_module` restores it.
        spec.loader_state = module.__spec__
        return module

    def exec_module(self, module: Any) -> None:
        """Restore the spec of the current module, which has already run."""
        module.__spec__ = module.__spec__.loader_state or module.__spec__


class _MemberLoader(SourceFileLoader):
    """Loads a module, and adds the former names of its members."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        add_aliases(module)


def install() -> None:
    """Register the former names with the import system."""
    if not any(isinstance(finder, FormerNames) for finder in sys.meta_path):
        sys.meta_path.insert(0, FormerNames())


def current_name(name: str) -> str:
    """Return the current name of a module; the name itself if the module has not moved."""
    head = name.removeprefix(_PREFIX) if name.startswith(_PREFIX) else ""
    while head:
        if head in MOVED:
            return current_name(_PREFIX + MOVED[head] + name[len(_PREFIX + head) :])
        head = head.rpartition(".")[0]
    return name


def former_module(package: str, submodule: str) -> Callable[[str], Any]:
    """Return a ``__getattr__`` for a package that was a module in an earlier release.

    Args:
        package: the name of the package.
        submodule: where the names of that module are now, relative to the package.
    """

    def lookup(name: str) -> Any:
        # `from package import submodule` tries the attribute first, and imports the submodule if there is none.
        if name.startswith("_") or find_spec(f"{package}.{name}"):
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return getattr(import_module(f"{package}.{submodule}"), name)

    return lookup


def _stand_in(spec: ModuleSpec, package: ModuleType) -> ModuleType:
    def lookup(name: str) -> Any:
        former = f"{spec.name}.{name}"
        return import_module(former) if former.removeprefix(_PREFIX) in MOVED else getattr(package, name)

    spec.submodule_search_locations = []
    module = ModuleType(spec.name, package.__doc__)
    vars(module).update(__path__=[], __spec__=spec, __getattr__=lookup)
    return module
