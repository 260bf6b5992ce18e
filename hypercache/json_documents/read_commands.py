"""The commands that read documents."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from hypercache.commands import (
    CommandError,
    array,
    bulk,
    bulk_or_nil,
    bulks,
    in_their_places,
    integer,
    look_up_blob,
    nil,
    parse_int,
)
from hypercache.json_documents.conditions import equal
from hypercache.json_documents.documents import (
    NO_KEY,
    ROOT,
    TYPE_NAMES,
    arity_error,
    compact_argument,
    json_command,
    no_path,
    path_argument,
    path_arguments,
    read_text,
    root_of,
)
from hypercache.json_documents.formatting import (
    EXPAND,
    EXPAND1,
    NO_FORMAT_IN_RESP2,
    ReplyBudget,
    expanded_reply,
    json_array,
    value_reply,
    with_whitespace,
    wrong_reply_format,
)
from hypercache.json_documents.paths import Path, check_path_length
from hypercache.json_documents.selectors import Match
from hypercache.json_documents.text import TYPE_NAME, decode_document, encode_value

if TYPE_CHECKING:
    from hypercache.commands import Session

_WHITESPACE_OPTIONS: Final = (b"INDENT", b"NEWLINE", b"SPACE")
_WHITESPACE_BYTES_MAX: Final = 1024
_STRING: Final = b"STRING"
_ONLY_ROOT: Final[tuple[list[bytes], ...]] = ([], [b"."], [b"$"])
_DEBUG_HELP: Final = (b"MEMORY <key> [path] - reports memory usage", b"HELP                - this message")


def _unchecked_text(session: Session, key: bytes) -> bytes | None:
    blob = look_up_blob(session, key, TYPE_NAME)
    return None if blob is None else bytes(blob)


def _text_for(session: Session, key: bytes, paths: list[Path]) -> bytes | None:
    """Return a document's text. The first segment of a path checks its syntax, so only the root needs a separate check."""
    return read_text(session, key) if any(each.is_root for each in paths) else _unchecked_text(session, key)


def _selected(root: Match, path: Path, budget: ReplyBudget, *, is_legacy: bool) -> bytes | None:
    """Return the text of the first match for a legacy path, or else of an array of all matches."""
    matches = path.matches(root, budget.deadline)
    if not is_legacy:
        return json_array(map(Match.get, matches), budget)
    return budget.spend(encode_value(matches[0].get())) if matches else None


def _get_arguments(session: Session, args: list[bytes]) -> tuple[list[bytes], dict[bytes, bytes]]:
    """Return the paths and the options, which may be anywhere among them. The last of a repeated option counts.

    Without the name of a format after it, "format" is a legacy path.
    """
    paths: list[bytes] = []
    options, words = {b"FORMAT": _STRING}, args[:1:-1]
    while words:
        word = words.pop()
        option = word.upper()
        if option in _WHITESPACE_OPTIONS:
            if not words:
                raise arity_error(args)
            if len(words[-1]) > _WHITESPACE_BYTES_MAX:
                raise CommandError(f"ERR {option.decode()} may have {_WHITESPACE_BYTES_MAX} bytes")
            options[option] = words.pop()
        elif option == b"FORMAT" and words and words[-1].upper() in (_STRING, EXPAND1, EXPAND):
            options[option] = words.pop().upper()
            if session.resp == 2 and (not paths or options[option] != _STRING):
                raise CommandError(NO_FORMAT_IN_RESP2)
        elif option != b"NOESCAPE":
            paths.append(word)
    return paths or [b"."], options


