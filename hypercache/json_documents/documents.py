"""Reading and writing the blob of a document, and what the commands share."""

from collections.abc import Callable, Container, Iterable, Sequence
from functools import wraps
from typing import TYPE_CHECKING, Any, Final

from msgspec import Raw

from hypercache.commands import Blob, CommandError, Needs, array, blob_changed, command, look_up_blob, memory_refusal, nil, own_blob
from hypercache.json_documents.differences import write_differences
from hypercache.json_documents.memory import declaration
from hypercache.json_documents.paths import Path, check_path_length, compile_path
from hypercache.json_documents.selectors import Deadline, Match
from hypercache.json_documents.text import DAMAGED, TYPE_NAME, check_depth, check_syntax, compact, encode_value, least_size

if TYPE_CHECKING:
    from hypercache.commands import Session

ROOT: Final = Path(".")
"""The default of an optional path."""

NO_KEY: Final = "ERR could not perform this operation on a key that doesn't exist"

SMALL_BYTES: Final = 1024
"""No size limit may be lower than this. Such a document is also replaced as a whole."""

_ARGUMENT_FACTOR: Final = 4
"""How much larger than the limit an argument may be, for its whitespace and escapes."""

TYPE_NAMES: Final = {
    dict: "object",
    list: "array",
    str: "string",
    int: "integer",
    float: "number",
    bool: "boolean",
    type(None): "null",
}

_Function = Callable[["Session", list[bytes]], bytes]


def json_command(name: str, arity: int, flags: str, summary: str, syntax: str, **more: Any) -> Callable[[_Function], Any]:
    """Declare a JSON command. By default, its first argument is the key."""
    options: dict[str, Any] = {"keys": (1, 1, 1), "complexity": "O(N) for N bytes in the document", **more}
    options["allocates"] = declaration(name, options["keys"], is_stored="denyoom" in flags)

    def declare(function: _Function) -> Any:
        @wraps(function)
        def run(session: Session, args: list[bytes]) -> bytes:
            try:
                return function(session, args)
            except RecursionError, OverflowError:
                # RESTORE accepts a blob that exceeds the limits for depth and numbers.
                raise CommandError(DAMAGED) from None

        return command(name, arity, flags, summary, group="json", belongs="json", needs=Needs.KEY, syntax=syntax, **options)(run)

    return declare


def arity_error(args: list[bytes]) -> CommandError:
    """Return the error for a request with the wrong number of arguments."""
    return CommandError(f"ERR wrong number of arguments for '{args[0].lower().decode()}' command")


def no_path(path: Path, alternative: str = "") -> CommandError:
    """Return the error for a legacy path without a suitable match."""
    return CommandError(f"ERR Path '{path.jsonpath[:200]}' does not exist{alternative}")


def path_argument(argument: bytes) -> Path:
    """Parse the path of a command. As in Redis, an empty one is invalid: it is more likely a mistake than the root."""
    if not argument:
        raise CommandError("ERR invalid JSONPath: it is empty; the root is '$'")
    return compile_path(argument)


def path_arguments(arguments: Sequence[bytes], deadline: Deadline) -> dict[bytes, Path]:
    """Parse several paths, after checking the lengths of all."""
    if len(arguments) == 1:
        return {arguments[0]: path_argument(arguments[0])}
    check_path_length(max(map(len, arguments), default=0))
    paths = {}
    for each in dict.fromkeys(arguments):
        deadline.check()
        paths[each] = path_argument(each)
    return paths


def _check_document_max(session: Session, size: int) -> None:
    if size > (maximum := session.settings.json.document_max):
        raise CommandError(f"ERR the JSON document would have {size} bytes or more, and json.document_max is {maximum}")


def check_size(session: Session, size: int, size_before: int = 0) -> None:
    """Raise CommandError if a document may not grow to this size."""
    if size <= SMALL_BYTES or size <= size_before:
        return
    _check_document_max(session, size)
    if reason := memory_refusal(session, size, size_before):
        raise CommandError(f"OOM {reason}")


def _least_size(session: Session, values: Sequence[bytes], size_before: int = 0) -> int:
    """Return a lower bound for the stored size of a client's values. Raises CommandError if they are too large to measure."""
    size, maximum = sum(map(len, values)), session.settings.json.document_max
    if size > _ARGUMENT_FACTOR * maximum:
        raise CommandError(f"ERR the JSON text has {size} bytes, and json.document_max is {maximum}")
    return least_size(b",".join(values), max(maximum, size_before))


def check_values(session: Session, values: Sequence[bytes], size_before: int) -> None:
    """Raise CommandError if a document cannot hold a client's values. Call it before decoding them, which takes much memory."""
    size = sum(map(len, values)) + len(values)
    if size > SMALL_BYTES and (size > session.settings.json.document_max or memory_refusal(session, size, size_before)):
        check_size(session, _least_size(session, values, size_before), size_before)


def compact_argument(session: Session, argument: bytes) -> bytes:
    """Like `compact`, for an operand that is not stored. One that no document could hold is refused before it is decoded."""
    if len(argument) > SMALL_BYTES and len(argument) > session.settings.json.document_max:
        _check_document_max(session, _least_size(session, [argument]))
    return compact(argument)


