"""Finds the parameters that a callable really takes.

`functools.wraps` makes a wrapper report the signature of the function within, even if it changes the arguments. Only a wrapper's
own calls of that function are read, and those of a helper that it names. What other code does is observed instead: see `_checks`.
"""

from __future__ import annotations

import builtins
import dis
import inspect
from annotationlib import Format
from collections.abc import Callable, Collection, Iterator
from enum import IntEnum
from functools import partial
from inspect import Parameter, Signature
from types import CodeType, FunctionType, MethodType
from typing import Any, Final, NamedTuple

POSITIONAL: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
VARIADIC: Final = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_CALLS: Final = ("CALL", "CALL_KW", "CALL_FUNCTION_EX")
_SEQUENCES: Final = ("BUILD_LIST", "BUILD_TUPLE")
_SKIPPED: Final = ("EXTENDED_ARG", "NOP", "NOT_TAKEN", "RESUME", "CALL_INTRINSIC_1")
_COMMON_LITERALS: Final = ("None", "True", "False", "''", "-1")
_NEW_FUNCTION: Final = ("MAKE_FUNCTION", "SET_FUNCTION_ATTRIBUTE")
_BINDING: Final = (("ATTRIBUTE", "bind"), ("ATTRIBUTE", "bind_partial"))
_PASSING_PACKAGES: Final = ("pybreaker", "retrying", "stamina", "tenacity")
"""Their decorators are known to pass the arguments on, which saves the computations that would show it."""
_LOGGING: Final = frozenset("critical debug error exception format info len log print repr str warning".split())  # noqa: SIM905
"""The names of functions that only read the arguments that they get."""
_READING: Final = ("get", "items", "keys", "values", "copy")
_MODIFYING: Final = frozenset(
    "add append clear discard extend insert pop popitem remove reverse setdefault sort update".split()  # noqa: SIM905
)


class Change(IntEnum):
    """What wrappers do to the arguments of a function."""

    NONE = 0
    KNOWN = 1  # the signature differs, and names all arguments
    INDIRECT = 2  # they may apply other defaults, as the function that `functools.singledispatch` chooses does
    KEYWORDS = 3  # they edit only named arguments
    UNKNOWN = 4  # they may move positional arguments


class Accepted(NamedTuple):
    """How a callable takes its arguments."""

    signature: Signature  # which its callers use
    source: Any  # the callable within it that defines these parameters
    change: Change = Change.NONE  # from the signature that it reports
    is_assumed: bool = False  # whether other code gets the arguments on their way to ``source``, and is assumed to pass them on
    is_conditional: bool = False  # whether a wrapper may move the arguments of some calls, and pass others on


class _Node(NamedTuple):
    """An instruction, in a form that does not depend on the version of Python."""

    operation: str  # LOAD and STORE for variables, CONSTANT, ATTRIBUTE, * for an unpacked argument, or the instruction's name
    argument: Any = None
    operands: tuple[_Node, ...] = ()


