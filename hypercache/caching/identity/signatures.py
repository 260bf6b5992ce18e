"""Finds the parameters that a callable really takes.

`functools.wraps` makes a wrapper report the signature of the function within, even if it adds, removes or reorders arguments. Keys
must follow the arguments that a caller passes, so the wrapper's bytecode is read to see how it passes them on. A call that is
not recognized counts as an unknown change, and keys then follow the way that each call is written.
"""

from __future__ import annotations

import dis
import inspect
import sys
from collections.abc import Callable, Collection, Iterator
from enum import IntEnum
from functools import partial
from inspect import Parameter, Signature
from itertools import takewhile
from types import CodeType, FunctionType, MethodType
from typing import Any, Final, NamedTuple

POSITIONAL: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
VARIADIC: Final = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_PACKING: Final = ("LIST_EXTEND", "LIST_TO_TUPLE", "CALL_INTRINSIC_1", "BUILD_MAP", "BUILD_TUPLE", "PUSH_NULL")
_CALLS: Final = ("PRECALL", "CALL")
_READING: Final = ("get", "items", "keys", "values", "copy")
_MODIFYING: Final = frozenset(
    "add append clear discard extend insert pop popitem remove reverse setdefault sort update".split()  # noqa: SIM905
)


class Change(IntEnum):
    """What wrappers do to the arguments of a function."""

    NONE = 0
    INDIRECT = 1  # they pass the function and its unchanged arguments to other code, as `asyncio.to_thread` takes them
    KNOWN = 2  # the signature differs, and names all arguments
    UNKNOWN = 3


class _Step(NamedTuple):
    """An instruction, in a form that does not depend on the version of Python."""

    operation: str  # LOAD and STORE for variables, CONSTANT, ATTRIBUTE, or the name of another instruction
    argument: Any
    growth: int  # of the stack


_END: Final = _Step("END", None, 0)


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> Signature:
    """Return the signature of a function, whose annotations may name what is imported only for type checkers."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def layers(function: Any) -> list[Any]:
    """Return a callable and those within it, outermost first."""
    if type(function) is MethodType:
        inner: Any = function.__func__
    else:
        inner = function.func if isinstance(function, partial) else getattr(function, "__wrapped__", None)
    return [function] if inner is None else [function, *layers(inner)]


def accepted_by(function: Any, ignored: Collection[str]) -> tuple[Signature, Change]:
    """Return the signature that a callable's callers use, and how it differs from the one that the callable reports."""
    inner = next(iter(layers(function)[1:]), None)
    if inner is None:
        return signature_of(function), Change.NONE
    if type(function) is MethodType or isinstance(function, partial):
        signature, change = accepted_by(inner, ignored)
        stand_in: Any = lambda: None  # noqa: E731 - only its signature is used
        stand_in.__signature__ = signature
        if type(function) is MethodType:
            return signature_of(MethodType(stand_in, function.__self__)), change
        change = max(change, Change.KNOWN) if hasattr(function, "__wrapped__") else change
        return signature_of(partial(stand_in, *function.args, **function.keywords)), change
    if getattr(function, "__signature__", None) not in (None, getattr(inner, "__signature__", None)):
        return signature_of(function), Change.NONE
    signature, change = accepted_by(inner, ignored)
    if hasattr(type(function), "cache_info") or hasattr(type(function), "cache_stats"):  # `lru_cache` and `cached`
        return signature, change
    signature, own_change = _Wrapper(function, inner, signature, ignored).accepted()
    return signature, max(change, own_change)