def write_text(session: Session, key: bytes, blob: Blob | None, text: bytes, event: str, old: bytes | None = None) -> None:
    """Store a document whose size has been checked. Only what differs from the ``old`` text is written."""
    if blob is None:
        blob = Blob(TYPE_NAME)
    size = len(blob)
    if size <= SMALL_BYTES:
        blob.splice(0, size, text)
    else:
        write_differences(blob, bytes(blob) if old is None else old, text)
    blob_changed(session, key, blob, event)


def read_text(session: Session, key: bytes) -> bytes | None:
    """Return a document's valid text, or None if the key is missing."""
    blob = look_up_blob(session, key, TYPE_NAME)
    if blob is None:
        return None
    text = bytes(blob)
    check_syntax(text)
    return text


def root_of(text: bytes) -> Match:
    """Return the position of an undecoded document."""
    return Match([Raw(text)], 0)


def by_position(matches: Iterable[Match]) -> dict[tuple[int, Any], Match]:
    """Return the distinct matches, by the id of their container and their key."""
    return {(id(each.container), each.key): each for each in matches}


def outermost(matches: Iterable[Match]) -> list[Match]:
    """Return the distinct matches that are not inside another one."""
    distinct = by_position(matches)
    is_covered: dict[int, bool] = {}
    return [each for each in distinct.values() if not _is_inside(each, distinct, is_covered)]


def _is_inside(match: Match, positions: Container[tuple[int, Any]], is_covered: dict[int, bool]) -> bool:
    """Return whether a match is below one of the positions. ``is_covered`` keeps the results by the id of the container."""
    parent = match.parent
    if parent is None:
        return False
    if (known := is_covered.get(id(match.container))) is None:
        known = (id(parent.container), parent.key) in positions or _is_inside(parent, positions, is_covered)
        is_covered[id(match.container)] = known
    return known


class Edit:
    """A document that a command is changing. The store is unchanged until `save`, so an error leaves no partial result."""

    def __init__(self, session: Session, key: bytes, deadline: Deadline | None = None) -> None:
        self._session = session
        self._key = key
        self._blob = own_blob(session, key, TYPE_NAME)
        self._stored = b"" if self._blob is None else bytes(self._blob)
        self.deadline = deadline or Deadline()
        self.text = self._stored  # as of the last `encode`; empty if there is no document
        self.root = root_of(self.text)
        self._inserted_bytes = 0  # since the last `encode`

    def check_values(self, values: Sequence[bytes]) -> None:
        """Raise CommandError if the document cannot hold a client's values. Call it before decoding them."""
        check_values(self._session, values, len(self._stored))

    def find(self, path: Path) -> list[Match]:
        """Return the matches of a path. Raises CommandError if there is no document."""
        if not self.text:
            raise CommandError(NO_KEY)
        # Encoding checks the size. Doing it only when the size may have doubled keeps a series of changes linear in time.
        if self._inserted_bytes > max(len(self.text), SMALL_BYTES):
            self.encode()
        return path.matches(self.root, self.deadline)

    def check_insertion(self, texts: list[bytes], depths: list[int]) -> None:
        """Raise CommandError unless the document can hold the values once at each of the depths. Call it before copying them."""
        deepest, size = max(depths, default=0), sum(map(len, texts)) * len(depths)
        check_size(self._session, size, len(self._stored))
        for text in texts:
            check_depth(text, deepest)
        self._inserted_bytes += size

    def encode(self) -> None:
        """Update `text` with the changes to the matches, which become invalid. Raises CommandError if it is too large."""
        self.text = encode_value(self.root.get())
        self.root, self._inserted_bytes = root_of(self.text), 0
        check_size(self._session, len(self.text), len(self._stored))

    def save(self, event: str) -> None:
        """Store `text`."""
        write_text(self._session, self._key, self._blob, self.text, event, self._stored)

    def targets(self, path: Path, kinds: tuple[type, ...]) -> list[tuple[Match, Any] | None]:
        """Return each match with its opened value, or None for another type. Changes to an array would move later matches."""
        targets = [(each, value) if type(value := each.opened()) in kinds else None for each in self.find(path)]
        if path.is_legacy and not any(targets):
            name = "number" if int in kinds else TYPE_NAMES[kinds[0]]
            raise no_path(path, f" or not {'an' if name == 'array' else 'a'} {name}")
        return targets

    def apply(self, targets: list[tuple[Match, Any] | None], change: Callable[[Match, Any], Any], event: str) -> list[Any]:
        """Call ``change`` for each of the `targets`, save the document, and return the results. None stands for no change."""
        results = []
        for target in targets:
            self.deadline.check()
            if target and type(target[1]) is not list:
                target = target[0], target[0].get()  # a path such as $[0,0] matches a value again after it was replaced
            results.append(target and change(*target))
        if any(each is not None for each in results):
            self.encode()
            self.save(event)
        return results


def update_reply(session: Session, path: Path, results: list[Any], encode: Callable[[Any], bytes]) -> bytes:
    """Encode the results of `Edit.apply`: all for a JSONPath, and the last for a legacy path."""
    if path.is_legacy:
        return next((encode(each) for each in reversed(results) if each is not None), nil(session.resp))
    return array([nil(session.resp) if each is None else encode(each) for each in results])