_NULL: Final = _Node("PUSH_NULL")


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> Signature:
    """Return the signature of a function, whose annotations may name what is imported only for type checkers."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def layers(function: Any) -> list[Any]:
    """Return a callable and those within it, outermost first."""
    if type(function) is MethodType:
        inner: Any = function.__func__
    else:
        inner = function.func if isinstance(function, partial) else getattr(function, "__wrapped__", None)
    return [function] if inner is None else [function, *layers(inner)]


def accepted_by(function: Any, ignored: Collection[str]) -> Accepted:
    """Return how a callable takes its arguments."""
    inner = next(iter(layers(function)[1:]), None)
    if inner is None:
        return Accepted(signature_of(function), function)
    if type(function) is MethodType or isinstance(function, partial):
        within = accepted_by(inner, ignored)
        stand_in: Any = lambda: None  # noqa: E731 - only its signature is used
        stand_in.__signature__ = within.signature
        if type(function) is MethodType:
            return within._replace(signature=signature_of(MethodType(stand_in, function.__self__)))
        change = max(within.change, Change.KNOWN) if hasattr(function, "__wrapped__") else within.change
        return within._replace(signature=signature_of(partial(stand_in, *function.args, **function.keywords)), change=change)
    # numba runs a compiled copy of the function, which cannot be observed.
    is_compiled = _package_of(function) == "numba"
    if is_compiled or getattr(function, "__signature__", None) not in (None, getattr(inner, "__signature__", None)):
        return Accepted(signature_of(function), function)
    within = accepted_by(inner, ignored)
    if hasattr(type(function), "cache_info") or hasattr(type(function), "cache_stats"):  # `lru_cache` and `cached`
        return within
    if _package_of(function) in _PASSING_PACKAGES:
        return within
    if _package_of(function) == "functools":  # `singledispatch`
        return within._replace(change=max(within.change, Change.INDIRECT))
    parameters, code = _read(function, inner)
    is_conditional = code.chooses()
    own = _through(function, inner, within.signature, ignored, parameters, code)
    if is_conditional and own.change is Change.NONE:
        own = own._replace(source=inner, is_assumed=True)
    if own.source is inner:
        own = own._replace(source=within.source, is_assumed=own.is_assumed or within.is_assumed)
    return own._replace(change=max(own.change, within.change), is_conditional=is_conditional or within.is_conditional)


def _package_of(wrapper: Any) -> str:
    """Return the package that defines a wrapper. Its ``__module__`` is that of the function within."""
    module = wrapper.__globals__.get("__name__") if type(wrapper) is FunctionType else type(wrapper).__module__
    return str(module).partition(".")[0]


def _read(wrapper: Any, inner: object) -> tuple[Signature, _Code]:
    """Return a wrapper's own signature and code."""
    if wrapper.__class__ is not type(wrapper) and (hook := getattr(wrapper, "_self_wrapper", None)) is not None:
        # wrapt calls ``hook(wrapped, instance, args, kwargs)``.
        own = Signature([Parameter("args", Parameter.VAR_POSITIONAL), Parameter("kwargs", Parameter.VAR_KEYWORD)])
        return own, _Code(hook, inner, [inner, None, _Code.ARGS, _Code.KWARGS])
    call = wrapper if type(wrapper) is FunctionType else MethodType(type(wrapper).__call__, wrapper)
    return signature_of(call, follow_wrapped=False), _Code(call, inner, [])


def _through(wrapper: Any, inner: object, signature: Signature, ignored: Collection[str], own: Signature, code: _Code) -> Accepted:
    """Like `accepted_by`, for one wrapper of ``inner``, whose callers use ``signature``."""
    parameters = list(signature.parameters.values())
    is_variadic = any(each.kind in VARIADIC for each in own.parameters.values())
    counts, is_assumed = code.insertions()
    if not is_variadic:
        if len(own.parameters) == len(parameters) and all(map(_is_equivalent, own.parameters.values(), parameters, strict=False)):
            return Accepted(signature, wrapper)
        # The wrapper's own parameters tell all, unless it has another name for an ignored one.
        renamed = {each.name for each in parameters[: len(own.parameters)]} - own.parameters.keys()
        if renamed.isdisjoint(ignored) or is_assumed or counts != {0} or code.leading != list(own.parameters):
            return Accepted(own, wrapper, Change.KNOWN)
    if not code.nodes or any(each[:2] in _BINDING for each in code.nodes):  # written in C, or it uses `Signature.bind`
        return Accepted(signature, inner, is_assumed=True)
    start, count = len(code.leading), next(iter(counts), 0) if len(counts) < 2 else None
    if count is None or (count and sum(each.kind in POSITIONAL for each in parameters) < start + count):
        return Accepted(own, wrapper, Change.UNKNOWN)
    signature = signature.replace(parameters=parameters[:start] + parameters[start + count :])
    names = list(signature.parameters)
    optional = {name for name, each in signature.parameters.items() if each.default is not each.empty and name not in ignored}
    is_edited = code.edits(optional) or not is_variadic
    for position, each in enumerate(own.parameters.values()):
        if each.kind in POSITIONAL and each.name in names and names.index(each.name) != position:
            return Accepted(own, wrapper, Change.UNKNOWN)
        if each.default is not each.empty and (each.kind in POSITIONAL or each.name in names):
            is_edited |= not _is_equivalent(each, signature.parameters.get(each.name))
    return Accepted(signature, inner, Change.KEYWORDS if is_edited else Change.KNOWN if count else Change.NONE, is_assumed)


