"""Identifies a program by its source files, so that its directory does not matter."""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from hashlib import blake2b
from pathlib import Path
from typing import Final

from ..limits import PROGRAM_FILES_MAX_COUNT

# Parsing a whole application would slow down its start. A match within a string only adds a file.
_IMPORT: Final = re.compile(rb"(?:\bfrom\b[ \t]*(\.*)([\w.]*)[ \t]*)?\bimport\b[ \t]*(\((?:#.*|[^)])*|[^\n;#]*)")


def program_digest(path: str, package: str) -> str | None:
    """Return a hash of a module of ``package``, and of all modules of the same directory tree that it imports.

    Return None if the source cannot be read.
    """
    try:
        file, root = locate(path, package)
        return _digest(file, root, file.stat().st_mtime_ns)
    except OSError, IndexError:
        return None


def locate(path: str, package: str) -> tuple[Path, Path]:
    """Return the file of a module of ``package``, and the directory of its program."""
    file = Path(path).absolute() if package else Path(path).resolve()  # a script imports from its target's directory
    return file, file.parents[len(package.split(".")) if package else 0]


@lru_cache(PROGRAM_FILES_MAX_COUNT)
def _digest(file: Path, root: Path, version: int) -> str | None:
    pending = [file]
    digests: dict[Path, str] = {}
    while pending:
        if (current := pending.pop()) not in digests:
            if len(digests) == PROGRAM_FILES_MAX_COUNT:
                return None
            digests[current], imported = _read(current, root, current.stat().st_mtime_ns)
            pending += imported
    return ascii(sorted((each.relative_to(root).as_posix(), digest) for each, digest in digests.items()))


@lru_cache(PROGRAM_FILES_MAX_COUNT)
def _read(file: Path, root: Path, version: int) -> tuple[str, frozenset[Path]]:
    """Return the hash of a file, and the files that it imports. ``version`` only makes a changed file miss the cache."""
    source = file.read_bytes().replace(b"\r\n", b"\n")
    modules = _imports(source, file.parent.relative_to(root).parts)
    paths = {root.joinpath(*module[:count]) for module in modules for count in range(1, len(module) + 1)}
    files = (each for path in paths for each in (path.with_suffix(".py"), path / "__init__.py"))
    return blake2b(source, digest_size=16).hexdigest(), frozenset(filter(Path.is_file, files))


def _imports(source: bytes, package: tuple[str, ...]) -> Iterator[tuple[str, ...]]:
    """Yield the parts of each name that a module of ``package`` imports, starting with that package."""
    yield package
    for dots, module, names in _IMPORT.findall(source.replace(b"\\\n", b" ")):
        base = (*(package[: len(package) + 1 - len(dots)] if dots else ()), *re.findall(r"\w+", module.decode()))
        yield base
        for name in re.findall(rb"[\w.]+", names):
            yield *base, *re.findall(r"\w+", name.decode())
