"""Random calls of Lua's library functions, and a script that reports their exact results.

The inputs leave out what C does not define, such as integers out of range, and the differences in docs/guide/scripting.md.
"""

import json
import math
import struct
from typing import TYPE_CHECKING, Any, Final

import hiredis

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

# Shows numbers by their bits, and tables with sorted keys. Error texts are compared in `snippets.py`.
_PRELUDE: Final = """
local huge, results = math.huge, {}
local function shown(value)
  if type(value) == 'number' then
    return value ~= value and 'nan' or ('%.17g'):format(value) .. '#' .. struct.pack('>d', value)
  elseif type(value) == 'table' then
    local items = {}
    for key, item in pairs(value) do items[#items + 1] = (shown(key) .. '=' .. shown(item)):gsub('%z', '^@') end
    table.sort(items)
    return '{' .. table.concat(items, ',') .. '}'
  end
  return type(value) == 'string' and '"' .. value .. '"' or type(value) == 'boolean' and tostring(value) or type(value)
end
local function report(done, ...)
  local items = {}
  for place = 1, done and select('#', ...) or 0 do items[place] = shown((select(place, ...))) end
  results[#results + 1] = done and table.concat(items, ' ') or 'error'
end
local function changed(change, list, ...) return list, change(list, ...) end
local function all(...)
  local found = {}
  for first, second in string.gmatch(...) do found[#found + 1] = {first, second} end
  return found
end
local function json_with(setting, choice, name, value)
  local own = cjson.new()
  own[setting](choice)
  return own[name](value)
end
"""


def script(calls: list[str]) -> str:
    """Return a script whose reply has one string for each call. A call is a function and its arguments, separated by commas."""
    return _PRELUDE + "".join(f"report(pcall({call}))\n" for call in calls) + "return results"


def differences(calls: list[str], expected: bytes, got: bytes) -> list[tuple[str, bytes, bytes]]:
    """Return each call for which two replies to its `script` differ, with both results."""
    reader = hiredis.Reader()
    reader.feed(expected + got)
    results = reader.gets(), reader.gets()
    assert all(isinstance(each, list) for each in results), results
    return [(call, one, other) for call, one, other in zip(calls, *results, strict=True) if one != other]


def literal(value: object) -> str:
    """Return the Lua expression for a value."""
    if isinstance(value, bytes):
        return "'" + "".join(chr(byte) if 32 <= byte < 127 and byte not in b"'\\" else f"\\{byte:03}" for byte in value) + "'"
    if isinstance(value, str):
        return literal(value.encode())
    if isinstance(value, list):
        return "{" + ",".join(map(literal, value)) + "}"
    if isinstance(value, dict):
        return "{" + ",".join(f"[{literal(key)}]={literal(item)}" for key, item in value.items()) + "}"
    # Lua 5.1 keeps one constant for 0 and -0.
    words = {"None": "nil", "True": "true", "False": "false", "inf": "huge", "-inf": "-huge", "-0.0": "-1/huge", "nan": "huge-huge"}
    return words.get(repr(value), repr(value))


def _call(function: str, *arguments: object) -> str:
    return ", ".join([function, *map(literal, arguments)])


def _float(rng: Random) -> float:
    any_bits = struct.unpack("d", rng.randbytes(8))[0]
    tie = (rng.randrange(10 ** rng.randint(1, 14)) * 10 + 5) * 10.0 ** rng.randint(-3, 12)
    kinds = [
        0.0 if math.isnan(any_bits) else any_bits,
        tie,
        float(f"{rng.choice(['1', '5', '9.5', '9.999999999999995'])}e{rng.randint(-323, 307)}"),
        rng.randrange(4096) / 2 ** rng.randrange(12),
        round(rng.uniform(0, 1000), rng.randrange(5)),
        float(rng.randrange(2 ** rng.randrange(66))),
        rng.choice([0.0, 1.0, 0.5, math.inf, 2.0**31, 2.0**53, 1e14, 1e15]),
    ]
    return rng.choice(kinds) * rng.choice([1, 1, -1])


def _integer(rng: Random, bits: int = 62) -> float:
    return rng.randrange(2 ** rng.randint(0, bits)) * rng.choice([1, 1, -1]) + rng.choice([0, 0, 0, 0.5])


def _position(rng: Random) -> object:
    near = rng.randint(-8, 12)
    return rng.choice([near, near, near, near, near + 0.7, str(near), None, 2**31 - 1, -(2**31) + 1])


def _joined(rng: Random, pieces: str, most: int) -> str:
    return "".join(rng.choices(pieces.split("|"), k=rng.randint(0, most)))


def _text(rng: Random) -> bytes:
    if rng.random() < 0.2:
        return rng.randbytes(rng.choice([1, 5, 99, 120]))
    return _joined(rng, 'a|b|ab|A|Z|1|42| |\n|\0|(|)|.|%|-|"|\\|/|é', 8).encode()