class _Code:
    """The code of a callable that passes its arguments on to ``inner``. It gets ``values`` as its first arguments."""

    ARGS: Final = object()
    KWARGS: Final = object()

    def __init__(self, function: Any, inner: Any, values: list[Any]) -> None:
        if type(function) not in (FunctionType, MethodType) and callable(function):
            function = MethodType(type(function).__call__, function)
        if type(function) is MethodType:
            function, values = function.__func__, [function.__self__, *values]
        self._inner = inner
        self.nodes = list(_nodes(function.__code__)) if type(function) is FunctionType else []
        if self.nodes:
            own = inspect.getargs(function.__code__)
            has_tuple = any(each is self.ARGS for each in values)
            self.leading = [] if has_tuple else own.args[len(values) : function.__code__.co_argcount]
            self._takes_args = has_tuple or own.varargs is not None
            self._variables = {**function.__globals__, **closure_of(function), **dict.fromkeys(function.__code__.co_varnames)}
            self._variables |= {
                own.varargs or "*": self.ARGS,
                own.varkw or "**": self.KWARGS,
                **dict(zip(own.args, values, strict=False)),
            }

    def insertions(self, *, reads_helpers: bool = True) -> tuple[set[int | None], bool]:
        """Return how many arguments each call of ``inner`` inserts, and whether other code may call it too.

        None stands for any other change of their positions.
        """
        counts: set[int | None] = set()
        is_handed_on = False
        is_only_logged = not any(each.operation == "STORE" and each.argument in self.leading for each in self.nodes)
        for target, arguments, _ in self._calls():
            callee, values = self._value(target), list(map(self._value, arguments))
            if callee is self._inner:
                counts.add(self._inserted(arguments))
            elif callee is partial and _unpacks(arguments) and values[0] is self._inner:
                counts.add(self._inserted(arguments[1:]))
            elif type(callee) is partial and callee.func is self._inner and callee.args:
                counts.add(None)
            else:
                is_handed_on |= self._has_args(arguments)
                if self._has_args(arguments) or any(each is self.KWARGS for each in values):
                    is_only_logged &= _is_named(target, _LOGGING) and not (values and values[0] is self._inner)
                if reads_helpers and type(callee) is FunctionType and len(values) == 2 and values[0] is self._inner:
                    found, _ = _Code(callee, self._inner, values[:1]).insertions(reads_helpers=False)  # ``helper(inner, *args)``
                    counts |= {None} if found - {0} else set()
        return counts, (is_handed_on and not is_only_logged) or not counts

    def chooses(self, *, reads_helpers: bool = True) -> bool:
        """Return whether the code may insert an argument into only some calls. Converting each argument is no such choice."""
        counts: set[int | None] = {None} if self._assigns_args() else set()
        is_delegated, is_spliced = False, self._splices()
        for target, arguments, _ in self._calls():
            values = [self._value(each) for each in (target, *arguments)]
            position = next((index for index, each in enumerate(values) if each is self._inner), None)
            if position != 0 and _is_named(target, {*_LOGGING, "bind", "bind_partial", "getcallargs"}):
                continue
            if position is None:
                is_delegated |= self._has_args(arguments) and not (
                    target.operation == "UNKNOWN" or _is_named(target, vars(builtins))
                )
            elif position == 0 or _unpacks(arguments) or (values[0] is partial and arguments[position:]):
                counts.add(self._inserted(arguments[position:]))
                is_spliced |= _unpacks(arguments) and len(arguments[position:]) > len(self.leading) + 1
                if values[0] is partial and not _unpacks(arguments):  # the code may call the function instead
                    counts.add(0)
            if reads_helpers and position != 0 and self._has_args(arguments) and type(values[0]) is FunctionType:
                is_method = values[0].__code__.co_varnames[:1] == ("self",) and target.operands
                given = [
                    self._value(each) for each in (*(target.operands if is_method else ()), *arguments) if each.operation != "*"
                ]
                if _Code(values[0], self._inner, given).chooses(reads_helpers=False):
                    return True
        has_branch = any("_IF_" in each.operation or each.operation == "PUSH_EXC_INFO" for each in self.nodes)
        return len(counts) > 1 or (None in counts and (is_delegated or (has_branch and is_spliced)))

    def _splices(self) -> bool:
        """Return whether the code picks from ``*args`` or joins sequences, other than in the arguments of a call."""
        in_calls = {id(each) for node in self.nodes if node.operation in _CALLS for each in node.operands}
        return any(
            node[:2] == ("ATTRIBUTE", "insert")
            or (node.operation == "LIST_EXTEND" and id(node) not in in_calls)
            or (
                node.operation.startswith(("BINARY", "UNPACK", "STORE_SLICE"))
                and (self._value(each) is self.ARGS or each.operation in _SEQUENCES)
            )
            for node in self.nodes
            for each in node.operands
        )

    def _has_args(self, arguments: list[_Node]) -> bool:
        return _unpacks(arguments) or any(self._value(each) is self.ARGS for each in arguments)

    def edits(self, names: Collection[str]) -> bool:
        """Return whether the code may set or remove one of these named arguments."""
        for node in self.nodes:
            first = node.operands[0] if node.operands else _NULL
            if node.operation in ("STORE_SUBSCR", "DELETE_SUBSCR"):
                target, name = node.operands[-2:]
            elif node.operation in _CALLS and first.operation == "ATTRIBUTE" and first.argument not in _READING:
                target, name = first.operands[0], (*node.operands, _NULL)[1] if first.argument != "update" else _NULL
            elif node.operation == "STORE" and self._variables.get(node.argument) is self.KWARGS:
                return True
            else:
                continue
            if self._value(target) is self.KWARGS and (name.operation != "CONSTANT" or name.argument in names):
                return True
        # An explicit keyword is harmless, because a caller cannot pass it as well.
        passing = (call for call in self._calls() if any(self._value(each) is self._inner for each in (call[0], *call[1])))
        merged = (each for _, _, keywords in passing for each in _merged(keywords))
        return any(self._value(each) is not self.KWARGS and not each.operation.startswith("BUILD_") for each in merged)

    def _inserted(self, arguments: list[_Node]) -> int | None:
        inserted = arguments[len(self.leading) :]
        if self._takes_args:
            last = inserted.pop() if inserted else _NULL
            if last.operation != "*" or self._value(last.operands[0]) is not self.ARGS or self._assigns_args():
                return None
        is_in_order = [each[:2] for each in arguments[: len(self.leading)]] == [("LOAD", name) for name in self.leading]
        return len(inserted) if is_in_order and not _unpacks(inserted) else None

    def _assigns_args(self) -> bool:
        return any(each.operation == "STORE" and self._variables.get(each.argument) is self.ARGS for each in self.nodes)

    def _value(self, node: _Node) -> Any:
        """Return the object that a variable or its attribute refers to, or None if that takes running any code."""
        if node.operation == "ATTRIBUTE":
            return inspect.getattr_static(self._value(node.operands[0]), node.argument, None)
        return self._variables.get(node.argument) if node.operation == "LOAD" else None

    def _calls(self) -> Iterator[tuple[_Node, list[_Node], _Node]]:
        """Yield the callee, the positional arguments and the ``**`` argument of each call."""
        for node in self.nodes:
            if node.operation == "CALL_FUNCTION_EX" and len(node.operands) > 1:
                yield node.operands[0], _items(node.operands[1]), (*node.operands, _NULL)[2]
            elif node.operation in _CALLS and node.operands:
                yield node.operands[0], list(node.operands[1:]), _NULL


