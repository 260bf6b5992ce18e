#!/usr/bin/env python3
"""Records the API that docs/reference/public-api.md declares, unless it has changed incompatibly.

The page lists the names. This tool imports them and describes each as an `Entry`. tests/public_api compares the entries with the
recorded ones. An entry holds only what is equal on all Python versions.
"""

import dis
import enum
import inspect
import json
import re
import sys
import types
from importlib import import_module
from inspect import Parameter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from zope.interface.interface import InterfaceClass

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

ROOT: Final = Path(__file__).parents[1]
PAGE: Final = ROOT / "docs" / "reference" / "public-api.md"
SNAPSHOT: Final = ROOT / "tests" / "public_api" / "snapshot.json"

_ROW: Final = re.compile(r"^\| `([\w.]+)` \|([^|]*)\|", re.MULTILINE)
_NAME: Final = re.compile(r"`(\w+)(\(\))?`")
_CALLABLE: Final = re.compile(r"(?:[\w.]+\.)?Callable\[\[")
_POSITIONAL: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIADIC: Final = {Parameter.VAR_POSITIONAL: "*", Parameter.VAR_KEYWORD: "**"}
_ABSENT: Final = object()


class Declaration(NamedTuple):
    """A name on the page.

    Attributes:
        constructed: users may call the class, so its constructor is public.
        members: the public methods and attributes of a class.
    """

    module: str
    name: str
    constructed: bool = False
    members: tuple[str, ...] = ()

    @property
    def path(self) -> str:
        """The dotted name."""
        return f"{self.module}.{self.name}"


class Entry(msgspec.Struct, frozen=True, omit_defaults=True):
    """What users rely on in one name.

    Attributes:
        kind: such as "class", "async method" or "attribute".
        parameters: as in a ``def``, without annotations and with ``=`` for a default: ``key, /, *, ttl=``.
        implemented: users write this method and HyperCache calls it, so even a new optional parameter breaks them.
        value: the value of a constant or of an enum member.
        arguments: the number of arguments of an attribute that is annotated as a Callable.
        bases: the declared and built-in base classes.
        required: the members that an implementation must have.
    """

    kind: str
    parameters: str | None = None
    implemented: bool = False
    value: str | None = None
    arguments: int | None = None
    bases: tuple[str, ...] = ()
    required: tuple[str, ...] = ()


# Reading the page


def declarations(page: str) -> list[Declaration]:
    """Return the names in the tables of a page. A row starts with a module and lists names, or with a class and lists members."""
    names = declared_names(page)
    members: dict[str, tuple[str, ...]] = {}
    for owner, cell in _ROW.findall(page):
        if _NAME.sub("", cell).strip(", "):
            raise ValueError(f"the row of {owner} must list only names in its second column")
        if owner[0].isupper():
            members[owner] = (*members.get(owner, ()), *(name for name, _ in _NAME.findall(cell)))
    if unknown := members.keys() - {each.name for each in names}:
        raise ValueError(f"no module's row declares {', '.join(sorted(unknown))}")
    return [each._replace(members=members.get(each.name, ())) for each in names]


def declared_names(text: str) -> list[Declaration]:
    """Return the names that the rows of modules list in a part of the page, without their members."""
    rows = [(owner, cell) for owner, cell in _ROW.findall(text) if not owner[0].isupper()]
    return [Declaration(owner, name, bool(parentheses)) for owner, cell in rows for name, parentheses in _NAME.findall(cell)]


# Describing the code


def describe(declared: Iterable[Declaration]) -> dict[str, Entry]:
    """Return the entries of the declared names and their members, by dotted name. Those that do not exist are left out."""
    found = [(each, value) for each in declared if (value := _look_up(each)) is not _ABSENT]
    classes = {value: each.name for each, value in found if isinstance(value, type)}
    entries = {}
    for each, value in found:
        if isinstance(value, InterfaceClass):
            entry, members = _describe_interface(value)
        elif isinstance(value, type):
            entry, members = _describe_class(value, each, classes)
        else:
            entry, members = _describe_value(each.name, value), {}
        entries[each.path] = entry
        entries |= {f"{each.path}.{name}": member for name, member in members.items()}
    return entries


def _look_up(declaration: Declaration) -> Any:
    try:
        module = import_module(declaration.module)
    except ModuleNotFoundError as error:
        if not f"{declaration.module}.".startswith(f"{error.name}."):
            raise
        return _ABSENT
    return getattr(module, declaration.name, _ABSENT)


def _describe_value(name: str, value: object) -> Entry:
    if isinstance(value, types.GenericAlias):
        return Entry("type alias", value=repr(value))
    if callable(value):
        return _describe_function("function", value)
    if name.isupper() and isinstance(value, int | float | str | bytes):
        return Entry("constant", value=repr(value))
    return Entry("variable")


