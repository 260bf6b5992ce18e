"""The entry in MODULE LIST, and the conversion from and to Redis' RDB format."""

from collections.abc import Sequence
from typing import Final

from twisted.plugin import IPlugin
from zope.interface import implementer

from hypercache.commands import Blob, CommandError
from hypercache.interfaces import IModuleDeclaration, IRDBConverter
from hypercache.json_documents.binary import text_of
from hypercache.json_documents.text import TYPE_NAME, compact

_BINARY_ENCODING: Final = 4
_TEXT_ENCODING: Final = 3
_TEXT_WITH_INDEX_ENCODING: Final = 2


@implementer(IPlugin, IModuleDeclaration)
class JSONModule:
    """Reports to clients that the commands of Redis 8.0 are available."""

    name = "ReJSON"
    version = 80000


@implementer(IPlugin, IRDBConverter)
class JSONConverter:
    """Converts documents. Encoding 3 is one string of JSON text; encoding 2 has obsolete fields after it; encoding 4 is CBOR."""

    name = type_name = TYPE_NAME

    def from_rdb(self, encoding: int, items: Sequence[int | float | bytes]) -> Blob:
        """Return the document in a module value. Raises ValueError for another encoding or an invalid document."""
        if encoding not in (_BINARY_ENCODING, _TEXT_ENCODING, _TEXT_WITH_INDEX_ENCODING):
            raise ValueError(f"encoding {encoding} is not supported; copy the key with JSON.GET and JSON.SET")
        if not items or not isinstance(items[0], bytes):
            raise ValueError("it has no document")
        try:
            text = compact(text_of(items[0]) if encoding == _BINARY_ENCODING else items[0])
        except CommandError as error:
            raise ValueError(error.line.removeprefix("ERR ")) from None
        blob = Blob(TYPE_NAME)
        blob.splice(0, 0, text)
        return blob

    def to_rdb(self, value: Blob) -> tuple[int, list[bytes]]:
        """Return the encoding and the items of a document."""
        return _TEXT_ENCODING, [bytes(value)]