def _items(node: _Node) -> list[_Node]:
    """Return the arguments in the sequence that a call unpacks."""
    if node.operation in ("LIST_EXTEND", "LIST_APPEND"):
        return [*_items(node.operands[0]), _Node("*", None, node.operands[1:]) if "EXTEND" in node.operation else node.operands[1]]
    if node.operation in _SEQUENCES or node[:2] == ("CONSTANT", ()):
        return list(node.operands)
    return [_Node("*", None, (node,))]


def _merged(node: _Node) -> list[_Node]:
    """Return the mappings that a call merges into its named arguments."""
    if node.operation == "DICT_MERGE":
        return [each for operand in node.operands for each in _merged(operand)]
    return [] if node is _NULL or node == ("BUILD_MAP", 0, ()) else [node]


def _unpacks(arguments: list[_Node]) -> bool:
    return any(each.operation == "*" for each in arguments)


def _is_named(node: _Node, names: Collection[str]) -> bool:
    return node.operation in ("LOAD", "ATTRIBUTE") and node.argument in names


def named_by_wrappers(function: Any, parameters: Collection[str]) -> set[str]:
    """Return the parameters whose names occur in the code of a wrapper, which may therefore supply them by keyword."""
    nodes = (node for each in layers(function)[:-1] for node in _Code(each, None, []).nodes)
    constants = [node.argument for node in nodes if node.operation == "CONSTANT"]
    names = [name for each in constants for name in (each if type(each) is tuple else (each,))]
    return {name for name in names if type(name) is str and name in parameters}


