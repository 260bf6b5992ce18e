"""Reads the signatures and docstrings of Python objects, for tools/api_pages.py.

The imported object says where it is defined, which resolves lazy exports. The text comes from the source, because
attributes have no docstrings at run time, and because annotations would print differently on each Python version.
"""

import ast
import dataclasses
import enum
import functools
import inspect
import re
import sys
import textwrap
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from zope.interface.interface import InterfaceClass

from hypercache import core

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

SIGNATURE_WIDTH: Final = 80
"""A longer signature gets one line per parameter."""

_SECTION: Final = re.compile(r"^(Args|Attributes|Returns|Yields|Raises):\n((?:(?: {4}.*)?(?:\n|\Z))+)", re.MULTILINE)
_ITEM: Final = re.compile(r"^(\S[^:\n]*):\s(.*(?:\n .*)*)", re.MULTILINE)
_TYPED: Final = re.compile(r"(\w+(?: of \w+)?): (.+)")
"""The text of an interface's attribute starts with its type."""

_Function = ast.FunctionDef | ast.AsyncFunctionDef


class Docstring(NamedTuple):
    """A docstring in Google's style: its prose, and the text of each section, such as Args."""

    prose: str
    sections: dict[str, str]

    @classmethod
    def parse(cls, text: str | None) -> Docstring:
        """Split a docstring."""
        text = inspect.cleandoc(text or "")
        sections = {title: textwrap.dedent(body).strip() for title, body in _SECTION.findall(text)}
        return cls(_SECTION.sub("", text).strip(), sections)

    def items(self, section: str) -> dict[str, str]:
        """Return the ``name: text`` entries of a section."""
        return {name: " ".join(text.split()) for name, text in _ITEM.findall(self.sections.get(section, ""))}

    def item(self, section: str, name: str) -> str:
        """Return the entry of one name, which may share it with others, or an empty string."""
        return next((text for names, text in self.items(section).items() if name in names.split(", ")), "")


class Attribute(NamedTuple):
    """An attribute, a property or an enum member. The annotation may be empty."""

    name: str
    annotation: str
    text: str


class Definition(NamedTuple):
    """A class, an interface, a function, a method or a constant. The signature is Python source."""

    name: str
    signature: str
    docstring: Docstring
    attributes: Sequence[Attribute] = ()
    methods: Sequence[Definition] = ()


def define(module: str, name: str, members: Sequence[str], *, constructed: bool) -> Definition:
    """Describe a name of a module.

    Args:
        module: a module that has been imported.
        name: the name in that module.
        members: the members to describe, if the name is a class. Interfaces, protocols and enums get all of theirs.
        constructed: whether to describe the constructor of a class.
    """
    value = getattr(sys.modules[module], name)
    if isinstance(value, InterfaceClass):
        return _define_interface(value)
    if isinstance(value, type):
        return _define_class(value, members, constructed=constructed)
    if getattr(value, "__module__", "") == f"{core.__name__}._compiled":
        # The stub of the compiled core has the signature, and the function has the docstring.
        stub = ast.parse(Path(inspect.getfile(core)).with_name("_compiled.pyi").read_text())
        return Definition(name, _signature(_functions(stub.body, name)[0], None), Docstring.parse(value.__doc__))
    body = _body_that_defines(module, name)
    if functions := _functions(body, name):
        return _define_function(functions, value)
    found = _assignment(body, name)
    assert found is not None, f"{module} does not define {name}"
    statement, text = found
    # The version would change with each release.
    if statement.value is None or name == "__version__":
        return Definition(name, "", Docstring.parse(text))
    return Definition(name, f"{name} = {_literal(value, statement.value)}", Docstring.parse(text))


# Finding the source


@functools.cache
def _module_body(module: str) -> list[ast.stmt]:
    """Parse a module. The comment at the end of an assignment's line is kept as the assignment's ``comment``."""
    source = inspect.getsource(sys.modules[module])
    tree, lines = ast.parse(source), source.encode().splitlines()
    for node in ast.walk(tree):
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.end_lineno:
            comment = lines[node.end_lineno - 1][node.end_col_offset :].decode().partition("# ")[2]
            vars(node)["comment"] = "" if comment.startswith(("noqa", "type:")) else comment
    return tree.body


def _body_that_defines(module: str, name: str) -> list[ast.stmt]:
    """Follow the imports of a name to the module that defines it."""
    body = _module_body(module)
    if _functions(body, name) or _assignment(body, name):
        return body
    for statement in body:
        if isinstance(statement, ast.ImportFrom) and statement.module and name in (each.name for each in statement.names):
            return _body_that_defines(statement.module, name)
    return _module_body(getattr(sys.modules[module], name).__module__)