class _Wrapper:
    """A function or callable object that calls ``inner``, whose callers use ``signature``."""

    def __init__(self, wrapper: Any, inner: object, signature: Signature, ignored: Collection[str]) -> None:
        self._inner = signature
        self._ignored = ignored
        is_function = type(wrapper) is FunctionType
        self._function = wrapper if is_function else type(wrapper).__call__
        self._own = signature_of(wrapper if is_function else MethodType(self._function, wrapper), follow_wrapped=False)
        own = self._own.parameters.values()
        self._leading = [each.name for each in own if each.kind in POSITIONAL]
        self._args, self._kwargs = (next((each.name for each in own if each.kind is kind), None) for kind in VARIADIC)
        variables = {**wrapper.__globals__, **closure_of(wrapper)} if is_function else getattr(wrapper, "__dict__", {})
        self._reference = "LOAD" if is_function else "ATTRIBUTE"
        self._names = {name for name, value in variables.items() if value is inner}
        self._is_delegating = not self._names
        if self._is_delegating:  # to an object that has the function, such as a validator
            captured = closure_of(wrapper) if is_function else variables
            self._names = {name for name, value in captured.items() if callable(value) and not issubclass(type(value), partial)}

    def accepted(self) -> tuple[Signature, Change]:
        """See `accepted_by`."""
        own, inner = list(self._own.parameters.values()), list(self._inner.parameters.values())
        if self._args is None and self._kwargs is None:
            is_same = len(own) == len(inner) and all(map(_is_equivalent, own, inner))
            return (self._inner, Change.NONE) if is_same else (self._own, Change.KNOWN)
        if type(self._function) is not FunctionType:  # written in C
            return self._inner, Change.INDIRECT
        steps, calls = list(_steps(self._function.__code__)), set()
        for index, step in enumerate(steps):
            is_used = (
                step.operation == self._reference and step.argument in self._names and steps[index + 1].operation != "ATTRIBUTE"
            )
            # A function that is neither called nor passed on with the arguments is usually logged.
            if is_used and ((call := self._call_at(steps[index + 1 :])) is not None or _is_called(steps, index)):
                calls.add(call)
        supplied = {None if call is None else call[0] for call in calls}
        if len(supplied) != 1 or (count := supplied.pop()) is None or self._changes_variables(steps):
            return self._own, Change.UNKNOWN
        start = len(self._leading)
        remaining = inner[:start] + inner[start + count :]
        has_room = not count or sum(each.kind in POSITIONAL for each in inner) >= start + count
        if not (has_room and all(self._agrees(position, each, remaining) for position, each in enumerate(own))):
            return self._own, Change.UNKNOWN
        if count and self._is_delegating:
            return self._own, Change.UNKNOWN
        if count:
            return self._inner.replace(parameters=remaining), Change.KNOWN
        return self._inner, Change.INDIRECT if self._is_delegating or (0, True) in calls else Change.NONE

    def _agrees(self, position: int, own: Parameter, inner: list[Parameter]) -> bool:
        """Return whether a parameter of the wrapper means what the function's signature says about its name and position."""
        namesake = next((each for each in inner if each.name == own.name), None)
        if own.kind in VARIADIC or (namesake is None and own.default is own.empty):
            return True
        if own.kind is own.KEYWORD_ONLY:
            return namesake is None
        return inner[position : position + 1] == [namesake] and (own.default is own.empty or _is_equivalent(own, inner[position]))

    def _call_at(self, steps: list[_Step]) -> tuple[int, bool] | None:
        """Read what follows a reference to the function. Return None, unless it passes the wrapper's arguments on.

        Return how many arguments it inserts before ``*args``, and whether the function is itself an argument.
        """
        start, count, is_indirect = len(self._leading), 0, False
        if sys.version_info >= (3, 13) and steps[0].operation == "PUSH_NULL":  # it precedes the function in earlier versions
            steps = steps[1:]
        if [step[:2] for step in steps[:start]] != [("LOAD", name) for name in self._leading]:
            return None
        rest = steps[start:]
        if [step[:2] for step in rest[:2]] == [("LOAD", self._args), ("LOAD", self._kwargs)] and rest[2].operation in _CALLS:
            return 0, True  # as in `run(function, args, kwargs)`
        if self._args is not None:
            before = list(takewhile(lambda step: step[:2] != ("LOAD", self._args), rest))
            if before and before[-1].operation != "BUILD_LIST":
                return None
            for step in before[:-1]:
                count += step.growth
                if count <= 0 or "JUMP" in step.operation or step.operation.startswith(("STORE", "POP")):
                    return None
            is_indirect = bool(before) and before[-1].argument > start + count
            rest = rest[len(before) + 1 :]
        keywords = takewhile(lambda step: step.operation != "CALL_FUNCTION_EX", rest)
        named = [step for step in keywords if step.operation not in _PACKING]
        merge = [("LOAD", self._kwargs), ("DICT_MERGE", 1)]
        if [step[:2] for step in named[-2:]] == merge:
            del named[-2:]
        elif [step[:2] for step in named[:2]] == merge and named[-1].operation == "DICT_MERGE":
            named = named[2:-1]
        # An explicit keyword is harmless, because a caller cannot pass it as well.
        is_keyword = bool(named) and named[0].operation == "CONSTANT" and named[0].argument in list(self._inner.parameters)
        is_keyword |= bool(named) and named[-1].operation == "BUILD_CONST_KEY_MAP"  # several, before Python 3.14
        is_plain = not any(
            step.operation in ("DICT_UPDATE", "LIST_APPEND", "END") or step.argument == self._kwargs is not None for step in named
        )
        return (count, is_indirect) if not named or (is_keyword and is_plain) else None

    def _changes_variables(self, steps: list[_Step]) -> bool:
        """Return whether the wrapper assigns a parameter, or edits a named argument for which the function has a default."""
        parameters = self._inner.parameters
        for step, second, third in zip(steps, steps[1:], steps[2:], strict=False):
            if step.operation == "STORE" and step.argument in self._own.parameters:
                return True
            if step[:2] != ("LOAD", self._kwargs):
                continue
            if second.operation == "ATTRIBUTE" and second.argument not in _READING:
                edited = third
            elif third.operation in ("STORE_SUBSCR", "DELETE_SUBSCR"):
                edited = second
            else:
                continue
            if edited.operation != "CONSTANT" or (second.argument == "update" and parameters):
                return True
            parameter = parameters.get(edited.argument)
            if parameter is not None and parameter.default is not parameter.empty and parameter.name not in self._ignored:
                return True
        return False