@json_command(
    "json.get",
    -2,
    "readonly",
    "Returns the values at paths as JSON text.",
    "&key [INDENT:indent] [NEWLINE:newline] [SPACE:space] [FORMAT:format=(STRING|EXPAND1|EXPAND)] [path...]",
)
def json_get(session: Session, args: list[bytes]) -> bytes:
    """With several paths, reply with an object that has a member for each. One JSONPath among them makes all members arrays.

    In an expanded format, the reply has an array of matches for each path, even for a legacy or repeated one.
    """
    if (rest := args[2:]) in _ONLY_ROOT:
        text = read_text(session, args[1])
        return nil(session.resp) if text is None else bulk(b"[%b]" % text if rest == [b"$"] else text)
    budget = ReplyBudget(session)
    given, options = _get_arguments(session, args)
    parsed = path_arguments(given, budget.deadline)
    paths = list(parsed.values())
    text = _text_for(session, args[1], paths)
    if text is None:
        return nil(session.resp)
    root, name = root_of(text), options[b"FORMAT"]
    if len(given) > 1 and any(each.upper() == b"FORMAT" and not parsed[each].matches(root, budget.deadline) for each in parsed):
        # It is no member either, so it is the option with a wrong value.
        raise wrong_reply_format(_STRING)
    indent, newline, space = (options.get(each, b"") for each in _WHITESPACE_OPTIONS)
    whitespace = (indent, newline, space) if indent or newline or space else None
    if name != _STRING:
        found = (parsed[each].matches(root, budget.deadline) for each in given)
        return array([array([expanded_reply(each.decoded(), name, budget, whitespace) for each in matches]) for matches in found])
    is_legacy, members = all(each.is_legacy for each in paths), []
    is_single = len(given) == 1
    for path in paths:
        if (selected := _selected(root, path, budget, is_legacy=is_legacy)) is None:
            raise no_path(path)
        members.append(selected if is_single else b"%b:%b" % (encode_value(path.text), selected))
    reply = members[0] if is_single else b"{%b}" % b",".join(members)
    return bulk(reply if whitespace is None else with_whitespace(reply, *whitespace, budget))


@json_command(
    "json.mget",
    -3,
    "readonly",
    "Returns the values at a path in several documents.",
    "&key... path",
    keys=(1, -2, 1),
    joiner=in_their_places,
    complexity="O(N) for N bytes in the documents",
)
def json_mget(session: Session, args: list[bytes]) -> bytes:
    """Reply nil for a key that is missing or has another type."""
    path, budget, replies = path_argument(args[-1]), ReplyBudget(session), []
    for key in args[1:-1]:
        try:
            text = _text_for(session, key, [path])
        except CommandError as error:
            if not error.line.startswith("WRONGTYPE"):
                raise
            text = None
        replies.append(bulk_or_nil(session.resp, text and _selected(root_of(text), path, budget, is_legacy=path.is_legacy)))
    return array(replies)


def _find(session: Session, args: list[bytes], budget: ReplyBudget) -> tuple[Path, list[Match] | None]:
    """Evaluate ``key [path]``. The matches are None if the key is missing. A legacy path has at most one."""
    if len(args) > 3:
        raise arity_error(args)
    path = path_argument(args[2]) if len(args) > 2 else ROOT
    text = _text_for(session, args[1], [path])
    return path, None if text is None else path.matches(root_of(text), budget.deadline)[: 1 if path.is_legacy else None]


def _inspect(session: Session, args: list[bytes], kind: type, describe: Callable[[Any], bytes]) -> bytes:
    """Reply with a description of each match that has a type."""
    budget = ReplyBudget(session)
    path, matches = _find(session, args, budget)
    if matches is None and not path.is_legacy:
        raise CommandError(NO_KEY)
    if matches is None or (path.is_legacy and not matches and kind is dict):
        return nil(session.resp)
    values = [each.opened() for each in matches]
    if not path.is_legacy:
        return array([budget.spend(describe(each) if type(each) is kind else nil(session.resp)) for each in values])
    if not values:
        raise no_path(path)
    if type(values[0]) is not kind:
        found = TYPE_NAMES[type(values[0])]
        raise CommandError(f"WRONGTYPE wrong type of path value - expected {TYPE_NAMES[kind]} but found {found}")
    return describe(values[0])


@json_command("json.strlen", -2, "readonly", "Returns the lengths of strings.", "&key [path]")
def json_strlen(session: Session, args: list[bytes]) -> bytes:
    """As in Redis, the length is in bytes of UTF-8."""
    return _inspect(session, args, str, lambda value: integer(len(value.encode())))


