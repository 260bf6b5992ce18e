"""The entries that belong to a role in its data directory, and their modes."""

import re
import stat
from typing import TYPE_CHECKING, Final

from hypercache.private_files import make_directory, make_private

if TYPE_CHECKING:
    from pathlib import Path

_OWN_NAME: Final = re.compile(
    r"(identity|lock|raft|stores|queue|storage|workers|site|bootstrap|parameters|position|boots"
    r"|token-keys-\w+|removed-\w+|pod-at-removal)(\..*)?"
)


def is_own(name: str) -> bool:
    """Return whether a role creates an entry with this name in its data directory."""
    return _OWN_NAME.fullmatch(name) is not None


def prepare_directory(directory: Path) -> None:
    """Create a data directory, or make the role's files in it private. Raises OSError.

    The directory itself keeps its mode if it is shared: it has other entries, or the sticky bit.
    """
    make_directory(directory)
    entries = [each for each in directory.iterdir() if each.name != "lost+found"]
    own = [each for each in entries if is_own(each.name)]
    if own == entries and not directory.stat().st_mode & stat.S_ISVTX:
        make_private(directory.resolve())
    for entry in own:
        make_private(entry)
        for parent, directories, files in entry.walk() if not entry.is_symlink() else ():
            for name in (*directories, *files):
                make_private(parent / name)