def named_by_wrappers(function: Any, parameters: Collection[str]) -> set[str]:
    """Return the parameters whose names occur in the code of a wrapper, which may therefore supply them by keyword."""
    codes = (
        each.__code__ if type(each) is FunctionType else getattr(type(each).__call__, "__code__", None)
        for each in layers(function)[:-1]
    )
    constants = [step.argument for code in codes if code is not None for step in _steps(code) if step.operation == "CONSTANT"]
    names = [name for each in constants for name in (each if type(each) is tuple else (each,))]
    return {name for name in names if type(name) is str and name in parameters}


def modifies(function: Any, parameters: Collection[str]) -> bool:
    """Return whether a function's own code modifies the object of one of these parameters. Code that it calls is not read."""
    inner = layers(function)[-1]
    steps = list(_steps(inner.__code__)) if type(inner) is FunctionType else []
    return any(
        (second.operation == "ATTRIBUTE" and second.argument in _MODIFYING)
        or second.operation in ("STORE_ATTR", "DELETE_ATTR")
        or third.operation in ("STORE_SUBSCR", "DELETE_SUBSCR")
        for step, second, third in zip(steps, steps[1:], steps[2:], strict=False)
        if step.operation == "LOAD" and step.argument in parameters
    )


def _is_called(steps: list[_Step], index: int) -> bool:
    """Return whether the variable or attribute that a step loads is called. A call has a second entry on the stack."""
    is_attribute = steps[index].operation == "ATTRIBUTE"
    neighbor = steps[index + 1] if sys.version_info >= (3, 13) else steps[index - 1 - is_attribute]
    return neighbor.operation == "PUSH_NULL" or steps[index].growth + is_attribute > 1


def _is_equivalent(first: Parameter, second: Parameter) -> bool:
    one, other = first.default, second.default
    has_default = one is other or (type(one) is type(other) and type(one) in (int, float, str, bytes) and one == other)
    return first.name == second.name and first.kind == second.kind and has_default


def closure_of(function: Any) -> dict[str, Any]:
    """Return the variables of enclosing functions that a function uses, as far as they are assigned."""
    variables = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        try:
            variables[name] = cell.cell_contents
        except ValueError:
            continue
    return variables


def _steps(code: CodeType) -> Iterator[_Step]:
    """Yield the instructions of code, and then those of the functions that it defines."""
    cells = code.co_cellvars + code.co_freevars
    for each in dis.get_instructions(code):
        name, value, growth = each.opname, each.argval, dis.stack_effect(each.opcode, each.arg)
        if "_FAST" in name:
            # Since Python 3.13, an instruction may access two variables, and also loads the cells for a closure.
            operations = [word for word in name.split("_") if word in ("LOAD", "STORE", "DELETE")]
            for operation, variable in zip(operations, value if isinstance(value, tuple) else (value,), strict=True):
                is_load = operation == "LOAD"
                yield _Step("LOAD_CLOSURE" if variable in cells else "LOAD" if is_load else "STORE", variable, 1 if is_load else -1)
        elif name in ("LOAD_DEREF", "LOAD_GLOBAL", "STORE_DEREF"):
            yield _Step(name.partition("_")[0], value, growth)
        elif name in ("LOAD_ATTR", "LOAD_METHOD"):
            yield _Step("ATTRIBUTE", value, growth)
        elif name == "LOAD_CONST":
            yield _Step("CONSTANT", value, growth)
        elif name not in ("EXTENDED_ARG", "NOP"):
            yield _Step(name, value, growth)
    yield from (_END, _END)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _steps(constant)