def _class_nodes(classes: Sequence[Any]) -> list[ast.ClassDef]:
    """Return the definitions of those classes that HyperCache defines in Python."""
    return [
        node
        for cls in classes
        if cls.__module__.startswith("hypercache.") and sys.modules[cls.__module__].__file__.endswith(".py")  # type: ignore[union-attr]
        for node in _module_body(cls.__module__)
        if isinstance(node, ast.ClassDef) and node.name == cls.__name__
    ]


def _functions(body: list[ast.stmt], name: str) -> list[_Function]:
    """Return the definitions of a function: its overloads, then its implementation."""
    return [node for node in body if isinstance(node, _Function) and node.name == name]


def _decorators(function: _Function) -> set[str]:
    return {ast.unparse(each).rpartition(".")[2] for each in function.decorator_list}


def _assignment(body: list[ast.stmt], target: str) -> tuple[ast.Assign | ast.AnnAssign, str] | None:
    """Return the first assignment to a target, and the docstring below it or else the comment on its line."""
    for statement, following in zip(body, [*body[1:], None], strict=True):
        if isinstance(statement, ast.Assign | ast.AnnAssign) and target in _targets(statement):
            if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant):
                return statement, str(following.value.value)
            return statement, vars(statement)["comment"]
    return None


def _targets(statement: ast.Assign | ast.AnnAssign) -> list[str]:
    return [ast.unparse(each) for each in (statement.targets if isinstance(statement, ast.Assign) else [statement.target])]


def _names(node: ast.ClassDef) -> Iterator[str]:
    """Yield the public names in the body of a class."""
    for statement in node.body:
        if isinstance(statement, _Function) and not statement.name.startswith("_"):
            yield statement.name
        elif isinstance(statement, ast.Assign | ast.AnnAssign):
            yield from (name for name in _targets(statement) if not name.startswith("_"))


# Signatures


def _literal(value: object, source: ast.expr) -> str:
    """Return a simple value itself, because the name of a constant tells the reader nothing. Otherwise return its source."""
    if type(value) in (int, float, str, bytes):
        return repr(value)
    return ast.unparse(source)


def _parameter(name: str, annotation: ast.expr | None, default: str | None) -> str:
    text = f"{name}: {ast.unparse(annotation)}" if annotation else name
    if default is None:
        return text
    return f"{text} = {default}" if annotation else f"{text}={default}"


def _parameters(node: _Function, function: Any) -> list[str]:
    """Return the parameters of a function as source, without ``self`` and private ones."""
    arguments = node.args
    values = {name: each.default for name, each in inspect.signature(function).parameters.items()} if function else {}
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = dict(zip(reversed(positional), reversed(arguments.defaults), strict=False))
    defaults |= {each: default for each, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True) if default}

    def shown(group: list[ast.arg]) -> list[str]:
        return [
            _parameter(each.arg, each.annotation, _literal(values.get(each.arg), defaults[each]) if each in defaults else None)
            for each in group
            if each.arg not in ("self", "cls") and not each.arg.startswith("_")
        ]

    parameters = shown(arguments.posonlyargs)
    if parameters:
        parameters.append("/")
    parameters += shown(arguments.args)
    if arguments.vararg:
        parameters.append(_parameter(f"*{arguments.vararg.arg}", arguments.vararg.annotation, None))
    elif arguments.kwonlyargs:
        parameters.append("*")
    parameters += shown(arguments.kwonlyargs)
    if arguments.kwarg:
        parameters.append(_parameter(f"**{arguments.kwarg.arg}", arguments.kwarg.annotation, None))
    return parameters


def _call(start: str, parameters: list[str], end: str = "") -> str:
    line = f"{start}({', '.join(parameters)}){end}"
    if len(line) <= SIGNATURE_WIDTH or not parameters:
        return line
    return f"{start}(\n" + "".join(f"    {each},\n" for each in parameters) + f"){end}"


def _signature(node: _Function, function: Any) -> str:
    decorators = "".join(f"@{name}\n" for name in sorted(_decorators(node) & {"classmethod", "staticmethod"}))
    keyword = "async def" if isinstance(node, ast.AsyncFunctionDef) else "def"
    result = f" -> {ast.unparse(node.returns)}" if node.returns else ""
    return decorators + _call(f"{keyword} {node.name}", _parameters(node, function), result)


def _define_function(nodes: list[_Function], function: Any) -> Definition:
    """Describe a function by its implementation, or by its overloads if only they have the parameters."""
    last = nodes[-1]
    only_variadic = last.args.vararg and not last.args.kwonlyargs and len(last.args.args) <= 1
    shown = nodes[:-1] if len(nodes) > 1 and only_variadic else [last]
    text = next(filter(None, map(ast.get_docstring, reversed(nodes))), "")
    return Definition(last.name, "\n".join(_signature(node, function) for node in shown), Docstring.parse(text))