def modifies(function: Any, parameters: Collection[str]) -> bool:
    """Return whether a function's own code modifies the object of one of these parameters. Code that it calls is not read."""
    inner = layers(function)[-1]
    targets = _modified_objects(inner.__code__) if type(inner) is FunctionType else []
    return any(each.operation == "LOAD" and each.argument in parameters for each in targets)


def modified_names(code: CodeType) -> set[str]:
    """Return the attributes and the variables, other than local ones, that some code assigns or whose objects it modifies.

    The constant keys of the items that it assigns are included in brackets.
    """
    assigned = {each.argval for each in dis.get_instructions(code) if each.opname in ("STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR")}
    targets = _modified_objects(code)
    variables = {each.argument for each in targets if each.operation == "LOAD"} - {*code.co_varnames}
    keys = [node.operands[-1] for node in _nodes(code) if node.operation == "STORE_SUBSCR"]
    assigned |= {f"[{each.argument}]" for each in keys if each.operation == "CONSTANT"}
    return assigned | variables | {each.argument for each in targets if each.operation == "ATTRIBUTE"}


def looks_up_by_variable(code: CodeType) -> bool:
    """Return whether some code reads an attribute or an environment variable whose name is no constant."""
    for node in _nodes(code):
        first, second, third, *_ = (*node.operands, _NULL, _NULL, _NULL)
        if node.operation in _CALLS and _is_named(first, ("getattr",)) and third.operation != "CONSTANT":
            return True
        reads_environment = any(_is_named(each, ("environ", "getenv")) for each in node.operands) and node[:2] != (
            "ATTRIBUTE",
            "get",
        )
        reads_environment |= first[:2] == ("ATTRIBUTE", "get") and _is_named(first.operands[0], ("environ",))
        if reads_environment and "CONSTANT" not in (first.operation, second.operation):
            return True
    return False


