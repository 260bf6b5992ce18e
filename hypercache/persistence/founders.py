"""The nodes that this node has agreed to as founders of its cluster (`hypercache.cluster.nodes.bootstrap`)."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import ConfigurationError
from hypercache.persistence.disk import DirectoryDisk, replace_durably

if TYPE_CHECKING:
    from pathlib import Path

FILE_NAME: Final = "bootstrap.json"


class Founders:
    """The founders file of a data directory. Its methods raise ConfigurationError if it is corrupt or the disk fails."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / FILE_NAME

    @property
    def addresses(self) -> dict[int, str]:
        """The founders' advertised addresses by node id. The file is read each time, because an operator may remove it."""
        try:
            return msgspec.json.decode(self.path.read_bytes(), type=dict[int, str])
        except FileNotFoundError:
            return {}
        except (OSError, msgspec.DecodeError) as error:
            raise ConfigurationError(f"{self.path} cannot be read ({error}); remove it if no cluster exists yet") from None

    def add(self, node_id: int, address: str) -> None:
        """Durably record a founder."""
        known = self.addresses
        if known.get(node_id) != address:
            try:
                replace_durably(DirectoryDisk(self.path.parent), FILE_NAME, msgspec.json.encode(known | {node_id: address}))
            except OSError as error:
                raise ConfigurationError(f"{self.path} cannot be written: {error.strerror}") from None
