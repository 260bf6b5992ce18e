"""The operators and functions of APPLY and FILTER."""

from typing import Any

import pytest

from hypercache.errors import CommandError
from hypercache.search.aggregation.expressions import compile_expression
from hypercache.search.aggregation.values import format_number
from hypercache.search.aggregation.workspace import Budget

# The time is Thursday, 2024-02-29 13:14:15 UTC.
ROW: Any = {b"n": 7.0, b"s": b"Hello", b"digits": b"10", b"t": 1709212455.5, b"a-b": 1.0, b"p": b"13.361389,38.115556"}


def evaluate(text: str) -> Any:
    value = compile_expression(text.encode(), {b"p": b"3"}, Budget()).evaluate(ROW)
    if isinstance(value, float):
        return format_number(value).decode()
    return value.decode() if isinstance(value, bytes) else value


VALUES = {
    " 1 + 2 * 3 ": "7",
    "(1+2)*3": "9",
    "10-3-2": "5",
    "12/2/3": "2",
    "2^3^2": "512",
    "2*3^2": "18",
    "-2^2": "4",
    "2^-1": "0.5",
    "-@n % 4": "-3",
    "1/3": "0.333333333333",
    "1e3 + .5": "1000.5",
    "2^62": "4611686018427387904",
    "2^63": "9.22337203685e+18",
    "0*-1": "0",
    "-1/0": "-inf",
    "0/0": "nan",
    "1%0": "nan",
    "inf%2": "nan",
    "(-10)^999": "-inf",
    "(-8)^0.5": "nan",
    "0^-1": "inf",
    "@digits * $p": "30",
    "@s * 2": None,
    "@none + 1": None,
    r"@a\-b-1": "0",
    r"'it\'s' == " + '"it\'s"': "1",
    r"'a\\b\n'": r"a\b\n",
    "@digits > 9": "1",
    "@digits > '9'": "0",
    "@s == 1": "0",
    "@none < 1 || @none >= 1 || @none == 0": "0",
    "@none != 1 && @none == NULL": "1",
    "1 || 0 && 0": "1",
    "1 < 2 == 1": "1",
    "!@none && !'' && !0 && !!@s": "1",
    "!@n == 2": "1",
    "!@n < 9": "0",
    "!@n - 7": "1",
    "!@n == 7 || !@n > 9 && !@s == 'x'": "1",
    "!0 && 0": "0",
    "(!@n) == 2": "0",
    "exists(@s) + exists(@none)": "1",
    "case(@n > 5, 'big', format('%d'))": "big",
    "CASE(@none, 1, 2)": "2",
    "abs(-2) + ceil(1.2) + floor(-1.2)": "2",
    "floor(inf)": "inf",
    "log(exp(2)) + log2(8) + sqrt(16)": "9",
    "log(0)": "-inf",
    "sqrt(-1)": "nan",
    "exp(1000)": "inf",
    "sqrt(@s)": None,
    "upper('größe')": "GRÖSSE",
    "lower(@s)": "hello",
    "lower(1)": None,
    "startswith(@s, 'He')": "1",
    "contains(@s, 'l')": "2",
    "contains(@s, '')": "6",
    "contains('aaaa', 'aa') + contains('ababa', 'aba')": "5",
    "to_number(@digits) > '9'": "1",
    "to_str(@n) > '10'": "1",
    "strlen('é')": "2",
    "substr(@s, 1, 3)": "ell",
    "substr(@s, -2, -1)": "lo",
    "substr(@s, 0, -2)": "Hell",
    "substr(@s, -9, 2)": "He",
    "substr(@s, 9, 1)": "",
    "substr(@s, inf, 1)": None,
    "format('%s is %s%%s %s', @s, @n, @none)": "Hello is 7%s (null)",
    "split(' a, b,,c ')": (b"a", b"b", b"c"),
    "split('-a;b|c-', ';|', '-')": (b"a", b"b", b"c"),
    "split('a,b') == split('a, b')": "1",
    "timefmt(@t)": "2024-02-29T13:14:15Z",
    "timefmt(@t, '%d.%m.%Y %s %%s')": "29.02.2024 1709212455 %s",
    "timefmt(@t, '%-s %Es %-m')": "1709212455 1709212455 2",
    "timefmt(1e300)": None,
    "parsetime('2024-02-29T13:14:15Z')": "1709212455",
    "parsetime('1970-01-02 +0100', '%F %z')": "82800",
    "parsetime('x', '%Y')": None,
    "parsetime('1', '%Y%Y')": None,
    "parsetime('1970-01-02T10:00:00.123Z', '%F')": "86400",
    f"parsetime('1970-01-02 {'é' * 300}', '%F')": "86400",
    "parsetime('12 s', '%s')": "12",
    "parsetime('at 12', 'at%n%s')": "12",
    "parsetime(' 1970- 1- 201:02', '%F %R')": "1645320",
    "parsetime('19700102', '%Y %m %d')": "86400",
    "parsetime('1970-02-30', '%F') == parsetime('1970-03-02', '%F')": "1",
    "parsetime('1970-13-01', '%F')": None,
    "parsetime('1970-01', '%F')": None,
    "parsetime('Fri Jan  2 00:00:01 1970', '%c')": "86401",
    "parsetime('01/01/70 12:00:05 pm CET', '%D %r %Z')": "43205",
    "parsetime('19 70 JANUARY 1 5%', '%C %Ey %B %Od %k%%')": "18000",
    "parsetime('1970-01-01 00:00:01.25 -01:30', '%F %T.%f%z')": "5401",
    "timefmt(parsetime('2024 60', '%Y %j'), '%F')": "2024-02-29",
    "timefmt(parsetime('2024 08 Thu', '%Y %U %a'), '%F')": "2024-02-29",
    "timefmt(parsetime('2024 09 0', '%Y %W %w'), '%F')": "2024-03-03",
    "timefmt(parsetime('2024-W09-4', '%G-W%V-%u'), '%F')": "2024-02-29",
    "parsetime('1', '%Q')": None,
    "timefmt(minute(@t))": "2024-02-29T13:14:00Z",
    "timefmt(hour(@t))": "2024-02-29T13:00:00Z",
    "timefmt(day(@t))": "2024-02-29T00:00:00Z",
    "timefmt(month(@t))": "2024-02-01T00:00:00Z",
    "format('%s %s %s %s %s', dayofweek(@t), dayofmonth(@t), dayofyear(@t), monthofyear(@t), year(@t))": "4 29 59 1 2024",
    "day(0/0)": None,
    "geodistance(@p, '15.087269,37.502669')": "166274.26",
    "geodistance(15.087269, 37.502669, @p)": "166274.26",
    "geodistance(1, 2, 1, 2)": "0",
    "geodistance(@p, 1)": None,
    "geodistance(@none, @p)": None,
    "geodistance(@p, 200, 0)": None,
    "+".join(["1"] * 8000): "8000",
    "(" * 64 + "1" + ")" * 64: "1",
}
ERRORS = {
    "": "Syntax error at offset 0 at the end: expected a value",
    "1 +": "Syntax error at offset 3 at the end",
    "@n = 1": "Syntax error at offset 3 near '= 1': expected an operator",
    "(1": "expected ')'",
    "'open": "Syntax error at offset 0",
    "1 & 2": "Syntax error at offset 2",
    "n + 1": "Unknown symbol 'n'",
    "__import__('os')": "Unknown function name '__import__'",
    "matched_terms()": "matched_terms is not supported",
    "sqrt(1, 2)": "Function 'sqrt' expects 1 arguments, but got 2",
    "case(1, 2)": "expects 3 arguments",
    "split()": "expects between 1 and 3 arguments",
    "$q": "No such parameter 'q'",
    "format('%9s', 1)": "Unknown format specifier",
    "format('%s')": "Not enough arguments",
    f"timefmt(1, '{'x' * 257}')": "at most 256 bytes",
    f"split('{',' * 65_536}')": "at most 65536 elements",
    "+".join(["1"] * 8200): "at most 16384 tokens",
    "+".join(["parsetime(@s)"] * 64): "at most 16384 tokens",
    "(" * 65 + "1" + ")" * 65: "at most 64 levels",
    "!" * 100 + "1": "at most 64 levels",
    "2^" * 100 + "1": "at most 64 levels",
}


@pytest.mark.medium
def test_values() -> None:
    assert {text: evaluate(text) for text in VALUES} == VALUES


@pytest.mark.parametrize("text", ERRORS, ids=lambda text: text[:20])
def test_errors(text: str) -> None:
    with pytest.raises(CommandError) as raised:
        evaluate(text)
    assert ERRORS[text] in raised.value.line


@pytest.mark.parametrize("text", ["format('%s%s%s', @l, @l, @l)", "upper(lower(upper(@l)))", "@l == @l && @l == @l && @l == @l"])
def test_strings_of_one_row_are_limited(text: str) -> None:
    with pytest.raises(CommandError, match="at most 33554432 bytes of strings"):
        compile_expression(text.encode(), {}, Budget()).evaluate({b"l": b"x" * (11 * 2**20)})
