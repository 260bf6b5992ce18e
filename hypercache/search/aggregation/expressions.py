"""Compiles the expressions of APPLY and FILTER into functions of a row's properties.

The grammar, where the binary operators are those of `_PRECEDENCE`::

    expression = operand {operator operand}
    operand    = ("-" | "+") operand | "!" expression | "(" expression ")" | name "(" [expression {"," expression}] ")"
               | number | "inf" | "null" | string | "@" property | "$" parameter

As in Redis, the expression after ``!`` extends to the next ``&&`` or ``||``.
"""

import math
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.search.aggregation.functions import ARITHMETIC, COMPARISONS, FUNCTIONS, UNDEFINED, Function, compare
from hypercache.search.aggregation.limits import EXPRESSION_NESTING_MAX_COUNT, EXPRESSION_TOKENS_MAX_COUNT
from hypercache.search.aggregation.values import Properties, Value, as_number
from hypercache.search.arguments import quoted, unsupported

if TYPE_CHECKING:
    from hypercache.search.aggregation.workspace import Budget

Evaluate = Callable[[Properties], Value]

_TOKEN: Final = re.compile(
    rb"""(?:(?P<number>(?:\d++(?:\.\d*+)?|\.\d++)(?:[eE][+-]?\d++)?)
    |(?P<string>"(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+')
    |(?P<property>@(?:[\w.\x80-\xff]|\\.)++)
    |(?P<parameter>\$\w++)
    |(?P<name>\w++)
    |(?P<symbol>[<>=!]=|&&|\|\||[-+*/%^<>!(),])
    |(?P<end>\Z)
    |(?P<other>.))\s*+""",
    re.VERBOSE | re.DOTALL,
)
# A backslash before a letter or a digit is an ordinary character.
_ESCAPE: Final = re.compile(rb"\\([^a-zA-Z0-9\x80-\xff])")
_LEVELS: Final = (b"||", b"&&", b"== !=", b"< <= > >=", b"+ -", b"* / %", b"^")
_PRECEDENCE: Final = {symbol: level for level, symbols in enumerate(_LEVELS) for symbol in symbols.split()}
_CONSTANTS: Final = {b"inf": math.inf, b"null": None}
_CASE: Final = b"case"


class Expression(msgspec.Struct, frozen=True):
    """A compiled expression. ``cost`` is in comparisons for each row."""

    evaluate: Evaluate
    properties: list[bytes]
    tokens: int
    cost: int


def compile_expression(text: bytes, parameters: Mapping[bytes, bytes], budget: Budget) -> Expression:
    """Parse an expression. Raises CommandError, and so may its evaluation."""
    return _Parser(text, parameters, budget).parse()


def check_token_count(count: int) -> None:
    """Raise CommandError if the expressions of a command have too many tokens."""
    if count > EXPRESSION_TOKENS_MAX_COUNT:
        raise CommandError(f"ERR the expressions of an aggregation can have at most {EXPRESSION_TOKENS_MAX_COUNT} tokens")