def _with_mistakes(rng: Random, function: str, *arguments: object) -> str:
    """Return a call in which one argument may be missing or have another type."""
    given = list(arguments)
    if given and rng.random() < 0.1:
        given[rng.randrange(len(given))] = rng.choice([None, True, [], "x", "3", " 0x2 ", 2])
    return _call(function, *given[: rng.randint(0, len(given)) if rng.random() < 0.1 else None])


def _format(rng: Random) -> str:
    layout, arguments = "", []
    for letter in rng.choices("eEfffggGdiuoxXcsq%ap", [3] * 18 + [1, 1], k=rng.choice([1, 1, 2])):
        width = rng.choice(["", "", rng.randint(1, 30), 99])
        precision = rng.choice(["", ".", f".{rng.randrange(4)}", f".{rng.randrange(20)}", f".{rng.randrange(102)}"])
        options = rng.choice(["", precision, f"{_joined(rng, '-|+| |#|0', 3)}{width}{precision}"])
        # glibc drops the zeros of `%#g` when rounding adds a digit, against the C standard.
        layout += rng.choice(["", "a ", "%%"]) + "%" + (options.replace("#", "") if letter in "gG" else options) + letter
        if letter in "sq":
            arguments.append(rng.choice([_text(rng), _text(rng), _float(rng)]))
        else:
            arguments.append(_float(rng) if letter in "eEfgG" else _integer(rng, 9 if letter == "c" else 62))
    return _with_mistakes(rng, "string.format", layout, *arguments)


def _conversion(rng: Random) -> str:
    digits = _joined(rng, "0|1|7|9|10|ff|z|0x|.|e|e-|p|-|+| |\t|\0|inf|nan|0b|123456789012|1e12345678", 4)
    return rng.choice(
        [
            _call("tostring", _float(rng)),
            _call("function(number) return number .. '' end", _float(rng)),
            _call("tonumber", f"{_float(rng):.{rng.randint(1, 25)}g}"),
            _with_mistakes(rng, "tonumber", digits),
            _with_mistakes(rng, "tonumber", digits, rng.choice([2, 8, 10, 16, 16, 36, 37])),
        ]
    )


def _string(rng: Random) -> str:
    text = _text(rng)
    pattern = _joined(
        rng, "a|b|.|%a|%d|%s|%W|%z|%p|%x|%u|%c|[ab]|[^a]|[%d-]|*|+|-|?|^|$|(a)|(.-)|(%w+)|()|%1|%b()|%f[%w]|%.|(|[|%|\0", 4
    )
    replacement = rng.choice([_joined(rng, "x|%0|%1|%2|%%|%|%y", 2), 7, {"a": "<>", "b": False, "1": 2.5}])
    return rng.choice(
        [
            _with_mistakes(rng, f"string.{rng.choice(['sub', 'byte'])}", text, _position(rng), _position(rng)),
            _with_mistakes(rng, f"string.{rng.choice(['upper', 'lower', 'reverse', 'len'])}", text),
            _with_mistakes(rng, "string.rep", text, rng.randint(-2, 6) / 2),
            _with_mistakes(rng, "string.char", rng.randint(-3, 260), rng.uniform(0, 255)),
            _with_mistakes(rng, "string.find", text, pattern, _position(rng), rng.random() < 0.2),
            _with_mistakes(rng, "string.match", text, pattern, _position(rng)),
            _with_mistakes(rng, "string.gsub", text, pattern, replacement, rng.choice([None, None, -1, 0, 1, 2.5])),
            _with_mistakes(rng, "all", text, pattern),
        ]
    )


def _table(rng: Random) -> str:
    items = [rng.choice([rng.randrange(9), _float(rng), "a"]) for _ in range(rng.randrange(6))]
    first, last = (rng.choice([None, rng.randint(-2, 7), rng.randint(1, 4), 1.5]) for _ in range(2))
    return rng.choice(
        [
            _with_mistakes(rng, "table.concat", items, rng.choice([",", 1, None]), first, last),
            _with_mistakes(rng, "changed, table.insert", items, first, "new"),
            _with_mistakes(rng, "changed, table.remove", items, first),
            _with_mistakes(rng, "changed, table.sort", items),
            _with_mistakes(rng, f"table.{rng.choice(['maxn', 'getn'])}", items),
            _with_mistakes(rng, "unpack", items, first, last),
            _with_mistakes(rng, "select", rng.choice([first, "#"]), *items),
        ]
    )


def _math(rng: Random) -> str:
    # The other functions come from the C library, whose last digit depends on its version.
    return rng.choice(
        [
            _with_mistakes(rng, f"math.{rng.choice(['abs', 'ceil', 'floor', 'sqrt', 'modf', 'frexp', 'deg', 'rad'])}", _float(rng)),
            _with_mistakes(rng, "math.fmod", _float(rng), _float(rng)),
            _with_mistakes(
                rng, f"math.{rng.choice(['min', 'max'])}", *rng.choices([_float(rng), 0, -0.0, 1, math.nan], k=rng.randint(1, 3))
            ),
            _with_mistakes(rng, "math.ldexp", _float(rng), _integer(rng, 11)),
            _with_mistakes(rng, "math.pow", rng.randint(-9, 9), rng.randint(0, 15)),
            _call("function(a, b) return a % b, a / b end", _float(rng), _float(rng)),
            _call("function(seed, ...) math.randomseed(seed) return math.random(...) end", _integer(rng, 30), _integer(rng, 30)),
        ]
    )


