"""The progress of an import, encoded as a client name. The importer writes it, and the members read it."""

from typing import Annotated, Any, Final, Literal
from urllib.parse import quote_plus, unquote_plus

import msgspec

from hypercache.transfer._limits import IMPORT_PROGRESS_TEXT_MAX_CHARACTERS

# Not `IMPORTER_PREFIX`: this connection must not make an import count as running.
_PREFIX: Final = b"hypercache-progress,"
_NAME_MAX_BYTES: Final = 8192

_Count = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]


class ImportProgress(msgspec.Struct, frozen=True):
    """The state of a running import. A field is None if it is unknown, or does not apply to the phase."""

    source: str  # an address or a file name, without credentials
    phase: str
    keys: _Count = 0  # copied so far
    unit: Literal["bytes", "keys"] = "bytes"  # of `done`, `total` and `rate`
    done: _Count | None = None
    total: _Count | None = None
    rate: _Count | None = None  # per second
    lag_bytes: _Count | None = None
    lag_keys: _Count | None = None  # keys that must be copied again
    left_out: _Count = 0
    age_seconds: _Count = 0  # since the import reported these figures

    def as_json(self, idle_seconds: int) -> dict[str, Any]:
        """Return the fields for a report. The connection's idle time adds to the age, because a frozen importer keeps its name."""
        return msgspec.structs.asdict(self) | {"age_seconds": self.age_seconds + idle_seconds}

    def client_name(self) -> bytes:
        """Encode the fields as ``name:value`` pairs, without the spaces and equals signs that delimit CLIENT LIST."""
        fields = {name: str(value) for name, value in msgspec.structs.asdict(self).items() if value is not None}
        pairs = (f"{name}:{quote_plus(_printable(text), safe=':[]')}" for name, text in fields.items())
        return _PREFIX + ",".join(pairs).encode()

    @classmethod
    def from_client_name(cls, name: bytes) -> ImportProgress | None:
        """Decode `client_name`, ignoring the fields of later releases. Return None for any other name."""
        if not name.startswith(_PREFIX) or len(name) > _NAME_MAX_BYTES:
            return None
        pairs = (each.partition(":") for each in name[len(_PREFIX) :].decode(errors="replace").split(","))
        try:
            return msgspec.convert({field: _printable(unquote_plus(text)) for field, _, text in pairs}, cls, strict=False)
        except msgspec.ValidationError:
            return None


def _printable(text: str) -> str:
    return "".join(each if each.isprintable() else "?" for each in text[:IMPORT_PROGRESS_TEXT_MAX_CHARACTERS])