class _Parser:
    """Precedence climbing. Consecutive operators of one level become one loop, so only nesting makes the evaluation recurse."""

    def __init__(self, text: bytes, parameters: Mapping[bytes, bytes], budget: Budget) -> None:
        self._text = text
        self._parameters = parameters
        self._budget = budget
        self._tokens = _TOKEN.finditer(text, len(text) - len(text.lstrip()))
        self._properties: list[bytes] = []
        self._count = self._cost = self._depth = self._offset = 0
        self._kind, self._token = "", b""
        self._advance()

    def parse(self) -> Expression:
        evaluate = self._expression(0)
        if self._kind != "end":
            raise self._error("expected an operator")
        return Expression(evaluate, self._properties, self._count - 1, self._count + self._cost)

    def _advance(self) -> bytes:
        """Consume the current token, which is not the end."""
        check_token_count(self._count)
        token, found = self._token, next(self._tokens)
        self._kind, self._offset = found.lastgroup or "", found.start()
        self._token = found[self._kind]
        self._count += 1
        return token

    def _accept(self, symbol: bytes) -> bool:
        return self._token == symbol and bool(self._advance())

    def _require(self, symbol: bytes) -> None:
        if not self._accept(symbol):
            raise self._error(f"expected {quoted(symbol)}")

    def _error(self, reason: str) -> CommandError:
        place = "at the end" if self._kind == "end" else f"near {quoted(self._text[self._offset :])}"
        return CommandError(f"ERR Syntax error at offset {self._offset} {place}: {reason}")

    def _expression(self, lowest: int) -> Evaluate:
        """Parse operands, and the operators between them from the level ``lowest`` on."""
        if self._depth > EXPRESSION_NESTING_MAX_COUNT:
            raise CommandError(f"ERR an expression can have at most {EXPRESSION_NESTING_MAX_COUNT} levels of nesting")
        self._depth += 1
        left = self._operand()
        while (level := _PRECEDENCE.get(self._token, -1)) >= lowest:
            symbols, operands = [], [left]
            while _PRECEDENCE.get(self._token) == level:
                symbols.append(self._advance())
                operands.append(self._expression(level if symbols[0] == b"^" else level + 1))
            if symbols[0] in ARITHMETIC:
                left = _arithmetic(symbols, operands)
            elif symbols[0] in COMPARISONS:
                left = _comparison(symbols, operands, self._budget)
            else:
                left = _logical(operands, is_or=symbols[0] == b"||")
        self._depth -= 1
        return left

    def _operand(self) -> Evaluate:
        if self._accept(b"("):
            inner = self._expression(0)
            self._require(b")")
            return inner
        if self._accept(b"!"):
            negated = self._expression(_PRECEDENCE[b"&&"] + 1)
            return lambda row: float(not negated(row))
        if self._token in (b"-", b"+"):
            return _arithmetic([self._advance()], [_constant(0.0), self._expression(len(_LEVELS))])
        match self._kind:
            case "number":
                return _constant(float(self._advance()))
            case "string":
                return _constant(_ESCAPE.sub(rb"\1", self._advance()[1:-1]))
            case "property":
                name = _ESCAPE.sub(rb"\1", self._advance()[1:])
                self._properties.append(name)
                return lambda row: row.get(name)
            case "parameter":
                if self._token[1:] not in self._parameters:
                    raise CommandError(f"ERR No such parameter {quoted(self._token[1:])}")
                return _constant(self._parameters[self._advance()[1:]])
            case "name":
                return self._named(self._advance())
        raise self._error("expected a value")

    def _named(self, written: bytes) -> Evaluate:
        name = written.lower()
        if not self._accept(b"("):
            if name not in _CONSTANTS:
                raise CommandError(f"ERR Unknown symbol {quoted(written)}: a property needs @, and a string needs quotes")
            return _constant(_CONSTANTS[name])
        if name == b"matched_terms":
            raise unsupported("the function matched_terms")
        if name not in FUNCTIONS and name != _CASE:
            raise CommandError(f"ERR Unknown function name {quoted(written)}")
        arguments = [] if self._token == b")" else [self._expression(0)]
        while self._accept(b","):
            arguments.append(self._expression(0))
        self._require(b")")
        if name == _CASE:
            _check_arity(name, len(arguments), 3, 3)
            condition, if_true, if_false = arguments
            return lambda row: if_true(row) if condition(row) else if_false(row)
        function = FUNCTIONS[name]
        _check_arity(name, len(arguments), len(function.types) - function.optional, len(function.types))
        self._cost += function.cost
        self._count += function.tokens
        return _call(function, arguments, self._budget)


def _check_arity(name: bytes, count: int, minimum: int, maximum: int) -> None:
    if not minimum <= count <= maximum:
        expected = minimum if minimum == maximum else f"between {minimum} and {maximum}"
        raise CommandError(f"ERR Function {quoted(name)} expects {expected} arguments, but got {count}")


def _constant(value: Value) -> Evaluate:
    return lambda row: value


def _logical(operands: list[Evaluate], *, is_or: bool) -> Evaluate:
    def evaluate(row: Properties) -> float:
        for operand in operands:
            if bool(operand(row)) is is_or:
                return float(is_or)
        return float(not is_or)

    return evaluate


def _arithmetic(symbols: list[bytes], operands: list[Evaluate]) -> Evaluate:
    first, rest = operands[0], list(zip(map(ARITHMETIC.__getitem__, symbols), operands[1:], strict=True))

    def evaluate(row: Properties) -> float | None:
        result = as_number(first(row))
        for operation, operand in rest:
            if result is None or (number := as_number(operand(row))) is None:
                return None
            result = operation(result, number)
        return result

    return evaluate


def _comparison(symbols: list[bytes], operands: list[Evaluate], budget: Budget) -> Evaluate:
    first, rest = operands[0], list(zip(map(COMPARISONS.__getitem__, symbols), operands[1:], strict=True))

    def evaluate(row: Properties) -> Value:
        left = first(row)
        for test, operand in rest:
            right = operand(row)
            left = float(test(left, right) if type(left) is type(right) is float else compare(test, left, right, budget))
        return left

    return evaluate


def _call(function: Function, arguments: list[Evaluate], budget: Budget) -> Evaluate:
    compute = partial(function.compute, budget) if function.takes_budget else function.compute
    typed = list(zip(function.types, arguments, strict=False))

    def evaluate(row: Properties) -> Value:
        values: list[Any] = []
        for letter, argument in typed:
            value = argument(row)
            if letter == "n" and (value := as_number(value)) is None:
                return None
            if letter == "s":
                if not isinstance(value, bytes):
                    return None
                budget.process(len(value))
            values.append(value)
        try:
            return compute(*values)
        except UNDEFINED:
            return None

    return evaluate
