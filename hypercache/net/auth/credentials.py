"""Node authentication keys: credentials, the keyring and the key file format.

The format is one JSON object per line, so that a key file can be read, edited and appended to by hand::

    {"id": "2027-01", "node": 0, "from": "2027-01-01T00:00:00Z", "to": "2028-01-01T00:00:00Z", "key": "c2l4dGVlbiB0aW1lcyB0d28…"}

``node`` is optional and defaults to 0, meaning any member. A program's key has ``"program": NAME`` instead. Empty lines and
lines that start with ``#`` are ignored.
"""

import base64
import json
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Annotated, Any, Final

import msgspec

from hypercache.cluster_state.worker_ids import worker_number
from hypercache.config.saved_text import decoded
from hypercache.errors import ConfigurationError
from hypercache.net._limits import CREDENTIALS_MAX_COUNT
from hypercache.wire.signing import KEY_BYTES

ANY_NODE: Final = 0
_NODE_ID_MAX: Final = (1 << 64) - 1
_KEY_ID_MAX_BYTES: Final = 255
_LATEST_SECONDS: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC).timestamp()


class NodeCredential(msgspec.Struct, frozen=True, gc=False):
    """A key with its owner and validity period. Raises ConfigurationError if a field is out of range."""

    key_id: str  # the key's name; it is sent in Hello and is not secret
    node_id: int  # the node that the key is bound to; `ANY_NODE` for a key that all members share
    key: bytes  # 32 bytes
    valid_from: float  # Unix seconds
    valid_to: float  # Unix seconds, exclusive
    program: str = ""  # the program that the key is for; empty for a member's key

    def __post_init__(self) -> None:
        if not 0 < len(self.key_id.encode()) <= _KEY_ID_MAX_BYTES or not self.key_id.isprintable():
            raise ConfigurationError(f"a key id must have 1 to {_KEY_ID_MAX_BYTES} printable bytes")
        if not 0 <= self.node_id <= _NODE_ID_MAX:
            raise ConfigurationError(f"key {self.key_id!r}: the node must be a node's id, or 0 for any member")
        if self.program and self.node_id != ANY_NODE:
            raise ConfigurationError(f"key {self.key_id!r}: it is for a node or for a program, not for both")
        if len(self.key) != KEY_BYTES:
            raise ConfigurationError(f"key {self.key_id!r}: the key must have {KEY_BYTES} bytes, not {len(self.key)}")
        if not 0 <= self.valid_from < self.valid_to <= _LATEST_SECONDS:
            raise ConfigurationError(f"key {self.key_id!r}: it must end after it begins, both between the years 1970 and 9999")

    def __repr__(self) -> str:
        return f"NodeCredential({self.key_id!r}, node_id={self.node_id}, {instant(self.valid_from)} to {instant(self.valid_to)})"

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        # msgspec's default would show the key in rich output and tracebacks.
        return [("key_id", self.key_id), ("node_id", self.node_id)]

    def valid(self, now: float, skew: float = 0.0) -> bool:
        """Return whether the key is valid at ``now``. ``skew`` widens its interval at both ends; a negative one narrows it."""
        return self.valid_from - skew <= now < self.valid_to + skew