def _constructor(cls: type, nodes: list[ast.ClassDef]) -> list[str] | None:
    """Return the parameters of a class, or None if it has the constructor of a built-in class."""
    if _has_fields(cls):
        return list(_field_parameters(cls, nodes))
    for node in nodes:
        for name in ("__init__", "__new__"):
            if functions := _functions(node.body, name):
                return _parameters(functions[-1], getattr(cls, name))
    return None


def _has_fields(cls: type) -> bool:
    """Return whether a class's constructor is generated from its annotated fields."""
    return issubclass(cls, msgspec.Struct) or dataclasses.is_dataclass(cls) or hasattr(cls, "_fields")


def _field_parameters(cls: type, nodes: list[ast.ClassDef]) -> Iterator[str]:
    keyword_only = False
    for name, parameter in inspect.signature(cls).parameters.items():
        if parameter.kind is parameter.KEYWORD_ONLY and not keyword_only:
            keyword_only = True
            yield "*"
        field = next(found[0] for node in nodes if (found := _assignment(node.body, name)))
        assert isinstance(field, ast.AnnAssign)
        yield _parameter(name, field.annotation, _literal(parameter.default, field.value) if field.value else None)


# Classes


def _define_class(cls: type, members: Sequence[str], *, constructed: bool) -> Definition:
    nodes = _class_nodes(cls.__mro__)
    parameters = _constructor(cls, nodes) if constructed else None
    if issubclass(cls, enum.Enum) or vars(cls).get("_is_protocol"):
        members = [name for node in nodes for name in _names(node)]
        parameters = [base.__name__ for base in cls.__bases__]
    elif constructed and _has_fields(cls):
        members = [*inspect.signature(cls).parameters, *members]
    attributes, methods = [], []
    for name in dict.fromkeys(members):
        if method := _define_method(cls, nodes, name):
            methods.append(method)
        else:
            attributes.append(_define_attribute(nodes, name))

    prose, sections = Docstring.parse(ast.get_docstring(nodes[0]))
    sections.pop("Attributes", None)
    if not constructed:
        sections.pop("Args", None)
    signature = f"class {cls.__name__}" if parameters is None else _call(f"class {cls.__name__}", parameters)
    return Definition(cls.__name__, signature, Docstring(prose, sections), attributes, methods)


def _define_method(cls: type, nodes: list[ast.ClassDef], name: str) -> Definition | None:
    """Describe a method, with the docstring of the one that it overrides if it has none. Return None for an attribute."""
    found = [functions for node in nodes if (functions := _functions(node.body, name))]
    if not found or _decorators(found[0][0]) & {"property", "cached_property"}:
        return None
    own, *inherited = (_define_function(functions, getattr(cls, name)) for functions in found)
    return own._replace(docstring=next((each.docstring for each in (own, *inherited) if each.docstring.prose), own.docstring))


def _define_attribute(nodes: list[ast.ClassDef], name: str) -> Attribute:
    """Describe an attribute by the first annotation and the first text that the class or its bases have."""
    found = [each for node in nodes for each in _mentions(node, name)]
    annotation = next((ast.unparse(annotation) for annotation, _ in found if annotation), "")
    text = next((text for _, text in found if text), "")
    return Attribute(name, re.sub(r"^(?:ClassVar|Final)(?:\[(.*)\])?$", r"\1", annotation), " ".join(text.split()))


def _mentions(node: ast.ClassDef, name: str) -> Iterator[tuple[ast.expr | None, str]]:
    """Yield the annotation and the text of each place where a class describes an attribute."""
    docstring = Docstring.parse(ast.get_docstring(node))
    yield None, docstring.item("Attributes", name)
    for getter in _functions(node.body, name)[:1]:
        yield getter.returns, ast.get_docstring(getter) or ""
    methods = [each for each in node.body if isinstance(each, _Function)]
    for body, target in [(node.body, name), *((each.body, f"self.{name}") for each in methods)]:
        if found := _assignment(body, target):
            yield getattr(found[0], "annotation", None), found[1]
    for constructor in _functions(node.body, "__init__"):
        for argument in (*constructor.args.args, *constructor.args.kwonlyargs):
            if argument.arg == name:
                yield argument.annotation, docstring.item("Args", name)


def _define_interface(interface: Any) -> Definition:
    """Describe an interface with its own members. The signature names the interfaces that it extends."""
    (node,) = _class_nodes([interface])
    attributes, methods = [], []
    for name in _names(node):
        if functions := _functions(node.body, name):
            methods.append(_define_function(functions, None))
        else:
            text = " ".join(interface[name].getDoc().split())
            typed = _TYPED.fullmatch(text)
            attributes.append(Attribute(name, typed[1], typed[2]) if typed else Attribute(name, "", text))
    signature = f"class {node.name}({', '.join(map(ast.unparse, node.bases))})"
    return Definition(node.name, signature, Docstring.parse(ast.get_docstring(node)), attributes, methods)
