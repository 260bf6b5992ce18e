"""Parses the tags between the braces of ``@field:{...}``.

The grammar::

    tags = tag {"|" tag}
    tag  = "w'" pattern "'" | ["*"] (quoted | parameter | characters) ["*"]

Punctuation in a tag without quotes stands for itself, unless it has the form of an operator.
"""

import re
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.search.arguments import decode, encode, unsupported
from hypercache.search.documents import normalize_tag
from hypercache.search.query import Condition, Similar, TagPattern, Tags, Union
from hypercache.search.syntax.fields import require_flag
from hypercache.search.syntax.scanner import INNER_ASTERISK, PARAMETER, QUOTED, WILDCARD
from hypercache.search.syntax.similarity import count_pattern, wildcard
from hypercache.search.text import fold_case, unescape

if TYPE_CHECKING:
    from hypercache.search.schema import Field
    from hypercache.search.syntax.scanner import Scanner

_CHARACTERS: Final = re.compile(r"(?:[^\\|{}*]|\\.)*+", re.DOTALL)
# In quotes, a backslash before a letter or a digit stands for itself.
_QUOTED_ESCAPE: Final = re.compile(r"\\([\W_])")
_ESCAPED: Final = re.compile(r"\\.", re.DOTALL)
_WORD_OF_TAG: Final = re.compile(r"(?:[^\s\\]|\\.)++", re.DOTALL)


def parse_tags(scanner: Scanner, field: Field) -> Condition:
    """Parse what follows the opening brace."""
    alternatives = _tag(scanner, field)
    while scanner.accept("|"):
        scanner.count_terms(1)
        alternatives += _tag(scanner, field)
    scanner.expect("}")
    tags = frozenset(each for each in alternatives if isinstance(each, str))
    if "" in tags:
        require_flag(field, "INDEXEMPTY", "a search for an empty value")
    patterns = [each for each in alternatives if not isinstance(each, str)]
    operands = [Tags(field.position, tags), *patterns] if tags else patterns
    return operands[0] if len(operands) == 1 else Union(tuple(operands))


def _tag(scanner: Scanner, field: Field) -> list[str | Condition]:
    fold = str if "CASESENSITIVE" in field.flags else fold_case
    if found := scanner.match(WILDCARD):
        similarity = wildcard(fold(count_pattern(scanner, scanner.wildcard(found))))
        return [Similar(field.position, similarity.test, similarity.cost, similarity.prefix)]
    open_start = scanner.accept("*")
    if found := scanner.match(QUOTED):
        if scanner.is_dialect_1 and found[1] == "'" and {"*", "|"} & set(_ESCAPED.sub("", found[2])):
            raise CommandError("ERR single quotes around a tag with * or | need DIALECT 2")
        spellings = [_QUOTED_ESCAPE.sub(r"\1", found[2])]
    else:
        spellings = _unquoted(scanner)
        if not spellings and not open_start:
            raise scanner.error("expected a tag")
    open_end = scanner.accept("*")
    if open_end and not scanner.is_at(("|", "}")) and not scanner.is_at_end():
        raise unsupported(INNER_ASTERISK)
    if not open_start and not open_end:
        return [normalize_tag(field, each) for each in spellings]
    return [
        TagPattern(field.position, fold(each if open_end else each.rstrip()), open_start, open_end) for each in spellings or [""]
    ]


def _unquoted(scanner: Scanner) -> list[str]:
    """Return the spellings of a tag: as it is written, and as Redis reads it, with one space between its words."""
    start = scanner.position
    text = scanner.require(_CHARACTERS, "a tag")[0]
    if not text:
        return []
    if operator := _operator_in(_ESCAPED.sub("_", text).rstrip(), scanner):
        scanner.position = start
        raise scanner.error(f"{operator} cannot be used in a tag; escape the character, or put the tag in double quotes")

    def resolve(word: re.Match[str]) -> str:
        parameter = PARAMETER.fullmatch(word[0])
        if parameter is not None and (word.start() == 0 or encode(unescape(parameter[1])) in scanner.parameters):
            return decode(scanner.look_up(parameter[1]))
        if word.start() == 0 and PARAMETER.match(word[0]):
            raise scanner.error("a parameter must be a whole word of a tag; escape the $ if it is none")
        return unescape(word[0])

    spaced = " ".join(text.split())
    spellings = [text] if spaced == text.rstrip() or "\\" in text else [text, spaced]
    if "$" not in text:
        return list(map(unescape, spellings))
    scanner.count_terms(spaced.count(" "))
    return [_WORD_OF_TAG.sub(resolve, each) for each in spellings]


def _operator_in(text: str, scanner: Scanner) -> str | None:
    """Return the name of an operator that the text of a tag would misread as characters. ``scanner`` is after the text."""
    if len(text) > 2 and text[0] == text[-1] == "%" and not scanner.is_at("*"):
        return "fuzzy matching (%)"
    if text.startswith('"'):
        return "an unclosed quote"
    if text.startswith("(") and ")" not in text and scanner.is_at("|"):
        return "an unclosed parenthesis"
    return None