class Keyring:
    """The keys that a node holds. Raises ConfigurationError if two have the same id."""

    __slots__ = ("_by_id", "_by_node", "_of_programs")

    def __init__(self, credentials: Iterable[NodeCredential]) -> None:
        self._by_id: dict[str, NodeCredential] = {}
        self._by_node: dict[int, list[NodeCredential]] = {}
        self._of_programs: list[NodeCredential] = []
        for each in credentials:
            if each.key_id in self._by_id:
                raise ConfigurationError(f"two keys have the id {each.key_id!r}")
            self._by_id[each.key_id] = each
            (self._of_programs if each.program else self._by_node.setdefault(each.node_id, [])).append(each)
        for keys in (*self._by_node.values(), self._of_programs):
            keys.sort(key=lambda each: (each.valid_from, each.key_id), reverse=True)

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[NodeCredential]:
        return iter(self._by_id.values())

    def find(self, key_id: str) -> NodeCredential | None:
        """Return the key with this id, or None."""
        return self._by_id.get(key_id)

    def of_node(self, node_id: int) -> tuple[NodeCredential, ...]:
        """Return the keys bound to a node, or the shared keys for `ANY_NODE`, newest first. A worker has its proxy's keys."""
        if node_id in self._by_node or node_id == ANY_NODE:
            return tuple(self._by_node.get(node_id, ()))
        return next(
            (tuple(keys) for owner, keys in self._by_node.items() if owner != ANY_NODE and worker_number(owner, node_id)), ()
        )

    def usable_by(self, node_id: int) -> tuple[NodeCredential, ...]:
        """Return the keys with which a node may dial, the preferred first. A file without members' keys is a program's."""
        return (*self.of_node(node_id), *self.of_node(ANY_NODE)) if self._by_node else tuple(self._of_programs)

    def bound(self, node_id: int, now: float, skew: float) -> bool:
        """Return whether a node has its own key that is valid on every clock within ``skew`` seconds of ``now``."""
        return any(each.valid(now, -skew) for each in self.of_node(node_id))

    def choose(self, node_id: int, now: float, skew: float) -> NodeCredential | None:
        """Return the key that a node should use, or None.

        The node's own keys take precedence over shared ones, and newer over older. ``skew`` is the clock tolerance of peers, in
        seconds. A key that is valid only because of it is the last choice.
        """
        candidates = self.usable_by(node_id)
        for allowed in (0.0, skew):
            for each in candidates:
                if each.valid(now, allowed):
                    return each
        return None


class _Line(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One decoded line of a key file. `NodeCredential` validates the values."""

    id: str
    key: bytes
    valid_from: Annotated[datetime, msgspec.Meta(tz=True)] = msgspec.field(name="from")
    valid_to: Annotated[datetime, msgspec.Meta(tz=True)] = msgspec.field(name="to")
    node: int = ANY_NODE
    program: Annotated[str, msgspec.Meta(min_length=1)] | msgspec.UnsetType = msgspec.UNSET


def parse_keys(data: bytes, source: str) -> Keyring:
    """Parse the contents of a key file.

    ``source`` names the data in errors, usually by its path. Raises ConfigurationError for a malformed line, a duplicate id or too
    many keys. The message gives the source, the line and the fix.
    """
    decode = msgspec.json.Decoder(_Line).decode
    lines: dict[str, int] = {}
    credentials: list[NodeCredential] = []
    for number, line in enumerate(decoded(data, source).split("\n"), 1):
        text = line.strip()
        if not text or text.startswith("#"):
            continue
        if len(credentials) == CREDENTIALS_MAX_COUNT:
            raise ConfigurationError(f"{source} has more than {CREDENTIALS_MAX_COUNT} keys; remove the expired ones")
        try:
            given = decode(text)
            period = given.valid_from.timestamp(), given.valid_to.timestamp()
            each = NodeCredential(given.id, given.node, given.key, *period, given.program or "")
        except (msgspec.DecodeError, ConfigurationError) as error:
            raise ConfigurationError(f"{source}, line {number}: {error}; {_FORM}") from None
        first = lines.setdefault(each.key_id, number)
        if first != number:
            raise ConfigurationError(
                f"{source}, line {number}: the key of line {first} has the id {each.key_id!r} too; ids must be unique"
            )
        credentials.append(each)
    return Keyring(credentials)


_FORM: Final = (
    'write {"id": NAME, "node": ID or 0, "from": DATE, "to": DATE, "key": 32 bytes in base64}, dates such as 2027-01-01T00:00:00Z, '
    "or let hypercache keygen do it"
)


def key_line(credential: NodeCredential) -> bytes:
    """Format a key as a line for `parse_keys`, including the newline. Fractions of seconds are dropped."""
    values = {
        "id": credential.key_id,
        **({"program": credential.program} if credential.program else {"node": credential.node_id}),
        "from": instant(credential.valid_from),
        "to": instant(credential.valid_to),
        "key": base64.b64encode(credential.key).decode(),
    }
    return json.dumps(values, ensure_ascii=False).encode() + b"\n"


def instant(seconds: float) -> str:
    """Format Unix seconds as an RFC 3339 time, without fractions."""
    return datetime.fromtimestamp(int(seconds), UTC).isoformat().replace("+00:00", "Z")