def _bit(rng: Random) -> str:
    name = rng.choice(
        ["tobit", "bnot", "band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror", "bswap", "tohex", "tohex"]
    )
    return _with_mistakes(rng, f"bit.{name}", _integer(rng, 50), _integer(rng, rng.choice([4, 40])))


def _struct(rng: Random) -> str:
    options = rng.choices(
        [
            "b",
            "B",
            "h",
            "H",
            "l",
            "L",
            "T",
            "i",
            "I",
            "i3",
            "I5",
            "i8",
            "I12",
            "f",
            "d",
            "s",
            "c2",
            "c0",
            "x",
            ">",
            "<",
            "!",
            "!2",
            "!4",
        ],
        k=rng.randint(0, 3),
    )
    values = [
        _text(rng) if option[0] in "sc" else _float(rng) if option in "fd" else _integer(rng)
        for option in options
        if option[0] not in "x<>!"
    ]
    return rng.choice(
        [
            _with_mistakes(rng, "struct.pack", "".join(options), *values),
            _with_mistakes(rng, "struct.unpack", "".join(options), rng.choice([_text(rng), rng.randbytes(24)]), _position(rng)),
            _with_mistakes(rng, "struct.size", "".join(options)),
        ]
    )


def document(rng: Random, keys_max: int, depth: int = 3) -> Any:
    """Return a value for `literal` whose objects have up to ``keys_max`` keys."""
    kind = rng.randrange(8 if depth else 5)
    if kind < 5:
        return [_text(rng), _float(rng), int(_integer(rng)), rng.random() < 0.5, _joined(rng, "a|€|😀|\x7f|\t", 3)][kind]
    size = rng.choice([0, 1, 2, 3, 5, 40 if depth == 3 else 4])
    if kind == 5:
        return [document(rng, keys_max, depth - 1 - (size > 5)) for _ in range(size)]
    keys = [rng.choice([b"k" + _text(rng), f"field{rng.randrange(99)}", rng.randint(0, 14)]) for _ in range(min(size, keys_max))]
    return {key: document(rng, keys_max, depth - 1 - (size > 5)) for key in keys}


def _as_json(value: Any) -> Any:
    if isinstance(value, dict):
        return {_as_json(key): _as_json(item) for key, item in value.items()}
    if isinstance(value, list):
        return [*map(_as_json, value), None]
    return value.decode("latin-1") if isinstance(value, bytes) else value


def _cjson(rng: Random) -> str:
    text = json.dumps(_as_json(document(rng, 40)), ensure_ascii=rng.random() < 0.5, indent=rng.choice([None, 1]))
    pieces = _joined(rng, '[|]|{|}|,|:|"|"a"|\\|\\u00e9|\\ud83d|\\ude00|0|1|-|+|.|e|0x|p|nan|inf|null|true| |\0', 4)
    at = rng.randint(0, len(text))
    damaged = rng.choice([pieces, text[:at] + pieces + text[at + rng.randrange(2) :]])
    return rng.choice(
        [
            _call("cjson.decode", text),
            _call("cjson.decode", damaged),
            _call("json_with", "decode_invalid_numbers", False, "decode", damaged),
            _call("json_with", "decode_max_depth", rng.randint(1, 3), "decode", text),
            _call("cjson.encode", document(rng, 1)),
            _call("function(value) return cjson.decode(cjson.encode(value)) end", document(rng, 40)),
            _call("json_with", "encode_number_precision", rng.randint(1, 14), "encode", _float(rng)),
            _call(
                "json_with",
                rng.choice(["encode_max_depth", "encode_sparse_array"]),
                rng.choice([1, 2, True]),
                "encode",
                document(rng, 1),
            ),
        ]
    )


def _cmsgpack(rng: Random) -> str:
    data = bytes(rng.choices(b"\0\1\2\x7f\x81\x92\xa1\xc0\xc1\xc3\xca\xcb\xcc\xcd\xcf\xd0\xd1\xd3\xd9\xff", k=rng.randrange(10)))
    return rng.choice(
        [
            _call("cmsgpack.pack", document(rng, 1)),
            _call("function(value) return cmsgpack.unpack(cmsgpack.pack(value)) end", document(rng, 40)),
            _with_mistakes(rng, "cmsgpack.unpack", data),
            _with_mistakes(rng, "cmsgpack.unpack_one", data, _position(rng)),
            _with_mistakes(rng, "cmsgpack.unpack_limit", data, rng.randint(-1, 3), _position(rng)),
        ]
    )


FAMILIES: Final[dict[str, Callable[[Random], str]]] = {
    family.__name__[1:]: family for family in (_format, _conversion, _string, _table, _math, _bit, _struct, _cjson, _cmsgpack)
}
"""The function that makes a random call, for each group of library functions."""