def _modified_objects(code: CodeType) -> list[_Node]:
    return [
        node.operands[-2 if node.operation.endswith("SUBSCR") else -1]
        for node in _nodes(code)
        if node.operation in ("STORE_ATTR", "DELETE_ATTR", "STORE_SUBSCR", "DELETE_SUBSCR")
        or (node.operation == "ATTRIBUTE" and node.argument in _MODIFYING)
    ]


def _is_equivalent(first: Parameter, second: Parameter | None) -> bool:
    if second is None:
        return False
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


def _nodes(code: CodeType) -> Iterator[_Node]:
    """Yield the instructions of code with their operands, and then those of the functions that it defines."""
    stack: list[_Node] = []
    at_jumps: dict[int, list[_Node]] = {}  # the stack, by the jump's target
    for operation, argument, growth in _steps(code):
        if operation == "AFTER_RETURN":  # each branch of an expression may have a copy of the function's end
            stack = at_jumps.get(argument, stack)
            continue
        if operation.startswith("POP_JUMP"):
            at_jumps[argument] = stack[:-1]
        if operation == "COPY" and len(stack) > 2 and stack[-1][:2] == ("COPY", 2):  # ``items[name] += 1`` copies both operands
            yield _Node("STORE_SUBSCR", None, tuple(stack[-3:-1]))
        is_statement = operation.startswith(("STORE", "DELETE", "POP", "JUMP"))
        # A conditional expression jumps forward after its first value, and only one of its values stays.
        count = (operation == "JUMP_FORWARD") - growth if is_statement else 1 if operation == "ATTRIBUTE" else 1 - growth
        operands = [stack.pop() if stack else _Node("UNKNOWN") for _ in range(count)][::-1]
        if (operation, argument) == ("CALL", 0) and operands[0].operation in _NEW_FUNCTION and operands[1] is not _NULL:
            # A generator expression only iterates over its operand. Python 3.15 does that within the generator.
            operands[1] = _Node("GET_ITER", None, (operands[1],))
        node = _Node(operation, argument, tuple(each for each in operands if each is not _NULL or operation not in _CALLS))
        yield node
        if not is_statement:
            stack += [*[_NULL] * (len(operands) + growth - 1), _NULL if operation == "PUSH_NULL" else node]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nodes(constant)


def _steps(code: CodeType) -> Iterator[tuple[str, Any, int]]:
    """Yield the operation and argument of each instruction, and by how much it grows the stack."""
    joins = {each.argval for each in dis.get_instructions(code) if each.opname == "JUMP_FORWARD"}
    for each in instructions(code):
        if each.offset in joins:  # a conditional expression is not its last value
            yield "UNKNOWN", None, 0
        name, value, growth = each.opname, each.argval, dis.stack_effect(each.opcode, each.arg, jump=each.opname == "SEND")
        if "_FAST" in name or name in ("LOAD_DEREF", "LOAD_GLOBAL", "STORE_DEREF"):
            # An instruction may access two variables.
            operations = [word for word in name.split("_") if word in ("LOAD", "STORE", "DELETE")]
            for operation, variable in zip(operations, value if isinstance(value, tuple) else (value,), strict=True):
                yield operation, variable, growth if len(operations) == 1 else 1 if operation == "LOAD" else -1
        elif name not in _SKIPPED:
            name = {"LOAD_ATTR": "ATTRIBUTE", "LOAD_CONST": "CONSTANT"}.get(name, name)
            yield name, value, -1 - value if name == "CALL" else growth
        if name == "RETURN_VALUE":
            yield "AFTER_RETURN", each.offset + 2, 0


def instructions(code: CodeType) -> Iterator[dis.Instruction]:
    """Yield the instructions of code. Python 3.15 has another one for some literals, which becomes LOAD_CONST."""
    for each in dis.get_instructions(code):
        is_literal = each.opname == "LOAD_COMMON_CONSTANT" and each.argrepr in _COMMON_LITERALS
        yield each._replace(opname="LOAD_CONST") if is_literal else each
