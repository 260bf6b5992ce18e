"""The declared boundary between Python and the compiled core matches both sides."""

from __future__ import annotations

import ast
import inspect
from pathlib import Path

import pytest

from hypercache import core

CORE = Path(core.__file__).parent
STUB = ast.parse((CORE / "_compiled.pyi").read_text())
OPERATORS = {"__call__", "__contains__", "__getitem__", "__iter__", "__len__", "__reversed__"}

needs_core = pytest.mark.skipif(not core.COMPILED, reason=core.REASON)


def members(scope: ast.Module | ast.ClassDef) -> dict[str, ast.stmt]:
    """Return the classes, functions and annotated variables of a module or class by name."""
    named = {node.name: node for node in scope.body if isinstance(node, ast.ClassDef | ast.FunctionDef)}
    return named | {node.target.id: node for node in scope.body if isinstance(node, ast.AnnAssign)}


def public(names) -> set[str]:
    return {name for name in names if not name.startswith("_") or name in OPERATORS}


def assert_same_parameters(declared: ast.FunctionDef, function) -> None:
    arguments = declared.args
    real = inspect.signature(function).parameters.values()
    names = [each.arg for each in (*arguments.posonlyargs, *arguments.args, *arguments.kwonlyargs)]
    assert names == [each.name for each in real], declared.name
    assert len(arguments.kwonlyargs) == sum(each.kind is each.KEYWORD_ONLY for each in real), declared.name
    assert len(arguments.defaults) == sum(each.default is not each.empty for each in real), declared.name


@needs_core
def test_stub_declares_every_function_and_every_class_with_public_members():
    from hypercache.core import _compiled

    own = {name: value for name, value in vars(_compiled).items() if getattr(value, "__module__", "") == _compiled.__name__}
    usable = public(name for name, value in own.items() if not isinstance(value, type) or public(vars(value)))
    assert usable <= public(members(STUB)) <= set(own)


@needs_core
@pytest.mark.parametrize("name", sorted(public(members(STUB))))
def test_stub_has_the_members_and_parameters_of_the_built_module(name):
    from hypercache.core import _compiled

    declared, real = members(STUB)[name], getattr(_compiled, name)
    if isinstance(declared, ast.FunctionDef):
        assert_same_parameters(declared, real)
        return
    assert public(members(declared)) == public(vars(real))
    for member in public(members(declared)) - OPERATORS:
        node, value = members(declared)[member], getattr(real, member)
        if isinstance(node, ast.AnnAssign) or "property" in map(ast.unparse, node.decorator_list):
            assert inspect.isdatadescriptor(value), member
        else:
            assert_same_parameters(node, value)