def _describe_function(kind: str, function: Callable[..., Any], *, skip: int = 0, implemented: bool = False) -> Entry:
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        kind = f"async {kind}"
    return Entry(kind, parameters_of(function, skip), implemented)


def _describe_interface(interface: Any) -> tuple[Entry, dict[str, Entry]]:
    members = {
        name: Entry("method", re.sub(r"=[^,]*", "=", member.getSignatureString()[1:-1]), implemented=True)
        if callable(member)
        else Entry("attribute")
        for name, member in interface.namesAndDescriptions(all=True)
    }
    return Entry("interface", required=tuple(sorted(members))), members


def _describe_class(cls: type, declaration: Declaration, classes: Mapping[type, str]) -> tuple[Entry, dict[str, Entry]]:
    bases = tuple(
        sorted(classes.get(base, base.__name__) for base in cls.__mro__[1:-1] if base in classes or base.__module__ == "builtins")
    )
    if issubclass(cls, enum.Enum):
        values = {name: Entry("enum member", value=repr(member.value)) for name, member in cls.__members__.items()}
        return Entry("enum", bases=bases), values
    protocols = [base for base in cls.__mro__ if _is_protocol(base) and base.__module__ != "typing"] if _is_protocol(cls) else []
    required = {name for base in protocols for name in (*vars(base), *inspect.get_annotations(base)) if not name.startswith("_")}
    required |= getattr(cls, "__abstractmethods__", set())
    members = {
        name: member
        for name in sorted({*declaration.members, *required})
        if (member := _describe_member(cls, name, implemented=name in required)) is not None
    }
    parameters = _constructor_of(cls) if declaration.constructed else None
    return Entry("class", parameters, bases=bases, required=tuple(sorted(required))), members


def _is_protocol(cls: type) -> bool:
    return bool(vars(cls).get("_is_protocol"))


def _constructor_of(cls: type) -> str:
    inherited = not any(inspect.isfunction(inspect.getattr_static(cls, name)) for name in ("__init__", "__new__"))
    if inherited and issubclass(cls, BaseException | bytes):
        return "*args"  # these built-in classes have no signature
    return parameters_of(cls)


def _describe_member(cls: type, name: str, *, implemented: bool) -> Entry | None:
    member = next((vars(base)[name] for base in cls.__mro__ if name in vars(base)), _ABSENT)
    if isinstance(member, classmethod | staticmethod):
        return _describe_function("class method", getattr(cls, name), implemented=implemented)
    if callable(member) and inspect.isroutine(member):
        return _describe_function("method", member, skip=1, implemented=implemented)
    for base in cls.__mro__:
        if name in (annotations := inspect.get_annotations(base)):
            return Entry("attribute", arguments=_argument_count(str(annotations[name])))
    if member is not _ABSENT or any(name in _assigned_by_constructor(base) for base in cls.__mro__):
        return Entry("attribute")
    return None


def _assigned_by_constructor(cls: type) -> set[str]:
    constructor = vars(cls).get("__init__")
    if not inspect.isfunction(constructor):
        return set()
    return {each.argval for each in dis.get_instructions(inspect.unwrap(constructor)) if each.opname == "STORE_ATTR"}


def _argument_count(annotation: str) -> int | None:
    """Return 2 for ``Callable[[int, dict[str, int]], None]``, and None for another type.

    The annotation is not evaluated, because its names may be imported for type checkers only.
    """
    start = _CALLABLE.match(annotation)
    if start is None:
        return None
    rest, replaced = annotation[start.end() :], 1
    while replaced:
        rest, replaced = re.subn(r"\[[^\[\]]*\]", "", rest)
    arguments = rest.partition("]")[0]
    return arguments.count(",") + 1 if arguments else 0


def parameters_of(function: Callable[..., Any], skip: int = 0) -> str:
    """Return a function's parameters in the form of `Entry`, without the first ``skip``."""
    parameters = [
        Parameter(each.name, each.kind, default=Parameter.empty if each.default is Parameter.empty else None)
        for each in list(inspect.signature(function).parameters.values())[skip:]
        # pytest passes a fixture's private parameters itself.
        if not (each.name.startswith("_") and type(function).__module__.startswith("_pytest"))
    ]
    return str(inspect.Signature(parameters))[1:-1].replace("=None", "=")


# Comparing


def breaks(recorded: Mapping[str, Entry], current: Mapping[str, Entry]) -> list[str]:
    """Return a line for each change that can break code that was written for the recorded API."""
    return [f"{name}: {reason}" for name, old in recorded.items() for reason in _entry_breaks(old, current.get(name))]


