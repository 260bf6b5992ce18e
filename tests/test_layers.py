"""Import layering, as listed in docs/architecture.md."""

from __future__ import annotations

import ast
import re
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

ROOT = Path(__file__).parents[1]
PURE = {
    *("wire", "raft", "ring", "cluster_state", "store", "changes", "resp"),
    *("replication.quorum.model", "replication.stream.feed", "replication.stream.backfill", "replication.stream.full_copy"),
    *(f"replication.stream.{name}" for name in ("background", "flushes", "recipient", "request_writer", "retries")),
    *("replication.stream.unit_feed", "replication.stream.outgoing_unit"),
    *("replication.sync.pulls", "replication.sync.diff", "replication.sync.record_packer", "replication.sync.rate_limit"),
    *("replication.send_window", "proxy.near_cache.entries"),
}
"""Packages and modules without I/O, clocks or randomness of their own."""
IMPURE_MODULES = {"twisted", "zope", "time", "random", "socket", "os", "OpenSSL", "pathlib", "threading", "asyncio"}
PURE_IMPORTS = {("changes", "wire"), ("raft", "wire"), ("replication", "wire"), ("replication", "changes")}
MODULES = sorted((ROOT / "hypercache").rglob("*.py"))


def listed() -> list[str]:
    """Return the packages and modules in documented order. Each may import the earlier ones."""
    page = (ROOT / "docs" / "architecture.md").read_text()
    (block,) = re.findall(r"## Package layers\n.*?```text\n(.*?)```", page, re.DOTALL)
    return [name for line in block.splitlines() for name in line.split("  ")[0].split(", ")]


def package_of(path: Path) -> str:
    return path.relative_to(ROOT / "hypercache").with_suffix("").parts[0]


@cache
def imports_in(path: Path) -> list[tuple[ast.AST, bool]]:
    """Return a file's import statements, each with whether it is under TYPE_CHECKING."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    guards = [
        node for node in nodes if isinstance(node, ast.If) and isinstance(node.test, ast.Name) and node.test.id == "TYPE_CHECKING"
    ]
    guarded = {id(node) for guard in guards for statement in guard.body for node in ast.walk(statement)}
    return [(node, id(node) in guarded) for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)]


def imports(path: Path, *, types: bool) -> Iterator[str]:
    """Yield the modules that a file imports, including type-only imports if ``types`` is set."""
    for node, is_for_types in imports_in(path):
        if is_for_types and not types:
            continue
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module == "hypercache":
            yield from (f"hypercache.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield node.module or ""


def test_architecture_page_lists_every_package() -> None:
    assert sorted(listed()) == sorted({package_of(path) for path in MODULES} - {"__init__"})


def test_packages_import_only_lower_layers_even_for_types() -> None:
    places = {name: place for place, name in enumerate(listed())}
    faults = [
        f"{path}: {package_of(path)} imports {module}, which is no lower"
        for path in MODULES
        if package_of(path) != "__init__"
        for module in imports(path, types=True)
        if module.startswith("hypercache.")
        if places[module.split(".")[1]] > places[package_of(path)]
    ]
    assert not faults


def is_pure(module: str) -> bool:
    return any(f"{module}.".startswith(f"hypercache.{name}.") for name in PURE)


def test_pure_modules_import_neither_io_nor_each_other() -> None:
    violations = []
    for path in MODULES:
        package = package_of(path)
        for module in imports(path, types=False) if is_pure(".".join(path.relative_to(ROOT).with_suffix("").parts)) else ():
            first, *rest = module.split(".")
            crosses = is_pure(module) and rest[0] != package and (package, rest[0]) not in PURE_IMPORTS
            if first in IMPURE_MODULES or crosses:
                violations.append(f"{path} imports {module}")
    assert not violations
