"""Decides whether a removed member may return with its old volume, and empties that volume without deleting anything.

Kubernetes restarts the container of a removed member until the operator lowers ``replicas``. Those restarts must not undo the
removal. A new pod with the same volume means that the operator wants the member again. The pod's UID tells the two apart.
"""

import os
import time
from contextlib import nullcontext
from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.errors import ConfigurationError
from hypercache.persistence.identity import _LOCK_NAME, FILE_NAME, Removal, stopped_node
from hypercache.private_files import make_directory, write_private

if TYPE_CHECKING:
    from pathlib import Path

_log = Logger()
POD_VARIABLE: Final = "POD_UID"
_PREFIX: Final = "removed-"
_POD_FILE: Final = "pod-at-removal"
"""Has the UID of the pod in which the member was running when it was removed."""
_PENDING: Final = f"{_PREFIX}pending"
"""The folder that receives the old files. While it exists, each start continues to move them."""


def record_removal(directory: Path, removal: Removal, pod: str) -> None:
    """Prepare the next start of a removed member that runs in the pod with the UID ``pod``."""
    file = directory / _POD_FILE
    try:
        if removal is Removal.WHILE_RUNNING:
            write_private(file, pod.encode())
        elif file.exists() and file.read_bytes() == pod.encode():
            _log.critical("this pod was removed from the cluster: lower replicas, or delete the pod to let it join again")
        else:
            make_directory(directory / _PENDING)
            _log.warn("this pod has the volume of a removed member: at its next start, it joins as a new member")
    except OSError as error:
        _log.error("cannot record the removal in {directory}: {reason}", directory=directory, reason=error.strerror)


def move_old_files(directory: Path) -> None:
    """Move a removed member's files into a subfolder, if `record_removal` has decided so. Raises ConfigurationError."""
    pending, kept = directory / _PENDING, directory / time.strftime(f"{_PREFIX}%Y%m%dT%H%M%SZ", time.gmtime())
    if not os.path.isdir(pending):  # noqa: PTH112 - never raises; the role reports a directory that cannot be read
        return
    try:
        with stopped_node(directory) if (directory / FILE_NAME).exists() else nullcontext():
            # The identity is last, because a node refuses data without one.
            for path in sorted(directory.iterdir(), key=lambda each: each.name == FILE_NAME):
                if path.name not in (_LOCK_NAME, "lost+found") and not path.name.startswith(_PREFIX):
                    path.rename(pending / path.name)
            pending.rename(kept)
    except OSError as error:
        raise ConfigurationError(f"the files of the removed member cannot be moved to {pending}: {error.strerror}") from None
    _log.warn("the files of the removed member are now in {kept}; delete that folder to free its space", kept=kept)
