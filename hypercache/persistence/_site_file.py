"""``site.json``: where a member has last run (`hypercache.cluster.nodes._site`)."""

from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from twisted.logger import Logger

from hypercache.errors import ConfigurationError
from hypercache.persistence.disk import DirectoryDisk, replace_durably

if TYPE_CHECKING:
    from pathlib import Path

_log = Logger()
FILE_NAME: Final = "site.json"
HIGHEST_SITE: Final = 254
"""Hello has one byte for the site number. Further moves keep this one."""


class SavedSite(msgspec.Struct, frozen=True):
    """The content of the file."""

    number: Annotated[int, msgspec.Meta(ge=0, le=HIGHEST_SITE)]
    join: tuple[str, ...]  # the node's ``cluster.join``
    address: str  # its cluster address
    addresses: tuple[str, ...] = ()  # the members' addresses at this site, oldest first; empty at site 0


class SiteFile:
    """Reads and writes the file."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / FILE_NAME

    def load(self) -> SavedSite | None:
        """Return the file's content, or None if it is missing. Raises ConfigurationError if it is unreadable."""
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=SavedSite)
        except FileNotFoundError:
            return None
        except (OSError, UnicodeDecodeError, msgspec.DecodeError) as error:
            advice = "remove it, unless this node runs on a copy of another cluster's data directory"
            raise ConfigurationError(f"{self._path} cannot be read ({error}); {advice}") from None

    def save(self, saved: SavedSite) -> None:
        """Replace the file's content. An error is only logged, because a full disk must not keep a member from its cluster."""
        try:
            replace_durably(DirectoryDisk(self._path.parent), FILE_NAME, msgspec.json.encode(saved))
        except OSError as error:
            _log.error("{path} cannot be written: {reason}", path=self._path, reason=error.strerror)
