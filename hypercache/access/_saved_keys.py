"""``token-keys-*.json``: the last good keys of an issuer's URL, for a start while the provider is down."""

import hashlib
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
from twisted.logger import Logger

from hypercache.access._jwt_source import KeySet, parse_keys
from hypercache.access._limits import KEYS_SAVE_SECONDS
from hypercache.net.auth.keyfile import replace_file

if TYPE_CHECKING:
    from pathlib import Path

    from hypercache.access._jwt_source import KeySource

_log = Logger()


class _Content(msgspec.Struct):
    origin: str  # a hash of the issuer and the source, because a URL may contain a secret
    read_at: float
    text: str


class SavedKeys:
    """The file for one issuer and source. It does nothing for keys from a file, and only logs its errors."""

    def __init__(self, directory: Path, issuer: str, source: KeySource) -> None:
        self._is_used = source.is_url
        self._origin = hashlib.sha256(ascii((issuer, source.identity)).encode()).hexdigest()
        self._path = directory / f"token-keys-{self._origin[:16]}.json"
        self._saved: KeySet | None = None
        self._is_failing = False

    def load(self) -> KeySet | None:
        """Return the saved keys, if there are any."""
        try:
            content = msgspec.json.decode(self._path.read_bytes(), type=_Content)
            if content.origin == self._origin:
                self._saved = KeySet(content.text, parse_keys(content.text), content.read_at)
        except FileNotFoundError:
            pass
        except (OSError, ValueError, RecursionError, msgspec.DecodeError) as error:
            _log.warn("the saved keys in {path} are ignored: {reason}", path=self._path, reason=error)
        return self._saved

    def save(self, keys: KeySet) -> None:
        """Replace the file atomically, unless it has these keys and a recent time. This blocks."""
        saved = self._saved
        is_same = saved is not None and saved.text == keys.text
        if not self._is_used or (saved is not None and is_same and abs(keys.read_at - saved.read_at) < KEYS_SAVE_SECONDS):
            return
        try:
            replace_file(self._path, msgspec.json.encode(_Content(self._origin, keys.read_at, keys.text)), None)
        except OSError as error:
            if not self._is_failing:
                _log.warn("the keys for tokens cannot be saved in {path}: {reason}", path=self._path, reason=error.strerror)
            self._is_failing = True
            if not is_same:
                # A restart must not bring back a key that was withdrawn.
                self._saved = None
                with suppress(OSError):
                    self._path.unlink()
        else:
            self._saved, self._is_failing = keys, False
