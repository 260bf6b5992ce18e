"""JSON documents of Redis in a binary encoding. If the target cannot read one, a running server provides it as text."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.core.dumps import crc64
from hypercache.transfer.connection import ReplyError
from hypercache.values import rdb
from hypercache.values.rdb_modules import encode_module_value, encoding_of, foreign_type

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.transfer.connection import Connection

DOCUMENT_TYPE: Final = "ReJSON-RL"
_TEXT_ENCODINGS: Final = (2, 3)


def is_binary_document(data: bytes) -> bool:
    """Return whether an encoded value or a dump is a JSON document in another form than text."""
    return foreign_type(data) == DOCUMENT_TYPE and encoding_of(data) not in _TEXT_ENCODINGS


def provides_text(server: Connection) -> bool:
    """Return whether a server has JSON.GET, and lets the user run it. A node of a Redis Cluster may reply with MOVED."""
    return not str(server.attempt("JSON.GET", "")).startswith(("ERR", "NOPERM"))


def text_dump(text: bytes) -> bytes:
    """Return the DUMP payload for a reply to JSON.GET."""
    return rdb.with_footer(encode_module_value(DOCUMENT_TYPE, _TEXT_ENCODINGS[-1], [text]), crc64)


class TextReads:
    """Chooses between DUMP and JSON.GET for reads in a transaction. A key is its database and its name."""

    def __init__(self) -> None:
        self._as_text: dict[tuple[int, bytes], bool] = {}  # false after JSON.GET has failed, for example because the type changed
        self._is_allowed: bool | None = None

    def add(self, keys: Iterable[tuple[int, bytes]]) -> None:
        """Record keys that are known to be binary documents."""
        self._as_text.update(dict.fromkeys(keys, True))

    def prepare(self, server: Connection) -> None:
        """Call this before the transactions, because a refused command would abort them."""
        if self._as_text and self._is_allowed is None:
            self._is_allowed = provides_text(server)

    def command(self, key: tuple[int, bytes]) -> bytes:
        """Return the name of the command that reads a key."""
        return b"JSON.GET" if self._is_allowed and self._as_text.get(key) else b"DUMP"

    def take(self, key: tuple[int, bytes], reply: Any) -> tuple[bool, Any]:
        """Return whether the reply to `command` is final, and the equivalent reply to DUMP. If not, read the key again."""
        is_text, is_first = self.command(key) != b"DUMP", self._as_text.pop(key, None) is None
        if is_text and isinstance(reply, ReplyError):
            self._as_text[key] = False
        elif is_first and self._is_allowed is not False and isinstance(reply, bytes) and is_binary_document(reply):
            self._as_text[key] = True
        return key not in self._as_text, text_dump(reply) if is_text and isinstance(reply, bytes) else reply