@json_command("json.arrlen", -2, "readonly", "Returns the lengths of arrays.", "&key [path]")
def json_arrlen(session: Session, args: list[bytes]) -> bytes:
    """Reply with the number of elements."""
    return _inspect(session, args, list, lambda value: integer(len(value)))


@json_command("json.objlen", -2, "readonly", "Returns the number of members of objects.", "&key [path]")
def json_objlen(session: Session, args: list[bytes]) -> bytes:
    """Reply with the number of members."""
    return _inspect(session, args, dict, lambda value: integer(len(value)))


@json_command("json.objkeys", -2, "readonly", "Returns the member names of objects.", "&key [path]")
def json_objkeys(session: Session, args: list[bytes]) -> bytes:
    """Reply with the names in the order of their insertion."""
    return _inspect(session, args, dict, lambda value: bulks([name.encode() for name in value]))


@json_command(
    "json.arrindex", -4, "readonly", "Returns the first index of a value in arrays.", "&key path value [range={#start [#stop]}]"
)
def json_arrindex(session: Session, args: list[bytes]) -> bytes:
    """The range excludes ``stop``, and 0 stands for the end. As in Redis, 3 and 3.0 differ."""
    if len(args) > 6:
        raise arity_error(args)
    check_path_length(len(args[2]))
    start, stop = (*map(parse_int, args[4:]), 0, 0)[:2]
    wanted = decode_document(compact_argument(session, args[3]))

    def index_in(elements: list[Any]) -> bytes:
        elements = decode_document(encode_value(elements))
        indexes = range(len(elements))[min(start, len(elements) - 1) : stop or None]
        return integer(next((i for i in indexes if type(elements[i]) is type(wanted) and equal(elements[i], wanted)), -1))

    if look_up_blob(session, args[1], TYPE_NAME) is None:
        raise CommandError(NO_KEY)
    return _inspect(session, args[:3], list, index_in)


@json_command("json.type", -2, "readonly", "Returns the types of values.", "&key [path]")
def json_type(session: Session, args: list[bytes]) -> bytes:
    """In RESP3, the reply is inside another array."""
    path, matches = _find(session, args, ReplyBudget(session))
    names = [bulk(TYPE_NAMES[type(each.opened())].encode()) for each in matches or ()]
    reply = array(names) if matches is not None and not path.is_legacy else names[0] if names else nil(session.resp)
    return reply if session.resp == 2 else array([reply])


def _for_each(path: Path, replies: list[bytes]) -> bytes:
    if path.is_legacy and not replies:
        raise no_path(path)
    return replies[0] if path.is_legacy else array(replies)


@json_command("json.resp", -2, "readonly", "Returns values in RESP form.", "&key [path]")
def json_resp(session: Session, args: list[bytes]) -> bytes:
    """An object is an array that starts with ``{``, and an array one that starts with ``[``."""
    budget = ReplyBudget(session)
    path, matches = _find(session, args, budget)
    if matches is None:
        return nil(session.resp)
    return _for_each(path, [value_reply(session.resp, each.decoded(), budget) for each in matches])


@json_command(
    "json.debug",
    -2,
    "readonly",
    "Returns the sizes of values, or help.",
    "subcommand=(MEMORY:memory={&key [path]}|HELP)",
    keys=(2, 2, 1),
)
def json_debug(session: Session, args: list[bytes]) -> bytes:
    """The size of a value is that of its stored text."""
    subcommand = args[1].upper()
    if subcommand == b"HELP":
        return bulks(_DEBUG_HELP)
    if subcommand != b"MEMORY":
        raise CommandError("ERR unknown subcommand - try `JSON.DEBUG HELP`")
    if len(args) < 3:
        raise arity_error(args)
    budget = ReplyBudget(session)
    path, matches = _find(session, [args[0], *args[2:]], budget)
    if matches is None:
        return integer(0) if path.is_legacy else array([])
    return _for_each(path, [budget.spend(integer(len(encode_value(each.get())))) for each in matches])
