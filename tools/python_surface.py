#!/usr/bin/env python3
"""Compares the whole Python surface of each release with the current code.

The surface is every module, every name that a module defines or exports, and every member of its classes, unless the name starts
with an underscore. ``python -m tools.python_surface`` prints what is broken. With a commit as its argument, it records that release
from the git history. The comparison needs HYPERCACHE_PURE=1, because the compiled core replaces functions.
"""

from __future__ import annotations

import ast
import enum
import inspect
import json
import lzma
import os
import re
import subprocess
import sys
import tempfile
import types
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
from zope.interface.interface import InterfaceClass

from tools.public_api import ROOT, parameter_breaks, parameters_of, parse_parameters
from tools.released_source import COMMITS, extract

if TYPE_CHECKING:
    from collections.abc import Iterator

Surface = dict[str, dict[str, str | None]]
"""By module: each name or ``Class.member``, with the parameters of a callable in the form of `tools.public_api.Entry`."""

RECORDS: Final = ROOT / "tests" / "released" / "python_surface"

_SPECIAL_METHOD: Final = re.compile(r"__(call|len|contains|(get|set|del)item|a?(iter|enter|exit)|await)__")
_CHANGES_THE_PROCESS: Final = "hypercache.testing.few_slots"
_DESCRIBE: Final = "import json, sys; from tools.python_surface import describe; json.dump(describe(), sys.stdout)"
_ABSENT: Final = object()


# Describing a release


def describe() -> Surface:
    """Return the surface of the package ``hypercache`` that is importable."""
    package = Path(inspect.getfile(import_module("hypercache"))).parent
    surface = {}
    for file in sorted(package.rglob("*.py")):
        parts = file.relative_to(package.parent).with_suffix("").parts
        name = ".".join(parts).removesuffix(".__init__")
        if "._" not in name and name != _CHANGES_THE_PROCESS:
            surface[name] = dict(describe_module(import_module(name)))
    return surface


def describe_module(module: types.ModuleType) -> Iterator[tuple[str, str | None]]:
    """Yield the names of a module and the members of its classes, with their parameters."""
    names = {*_bound_names(_syntax_of(module), exports_imports=hasattr(module, "__path__")), *vars(module).get("__all__", ())}
    for name in sorted(names):
        value = getattr(module, name, _ABSENT)
        if name.startswith("_") or value is _ABSENT or isinstance(value, types.ModuleType):
            continue
        yield name, _parameters(value)
        if isinstance(value, InterfaceClass) or (isinstance(value, type) and _is_ours(value)):
            yield from ((f"{name}.{member}", _member_parameters(value, member)) for member in sorted(_members(value)))


def _bound_names(node: ast.AST, *, exports_imports: bool) -> Iterator[str]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield child.name
        elif isinstance(child, ast.Name) and isinstance(child.ctx, ast.Store):
            yield child.id
        elif isinstance(child, ast.ImportFrom):
            if exports_imports and (child.module or "").startswith("hypercache"):
                yield from (alias.asname or alias.name for alias in child.names)
        elif not isinstance(child, ast.For | ast.comprehension):
            yield from _bound_names(child, exports_imports=exports_imports)


@cache
def _syntax_of(module: types.ModuleType) -> ast.Module:
    return ast.parse(Path(inspect.getfile(module)).read_bytes())


def _is_ours(value: object) -> bool:
    return str(getattr(value, "__module__", "")).partition(".")[0] == "hypercache"


@cache
def _members(owner: Any) -> frozenset[str]:
    """Return the members of a class or interface, with the inherited ones and the attributes that its methods assign."""
    if isinstance(owner, InterfaceClass):
        return frozenset(owner.names(all=True))
    names = {name for base in owner.__mro__ if _is_ours(base) for name in (*vars(base), *_declared_attributes(base))}
    return frozenset(name for name in names if not name.startswith("_") or _SPECIAL_METHOD.fullmatch(name))


@cache
def _declared_attributes(owner: type) -> set[str]:
    module = sys.modules[owner.__module__]
    body = _syntax_of(module).body if inspect.getfile(module).endswith(".py") else []
    classes = [node for node in body if isinstance(node, ast.ClassDef) and node.name == owner.__name__]
    return {*inspect.get_annotations(owner)} | {
        node.attr
        for definition in classes
        for node in ast.walk(definition)
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and getattr(node.value, "id", "") == "self"
    }


