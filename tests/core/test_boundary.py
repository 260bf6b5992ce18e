"""The declared boundary between Python and the compiled core matches both sides."""

import ast
import inspect
import re
from abc import ABCMeta
from collections import OrderedDict, deque
from pathlib import Path
from random import Random

import pytest
from Cython.Compiler import Errors, Main, Options, Pipeline
from Cython.Compiler.ParseTreeTransforms import AnalyseExpressionsTransform
from Cython.Compiler.Scanning import FileSourceDescriptor
from Cython.Compiler.Visitor import TreeVisitor

from hypercache import core
from hypercache.core.handlers import ImmediateFastPath, RaftFastPath
from hypercache.values import expiring_hashes, hashes, lists, registry, sets, sorted_sets, streams

CORE = Path(core.__file__).parent
STUB = ast.parse((CORE / "_compiled.pyi").read_text())
CONTRACTS = ast.parse((CORE / "contracts.py").read_text())
# The classes that the core uses without a protocol: standard types, and those that it imports.
KNOWN_CLASSES = (
    *(ABCMeta, OrderedDict, Random, bytes, deque, dict, int, list, set, slice, str),
    *(ImmediateFastPath, RaftFastPath, registry.ValueType, hashes.Hash, lists.List, sets.Set, sorted_sets.SortedSet),
    expiring_hashes.ExpiringHash,
    *(streams.Stream, streams.ExactNode, streams.Group, streams.Consumer, streams.Deliveries, streams.Pending),
)
OPERATORS = {"__call__", "__contains__", "__getitem__", "__iter__", "__len__", "__reversed__"}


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


def test_stub_declares_every_function_and_every_class_with_public_members():
    from hypercache.core import _compiled

    own = {name: value for name, value in vars(_compiled).items() if getattr(value, "__module__", "") == _compiled.__name__}
    usable = public(name for name, value in own.items() if not isinstance(value, type) or public(vars(value)))
    assert usable <= public(members(STUB)) <= set(own)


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


class AttributeLookups(TreeVisitor):
    """Collects the attributes that Cython looks up by name at run time, each with one source position."""

    def __init__(self) -> None:
        super().__init__()
        self.found: dict[str, str] = {}

    def visit_Node(self, node) -> None:
        self.visitchildren(node)

    def visit_AttributeNode(self, node) -> None:
        if node.is_py_attr:
            self.found[str(node.attribute)] = f"{node.pos[0].get_description()}:{node.pos[1]}"
        self.visitchildren(node)


@pytest.fixture
def lookups(tmp_path) -> dict[str, str]:
    """Run Cython up to its type analysis, which tells Python attributes from C fields."""
    Errors.init_thread()
    output = tmp_path / "unused.c"
    options = Options.CompilationOptions(Options.default_options, language_level=3, output_file=str(output))
    context = Main.Context.from_options(options)
    source = Main.CompilationSource(FileSourceDescriptor(str(CORE / "_compiled.pyx")), "hypercache.core._compiled", str(CORE))
    stages = Pipeline.create_pyx_pipeline(context, options, Main.create_default_resultobj(source, options))
    last = [type(stage) for stage in stages].index(AnalyseExpressionsTransform)
    error, tree = Pipeline.run_pipeline(stages[: last + 1], source)
    assert error is None
    visitor = AttributeLookups()
    visitor.visit(tree)
    by_getattr = {
        name: path.name for path in CORE.rglob("*.pxi") for name in re.findall(r'getattr\([\w.]+, "(\w+)"', path.read_text())
    }
    return {name: position for name, position in (visitor.found | by_getattr).items() if not name.startswith("__")}


def class_members(module: ast.Module) -> set[str]:
    return {name for node in module.body if isinstance(node, ast.ClassDef) for name in members(node)}


@pytest.mark.slow
def test_declared_attributes_match_those_that_the_core_looks_up(lookups):
    declared = class_members(CONTRACTS) | class_members(STUB) | {name for cls in KNOWN_CLASSES for name in dir(cls)}
    assert {name: position for name, position in lookups.items() if name not in declared} == {}
    assert class_members(CONTRACTS) - set(lookups) == set()


def test_mypy_checks_an_implementation_of_every_protocol():
    checks = (Path(__file__).parents[2] / "tools" / "core_conformance.py").read_text()
    assert set(re.findall(r"list\[contracts\.(\w+)", checks)) == set(members(CONTRACTS))
