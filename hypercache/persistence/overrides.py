"""``parameters.json``: a member's copy of the cluster-wide values from CONFIG SET (`hypercache.cluster.clients.overrides`)."""

from typing import TYPE_CHECKING, Final

import msgspec
from twisted.logger import Logger

from hypercache.persistence.disk import DirectoryDisk, replace_durably
from hypercache.wire.messages import ParameterOverride

if TYPE_CHECKING:
    from pathlib import Path

_log = Logger()
FILE_NAME: Final = "parameters.json"


class SavedOverrides(msgspec.Struct, frozen=True):
    """The content of the file."""

    overrides: tuple[ParameterOverride, ...] = ()
    # The member's own setting for each parameter at that time, or None for the default. The next start detects edits by it.
    configured: dict[str, str | None] = {}


class OverridesFile:
    """Reads and writes the file. Errors are only logged, because the other members have copies."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE_NAME

    def load(self) -> SavedOverrides:
        """Return the file's content; no overrides if it is missing or unreadable."""
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=SavedOverrides)
        except FileNotFoundError:
            pass
        except (OSError, UnicodeDecodeError, msgspec.DecodeError) as error:
            _log.error("{path} is unreadable, so its values from CONFIG SET do not apply: {reason}", path=self._path, reason=error)
        return SavedOverrides()

    def save(self, saved: SavedOverrides) -> None:
        """Replace the file's content."""
        try:
            replace_durably(DirectoryDisk(self._path.parent), FILE_NAME, msgspec.json.encode(saved))
        except OSError as error:
            _log.error("{path} cannot be written, so a restart may undo CONFIG SET: {reason}", path=self._path, reason=error)
