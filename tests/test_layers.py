"""Import layering, as listed in docs/architecture.md."""

import ast
import re
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

ROOT = Path(__file__).parents[1]
PURE = {
    *("wire", "raft", "ring", "serving", "cluster_state", "store", "changes", "resp"),
    *("replication.stream.feed", "replication.stream.backfill", "replication.stream.full_copy"),
    *(f"replication.stream.{name}" for name in ("base_feed", "recipient", "request_writer")),
    *("replication.stream.unit_feed", "replication.stream.outgoing_unit"),
    *("replication.sync.pulls", "replication.sync.diff", "replication.sync.record_packer", "replication.sync.rate_limit"),
    *("replication.send_window", "proxy.near_cache.entries"),
}
"""Packages and modules without I/O, clocks or randomness of their own."""
IMPURE_MODULES = {"twisted", "zope", "time", "random", "socket", "os", "OpenSSL", "pathlib", "threading", "asyncio"}
PURE_IMPORTS = {
    ("changes", "wire"),
    ("raft", "wire"),
    ("replication", "wire"),
    ("replication", "changes"),
    ("cluster_state", "ring"),
}
MODULES = sorted((ROOT / "hypercache").rglob("*.py"))


def listed() -> list[str]:
    """Return the packages and modules in documented order. Each may import the earlier ones."""
    page = (ROOT / "docs" / "architecture.md").read_text()
    (block,) = re.findall(r"## Package layers\n.*?```text\n(.*?)```", page, re.DOTALL)
    return [name for line in block.splitlines() for name in line.split("  ")[0].split(", ")]


def package_of(path: Path) -> str:
    return path.relative_to(ROOT / "hypercache").with_suffix("").parts[0]


@cache
def imports_in(path: Path) -> list[tuple[ast.AST, bool, bool]]:
    """Return a file's import statements, each with whether it is under TYPE_CHECKING and whether it is in a function."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    guards = [
        node for node in nodes if isinstance(node, ast.If) and isinstance(node.test, ast.Name) and node.test.id == "TYPE_CHECKING"
    ]
    guarded = {id(node) for guard in guards for statement in guard.body for node in ast.walk(statement)}
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    return [
        (node, id(node) in guarded, any(each.lineno <= node.lineno <= each.end_lineno for each in functions))
        for node in nodes
        if isinstance(node, ast.Import | ast.ImportFrom)
    ]


def imports(path: Path, *, types: bool) -> Iterator[str]:
    """Yield the modules that a file imports, including type-only imports if ``types`` is set."""
    for node, is_for_types, _ in imports_in(path):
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


def module_name(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


MODULE_NAMES = set(map(module_name, MODULES))


def loaded_by(statement: ast.AST, importer: str) -> set[str]:
    """Return the names of the modules that an import may run, including parent packages other than the importer's own."""
    prefix = f"{statement.module}." if isinstance(statement, ast.ImportFrom) else ""
    names = {name if (name := prefix + alias.name) in MODULE_NAMES else prefix[:-1] for alias in statement.names}
    parents = {name[: dot.start()] for name in names for dot in re.finditer(r"\.", name)}
    return names | {each for each in parents if not f"{importer}.".startswith(f"{each}.")}


def reachable(graph: dict[str, set[str]], start: set[str]) -> set[str]:
    found, new = set(), start
    while new:
        found |= new
        new = {target for name in new for target in graph.get(name, ())} - found
    return found


def test_no_import_inside_a_function_closes_a_cycle() -> None:
    graph: dict[str, set[str]] = {}
    deferred = []
    for path in MODULES:
        name = module_name(path)
        for statement, is_for_types, is_in_function in imports_in(path):
            if not is_for_types:
                targets = loaded_by(statement, name)
                graph.setdefault(name, set()).update(targets)
                if is_in_function:
                    deferred.append((name, statement, targets))
    assert [f"{name}: {ast.unparse(statement)}" for name, statement, targets in deferred if name in reachable(graph, targets)] == []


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