def _parameters(value: Any, skip: int = 0) -> str | None:
    """Return the parameters of a function or class; None for other values, and if there is no signature."""
    if isinstance(value, type):
        if not _is_ours(value) or issubclass(value, enum.Enum) or vars(value).get("_is_protocol"):
            return None
        if issubclass(value, msgspec.Struct):
            return _struct_parameters(value)
    elif not inspect.isroutine(value):
        return None
    try:
        return parameters_of(value, skip)
    except TypeError, ValueError:
        return None


def _struct_parameters(struct: type[msgspec.Struct]) -> str:
    """Read the fields, because the signature of a struct evaluates annotations that may exist only for type checkers."""
    defaults = dict(zip(reversed(struct.__struct_fields__), reversed(struct.__struct_defaults__), strict=False))
    words = [
        name if defaults.get(name, msgspec.NODEFAULT) is msgspec.NODEFAULT else f"{name}=" for name in struct.__struct_fields__
    ]
    if (positional := len(struct.__match_args__)) < len(words):
        words.insert(positional, "*")
    return ", ".join(words)


def _member_parameters(owner: Any, name: str) -> str | None:
    if isinstance(owner, InterfaceClass):
        member = owner[name]
        return (
            ", ".join(f"{each}=" if each in member.optional else each for each in member.positional) if callable(member) else None
        )
    value = getattr(owner, name, None)
    takes_self = not inspect.ismethod(value) and not isinstance(inspect.getattr_static(owner, name, None), staticmethod)
    return _parameters(value, skip=takes_self) if callable(value) and not isinstance(value, type) else None


# Comparing


def breaks(recorded: Surface) -> Iterator[str]:
    """Yield a line for each recorded module, name or way to call it that the current code lacks."""
    for module_name, names in recorded.items():
        try:
            module = import_module(module_name)
        except ImportError as error:
            yield f"{module_name}: {error}"
            continue
        for path, parameters in names.items():
            yield from (f"{module_name}:{path}: {reason}" for reason in _name_breaks(module, path, parameters))


def _name_breaks(module: types.ModuleType, path: str, recorded: str | None) -> list[str]:
    name, _, member = path.partition(".")
    value = getattr(module, name, _ABSENT)
    if value is _ABSENT:
        return [] if member else ["is gone"]
    if member and not (hasattr(value, member) or (isinstance(value, type | InterfaceClass) and member in _members(value))):
        return ["is gone"]
    current = _member_parameters(value, member) if member else _parameters(value)
    if recorded is None or current in (None, recorded):
        return []
    if not member and [each.name for each in parse_parameters(recorded)] in getattr(value, "former_orders", ()):
        return []
    function = getattr(value, member or "__init__", None) if member or isinstance(value, type) else value
    keywords = getattr(function, "former_keywords", {})
    old = [each.replace(name=keywords.get(each.name, each.name)) for each in parse_parameters(recorded)]
    new = parse_parameters(current)
    if any(each.kind is each.VAR_KEYWORD for each in new):
        names = {each.name for each in new}
        old = [each for each in old if each.kind is not each.KEYWORD_ONLY or each.name in names]
    return list(parameter_breaks(old, new))


# The records


def load(release: str) -> Surface:
    """Return the record of a release."""
    surface: Surface = json.loads(lzma.decompress((RECORDS / f"{release}.json.xz").read_bytes()))
    return surface


def record(release: str) -> None:
    """Describe a commit in a process of its own, without the compiled core, and write its record."""
    with tempfile.TemporaryDirectory() as directory:
        extract(release, Path(directory))
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join([directory, str(ROOT)]), "HYPERCACHE_PURE": "1"}
        run = subprocess.run([sys.executable, "-c", _DESCRIBE], cwd=directory, env=environment, stdout=subprocess.PIPE, check=True)
    (RECORDS / f"{release}.json.xz").write_bytes(lzma.compress(run.stdout))


if __name__ == "__main__":
    if sys.argv[1:]:
        record(sys.argv[1])
    else:
        for commit in COMMITS:
            sys.stdout.writelines(f"{commit} {line}\n" for line in breaks(load(commit)))
