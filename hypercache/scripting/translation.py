r"""Rewrites Lua 5.1 source so that LuaJIT reads it as Redis's interpreter does. Line numbers are preserved.

- An unknown escape stands for its character: ``'\.'`` is ``'.'`` and ``'\x41'`` is ``'x41'``.
- LuaJIT's number literals are refused. ``1LL`` and ``1i`` would load its FFI.
- A vararg function that does not use ``...`` has its arguments in the table ``arg``.
- A list that may have holes, such as ``{...}`` or ``{1, nil, 3}``, gets the length that it has in Lua 5.1.
- ``return redis.call(…)`` is not a tail call. LuaJIT drops the caller's frame for a tail call to a C function too, and an error
  could not name its line. Calls of the script's own functions remain tail calls, so they can recurse without limit.
- A function that may call one of the script's own first checks whether its stack is deep (``recursion.lua``).
"""

import re
from dataclasses import dataclass
from typing import Final

_TOKEN: Final = re.compile(
    rb"""
      (?P<comment> -- (?: \[(?P<outer>=*+)\[ .*? (?: \](?P=outer)\] | \Z ) | [^\r\n]*+ ) )
    | (?P<name> [A-Za-z_\x80-\xff] [\w\x80-\xff]*+ )
    | (?P<quoted> " (?: [^"\\\r\n]++ | \\ (?: \r\n | \n\r | . ) )*+ "? | ' (?: [^'\\\r\n]++ | \\ (?: \r\n | \n\r | . ) )*+ '? )
    | (?P<bracketed> \[(?P<level>=*+)\[ .*? (?: \](?P=level)\] | \Z ) )
    | (?P<number> \.?\d [\d.]*+ (?: [eE][+-]? )? [\w\x80-\xff]*+ )
    | \.{1,3} | [=~<>]= | \S
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPE: Final = re.compile(rb"""(\\[abfnrtv\\"'\d\r\n])|\\(.)""", re.DOTALL)
_LUAJIT_NUMBER: Final = re.compile(rb"0b.*|.*[ilu]", re.IGNORECASE)
_MALFORMED: Final = b"z"
"""Appended to a number so that LuaJIT refuses it; ``sandbox.lua`` removes it from the message."""

_LIBRARIES: Final = frozenset(
    b"assert bit cjson cmsgpack collectgarbage coroutine error getmetatable ipairs load loadstring math next pairs rawequal rawget "
    b"rawset redis select setmetatable string struct table tonumber tostring type unpack".split()
)
# A table constructor counts as a block, because a ``;`` in it does not end a statement.
_BLOCK_STARTS: Final = frozenset((b"do", b"if", b"repeat", b"{"))
_BLOCK_ENDS: Final = frozenset((b"end", b"until", b"}"))
_RETURN_ENDS: Final = frozenset((*_BLOCK_ENDS, b"else", b"elseif", b";", b""))
_BEFORE_OPERAND: Final = frozenset(b"= ( { , # return and or unpack".split())
_BEFORE_EXPRESSION: Final = re.compile(rb"[-+*/%^#<>=~,.({\[]+|and|or|not|return|if|elseif|while|until|function")
_CONSTANT: Final = re.compile(rb"""[\d"']|\.\d|\[[=\[]|(?:true|false)$""")
_CALL_STARTS: Final = (b"(", b"{", b"[", b'"', b"'")
# ``sandbox.lua`` defines these globals.
_LIST: Final = b" __redis__list("
_RETURN: Final = b" __redis__return("
_ARG: Final = b" local arg = __redis__arg(...);"
_DEPTH_CHECK: Final = b" if __redis__is_deep() then return __redis__continue(%b) end"
_CHECKED_PARAMETERS_MAX_COUNT: Final = 100
"""A function with more parameters gets no depth check: it might have no room to pass them on."""
_LIST_MAX_TOKENS: Final = 64
"""A longer constructor is left as it is: its items might not fit in the arguments of a call."""


@dataclass(slots=True)
class _Block:
    """A block that has not ended yet. Positions are token indexes."""

    parameters_end: int | None = None  # set for a vararg function, until it uses ``...``
    uses_arg: bool = False
    kept_return: int | None = None  # the ``return`` that must not become a tail call


def translate(source: bytes) -> tuple[bytes, bytes]:
    """Return the source with its literals rewritten, and with all rewrites.

    The first is for the syntax check, so that a message quotes nothing that was inserted. The second is meaningful only if the
    first compiles.
    """
    # The leading space keeps LuaJIT from skipping a byte order mark or a first line with ``#``.
    gaps, tokens, end = [], [], 0
    for match in _TOKEN.finditer(source := b" " + source):
        kind, token = match.lastgroup, match[0]
        if kind == "comment":
            continue
        if kind == "quoted":
            token = _ESCAPE.sub(rb"\1\2", token)
        elif kind == "number" and _LUAJIT_NUMBER.fullmatch(token):
            token += _MALFORMED
        gaps.append(source[end : match.start()])
        tokens.append(token)
        end = match.end()
    gaps.append(source[end:])
    tokens.append(b"")
    checked = b"".join(map(bytes.__add__, gaps, tokens, strict=False))
    insertions, replies = _insertions(tokens)
    insertions = _depth_checks(tokens) + insertions
    for start, end in _lists_with_holes(tokens, replies):
        # ``unpack{…}`` needs the parentheses of its own call too.
        is_argument = tokens[start - 1] == b"unpack"
        tokens[start], tokens[end] = (b"(" + _LIST, b"))") if is_argument else (_LIST, b")")
        if tokens[end - 1] == b",":
            tokens[end - 1] = b" "
    for index, suffix in insertions:
        tokens[index] += suffix
    return checked, b"".join(map(bytes.__add__, gaps, tokens, strict=False))


def _insertions(tokens: list[bytes]) -> tuple[list[tuple[int, bytes]], set[int]]:
    """Return the text to insert, each with the index of the token that it follows, and where the chunk's own results start.

    The last token is empty.
    """
    insertions, replies = [], set()
    libraries = set(_LIBRARIES)
    blocks = [_Block()]
    functions: list[_Block] = []
    parameters_end = 0
    for index, token in enumerate(tokens):
        block = blocks[-1]
        if token in _RETURN_ENDS and block.kept_return is not None:
            if _may_be_call(tokens, block.kept_return + 1, index):
                insertions += [(block.kept_return, _RETURN), (index - 1, b")")]
            block.kept_return = None
        if token == b"return":
            if not functions:
                replies.add(index + 1)
            if not functions or tokens[index + 1] in libraries:
                block.kept_return = index
        elif token == b"local":
            _declare(tokens, index + 1, libraries)
        elif token == b"function":
            parameters_end = _parameters_end(tokens, index)
            libraries.difference_update(tokens[index:parameters_end])
            functions.append(_Block(parameters_end if tokens[parameters_end - 1] == b"..." else None))
            blocks.append(functions[-1])
        elif token in _BLOCK_STARTS:
            blocks.append(_Block())
        elif token in _BLOCK_ENDS and len(blocks) > 1:
            blocks.pop()
            if functions and block is functions[-1]:
                functions.pop()
                if block.uses_arg and block.parameters_end is not None:
                    insertions.append((block.parameters_end, _ARG))
                elif block.uses_arg and functions:
                    functions[-1].uses_arg = True
        elif token == b"..." and functions and index > parameters_end:
            functions[-1].parameters_end = None
        elif token == b"arg" and functions:
            functions[-1].uses_arg = True
    return insertions, replies


def _depth_checks(tokens: list[bytes]) -> list[tuple[int, bytes]]:
    """Return the depth check of each function that may recurse, with the index of the token that it follows."""
    checks = {}
    # A name that is not always followed by a call or a field may be one of the script's own.
    libraries = _LIBRARIES.difference(
        name
        for before, name, after in zip([b"", *tokens], tokens, tokens[1:], strict=False)
        if before == b"function" or (before not in (b".", b":") and after not in (b".", b"("))
    )
    # For each open block, where the parameters of the function around it start and end.
    blocks = [(0, 0)]
    for index, token in enumerate(tokens):
        start, end = blocks[-1]
        if end and index > end and end not in checks and _calls_own_function(tokens, index, libraries):
            parameters = tokens[start + 1 : end : 2]
            if tokens[start - 2] == b":":
                parameters.insert(0, b"self")
            checks[end] = _DEPTH_CHECK % b",".join(parameters) if len(parameters) <= _CHECKED_PARAMETERS_MAX_COUNT else b""
        if token == b"function":
            end = _parameters_end(tokens, index)
            blocks.append((next((at for at in range(index, end) if tokens[at] == b"("), end), end))
        elif token in _BLOCK_STARTS:
            blocks.append(blocks[-1])
        elif token in _BLOCK_ENDS and len(blocks) > 1:
            blocks.pop()
    return list(checks.items())


def _calls_own_function(tokens: list[bytes], index: int, libraries: frozenset[bytes]) -> bool:
    """Return whether the arguments of a call may start at ``index``, other than a call of a library function."""
    if not tokens[index].startswith(_CALL_STARTS) or tokens[index] == b"[" or _BEFORE_EXPRESSION.fullmatch(tokens[index - 1]):
        return False
    start = index - 3 if tokens[index - 2] == b"." else index - 1
    return tokens[start] not in libraries or tokens[start - 1] in (b".", b":")


def _parameters_end(tokens: list[bytes], index: int) -> int:
    """Return the index of the parenthesis that ends the parameters of the function at ``index``, if the source is valid."""
    while tokens[index] not in (b")", b"") and tokens[index + 1] != b"function":
        index += 1
    return index


def _lists_with_holes(tokens: list[bytes], replies: set[int]) -> list[tuple[int, int]]:
    """Return the indexes of the braces of each constructor without keys that may get another length in LuaJIT.

    Those that start at ``replies`` are left out, for speed: a reply ends at its first nil.
    """
    found = []
    # For each open bracket, its index and the tokens directly inside it.
    opened: list[tuple[int, list[bytes]]] = [(0, [])]
    for end, token in enumerate(tokens):
        if token in (b")", b"]", b"}") and len(opened) > 1:
            start, items = opened.pop()
            # In these positions a call can replace a constructor without changing how its neighbours are parsed.
            is_operand = tokens[start - 1] in _BEFORE_OPERAND and tokens[end + 1] != b"(" and start not in replies
            if token == b"}" and is_operand and end - start <= _LIST_MAX_TOKENS and _may_have_holes(items):
                found.append((start, end))
        opened[-1][1].append(token)
        if token in (b"(", b"[", b"{"):
            opened.append((end, []))
    return found


def _may_have_holes(items: list[bytes]) -> bool:
    """Return whether a list ends in several values, or has both constants and items that may be nil.

    LuaJIT gives such a table spare array slots. ``items`` are the constructor's tokens, without those in inner brackets.
    """
    if not items or b"=" in items or b";" in items:
        return False
    constants = [_CONSTANT.match(item) is not None for item in items if item != b","]
    return items[-1] in (b"...", b")") or b"nil" in items or (any(constants) and not all(constants))


def _may_be_call(tokens: list[bytes], start: int, end: int) -> bool:
    """Return whether the expression in a range of tokens begins and ends as a function call can."""
    return not tokens[start].startswith((b"{", b'"', b"'")) and tokens[end - 1].endswith((b")", b"}", b"]]", b"=]", b'"', b"'"))


def _declare(tokens: list[bytes], index: int, libraries: set[bytes]) -> None:
    """Update the names that stand for library functions after ``local``: ``local call = redis.call`` adds one."""
    if tokens[index + 1 : index + 2] == [b"="] and tokens[index + 2] in libraries:
        end = index + 3
        while tokens[end] == b"." and tokens[end + 1]:
            end += 2
        if not tokens[end].startswith(_CALL_STARTS):
            libraries.add(tokens[index])
            return
    libraries.discard(tokens[index])
    while tokens[index + 1 : index + 2] == [b","]:
        index += 2
        libraries.discard(tokens[index])