def _entry_breaks(old: Entry, new: Entry | None) -> Iterator[str]:
    if new is None:
        yield "was removed from the code or from the page"
        return
    if new.kind != old.kind:
        yield f"changed from {old.kind} to {new.kind}"
        return
    if new.value != old.value:
        yield f"its value changed from {old.value} to {new.value}"
    if old.arguments is not None and new.arguments != old.arguments:
        yield f"is no longer a Callable with {old.arguments} arguments"
    yield from (f"no longer derives from {base}" for base in old.bases if base not in new.bases)
    yield from (f"implementations now need {name}" for name in new.required if name not in old.required)
    if old.parameters is None or new.parameters == old.parameters:
        return
    if new.parameters is None:
        yield "its constructor is no longer declared"
    elif old.implemented:
        yield f"implementations take ({old.parameters}), not ({new.parameters})"
    else:
        yield from parameter_breaks(parse_parameters(old.parameters), parse_parameters(new.parameters))


def parse_parameters(parameters: str) -> list[Parameter]:
    """Reverse `parameters_of`."""
    words = parameters.split(", ") if parameters else []
    kind: inspect._ParameterKind = Parameter.POSITIONAL_ONLY if "/" in words else Parameter.POSITIONAL_OR_KEYWORD
    parsed = []
    for word in words:
        name = word.strip("*=")
        if word == "/":
            kind = Parameter.POSITIONAL_OR_KEYWORD
        elif word.startswith("**"):
            parsed.append(Parameter(name, Parameter.VAR_KEYWORD))
        elif word.startswith("*"):
            kind = Parameter.KEYWORD_ONLY
            if name:
                parsed.append(Parameter(name, Parameter.VAR_POSITIONAL))
        else:
            parsed.append(Parameter(name, kind, default=None if word.endswith("=") else Parameter.empty))
    return parsed


def parameter_breaks(old: list[Parameter], new: list[Parameter]) -> Iterator[str]:
    """Yield the reasons why a call with the old parameters can fail with the new ones."""
    unmatched = {each.name: each for each in new if each.kind not in _VARIADIC}
    positional = [each.name for each in new if each.kind in _POSITIONAL]
    for index, before in enumerate(old):
        if before.kind in _VARIADIC:
            if not any(each.kind is before.kind for each in new):
                yield f"{_VARIADIC[before.kind]}{before.name} was removed"
            elif before.kind is Parameter.VAR_POSITIONAL and len(positional) > index:
                yield f"parameter {positional[index]} takes an argument of *{before.name}"
            continue
        at_its_position = positional[index] if index < len(positional) else ""
        after = unmatched.pop(at_its_position if before.kind is Parameter.POSITIONAL_ONLY else before.name, None)
        if after is None:
            yield f"parameter {before.name} was removed or renamed"
        elif after.kind not in (before.kind, Parameter.POSITIONAL_OR_KEYWORD):
            yield f"parameter {before.name} became {after.kind.description}"
        elif before.kind in _POSITIONAL and after.name != at_its_position:
            yield f"parameter {before.name} moved"
        elif before.default is not Parameter.empty and after.default is Parameter.empty:
            yield f"parameter {before.name} lost its default"
    yield from (f"new parameter {name} is required" for name, each in unmatched.items() if each.default is Parameter.empty)


# The snapshot


def missing(declared: Iterable[Declaration], entries: Mapping[str, Entry]) -> list[str]:
    """Return the declared names and members that have no entry."""
    paths = (path for each in declared for path in (each.path, *(f"{each.path}.{member}" for member in each.members)))
    return [path for path in paths if path not in entries]


def load(snapshot: Path = SNAPSHOT) -> dict[str, Entry]:
    """Return the recorded entries."""
    return msgspec.json.decode(snapshot.read_bytes(), type=dict[str, Entry])


def record(page: Path = PAGE, snapshot: Path = SNAPSHOT) -> list[str]:
    """Write the snapshot, one entry per line. If a name is missing or broken, write nothing and return the reasons."""
    declared = declarations(page.read_text(encoding="utf-8"))
    recorded, current = load(snapshot), describe(declared)
    problems = breaks(recorded, current)
    problems += [f"{path}: is declared, but does not exist" for path in missing(declared, current) if path not in recorded]
    if not problems:
        lines = (f"{json.dumps(name)}: {json.dumps(msgspec.to_builtins(current[name]))}" for name in sorted(current))
        snapshot.write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")
    return problems


if __name__ == "__main__":
    if refusals := record():
        sys.exit("\n".join(["Nothing was recorded. Restore these names or keep them compatible:", *refusals]))
