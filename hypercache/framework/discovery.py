"""Finds and imports the modules of the plug-in package, and reports import errors.

The rules are those of `twisted.plugin`: any module on the package's path, and in it the objects that provide `IPlugin`. Its
``getPlugins`` is not used, for two reasons. It only logs import errors. And it validates ``dropin.cache`` by modification time,
which fails with installers that preserve file times, in a directory that is often read-only. A node imports every plug-in at
start-up, so a cache would save nothing.
"""

import importlib
import os
import pkgutil
import sys
import traceback
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator
    from types import ModuleType

BUNDLED: Final = frozenset(f"hypercache.plugins.bundled_{name}" for name in ("bloom", "cuckoo", "json", "search"))
"""The plug-in modules that come with HyperCache."""

_PATH_FILE: Final = ".pth"


class PluginModule(msgspec.Struct, frozen=True):
    """A module of the plug-in package."""

    name: str
    file: str
    # The distribution that installed it, and its version; empty if unknown.
    distribution: str = ""
    version: str = ""
    namespace: dict[str, Any] | None = None  # its globals; None if it was not imported
    reason: str = ""  # why the import failed; empty if it is disabled


class _Location(msgspec.Struct, frozen=True):
    """The plug-in directory and the file of a module."""

    directory: str
    file: str
    fault: str = ""  # why it must not be imported


def failure_line(problem: str, name: str) -> str:
    """Return the one line that reports a failed plug-in. ``name`` is that of the plug-in or of its module."""
    return f'{" ".join(problem.split())}; to run without it, add "{name.rpartition(".")[2]}" to plugins.disabled'


def plugin_modules(package: ModuleType, disabled: Collection[str], *, with_versions: bool = True) -> list[PluginModule]:
    """Import a package's modules, except ``disabled`` ones. Return all, sorted by name; a shadowed module follows its namesake."""
    found: list[PluginModule] = []
    locations = _find_modules(package)
    has_installed = any(f"{package.__name__}.{each}" not in BUNDLED for each in locations)
    owners = _Owners(package.__name__) if has_installed and with_versions else None
    for short_name, candidates in sorted(locations.items()):
        name = f"{package.__name__}.{short_name}"
        first = candidates[0]
        for location in candidates:
            distribution, version = owners.of(location) if owners is not None and name not in BUNDLED else ("", "")
            module = PluginModule(name, location.file, distribution, version)
            if short_name not in disabled and name not in disabled:
                fault = f"{first.file} has the same name and comes first" if location is not first else location.fault
                module = msgspec.structs.replace(module, reason=fault) if fault else _imported(module)
            found.append(module)
    return found


def _find_modules(package: ModuleType) -> dict[str, list[_Location]]:
    locations: dict[str, list[_Location]] = {}
    seen: set[str] = set()
    for directory, fault in _directories(package):
        resolved = os.path.realpath(directory)
        if resolved in seen:
            continue
        seen.add(resolved)
        if os.path.isdir(directory) and not os.access(directory, os.R_OK | os.X_OK):  # noqa: PTH112 - never raises
            locations.setdefault("plugins", []).append(_Location(directory, directory, "its folder cannot be read"))
        for finder, short_name, _ in pkgutil.iter_modules([directory]):
            spec = finder.find_spec(f"{package.__name__}.{short_name}", None)
            file = spec.origin if spec is not None and spec.origin is not None else directory
            locations.setdefault(short_name, []).append(_Location(directory, file, fault))
    return locations


def _directories(package: ModuleType) -> Iterator[tuple[str, str]]:
    """Yield each folder for plug-ins, and why its modules must not be imported. `twisted.plugin` skips those silently."""
    for directory in package.__path__:
        yield directory, ""
    for root in sys.path:
        folder = Path(root, *package.__name__.split(".")).absolute()
        # With both files, it is another installation of HyperCache.
        if (folder / "__init__.py").exists() and not (folder.parent / "__init__.py").exists():
            yield str(folder), "its folder must have no __init__.py"


def _imported(module: PluginModule) -> PluginModule:
    try:
        namespace = vars(importlib.import_module(module.name))
    except (Exception, SystemExit) as error:  # noqa: BLE001 - one plug-in must not break the others
        return msgspec.structs.replace(module, reason=f"it cannot be imported: {_describe_error(error)}")
    return msgspec.structs.replace(module, namespace=namespace)


def _describe_error(error: BaseException) -> str:
    """Return an import error with its file and line."""
    text = f"{type(error).__name__}: {error}"
    frames = traceback.extract_tb(error.__traceback__)
    if isinstance(error, SyntaxError) or not frames:
        return text
    return f"{text} ({Path(frames[-1].filename).name}, line {frames[-1].lineno})"


class _Owners:
    """Maps a package's modules to the distributions that installed them."""

    def __init__(self, package: str) -> None:
        self._inside = package.replace(".", "/") + "/"
        self._depth = len(package.split("."))
        self._files: dict[str, Distribution] = {}
        self._roots: dict[str, Distribution] = {}
        for distribution in distributions():
            # Most distributions are unrelated, and parsing all their file lists takes 100 ms.
            record = distribution.read_text("RECORD") or ""
            if self._inside in record or _PATH_FILE in record:
                self._index(distribution)

    def of(self, place: _Location) -> tuple[str, str]:
        """Return the name and version of a module's distribution; empty strings if unknown."""
        owner = self._files.get(os.path.realpath(place.file))
        if owner is None:
            root = Path(os.path.realpath(place.directory)).parents[self._depth - 1]
            owner = self._roots.get(str(root))
        return (owner.name, owner.version) if owner is not None else ("", "")

    def _index(self, distribution: Distribution) -> None:
        for file in distribution.files or ():
            if file.as_posix().startswith(self._inside):
                self._files.setdefault(os.path.realpath(str(distribution.locate_file(file))), distribution)
            elif file.suffix == _PATH_FILE:
                # An editable install: the .pth file names the source directory.
                for root in _lines(Path(str(distribution.locate_file(file)))):
                    self._roots.setdefault(os.path.realpath(root), distribution)


def _lines(path: Path) -> Iterable[str]:
    """Return the directories that a ``.pth`` file adds."""
    try:
        lines = path.read_text(encoding="utf-8").splitlines()
    except OSError, UnicodeDecodeError:
        return ()
    return [line.strip() for line in lines if line.strip() and not line.startswith(("#", "import ", "import\t"))]
