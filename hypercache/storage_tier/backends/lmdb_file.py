"""Opens LMDB environments and detects missing, empty or truncated files, on which LMDB would start empty or crash."""

import os
import subprocess
import sys
from typing import TYPE_CHECKING, Any, Final

import lmdb

from hypercache.errors import BackendRefusedError
from hypercache.private_files import FILE_MODE, make_directory, make_private, write_private

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

_MARKER: Final = "holds-data"
_MARKER_TEXT: Final = """\
The file data.mdb in this folder holds data of HyperCache. As long as this file is beside it, HyperCache does not start without it.
To start empty, remove the whole folder.
"""


def open_environment(path: Path, check: Callable[[str], object], *, remedy: str, **options: Any) -> Any:
    """Open or create an LMDB environment.

    ``check`` is a module-level function that reads the whole environment and raises on corruption. It is called if the file is
    shorter than its page count, which is valid only if the missing pages are all free. Raises BackendRefusedError if the
    environment cannot be opened or has lost data.
    """
    data, marker = path / "data.mdb", path / _MARKER
    try:
        make_directory(path)
        for each in (data, path / "lock.mdb", marker):
            make_private(each)
        if marker.exists() and not (data.exists() and data.stat().st_size):
            what = "is empty" if data.exists() else "is missing"
            raise BackendRefusedError(f"{data} {what}, and there was data in it; {remedy}")
        environment = lmdb.open(str(path), mode=FILE_MODE, **options)
        full_size = (environment.info()["last_pgno"] + 1) * environment.stat()["psize"]
        if data.stat().st_size < full_size:
            environment.close()
            _extend(data, full_size, check, remedy)
            environment = lmdb.open(str(path), mode=FILE_MODE, **options)
        if not marker.exists():
            write_private(marker, _MARKER_TEXT.encode())
    except (lmdb.InvalidError, lmdb.CorruptedError, lmdb.PageNotFoundError) as error:
        raise BackendRefusedError(f"{data} is damaged ({error}); {remedy}") from None
    except (OSError, lmdb.Error) as error:
        raise BackendRefusedError(f"{path} cannot be opened: {error}") from None
    return environment


def _extend(data: Path, full_size: int, check: Callable[[str], object], remedy: str) -> None:
    """Extend the file to its full size and verify it. Reading a mapped page past the end would kill the process."""
    length = data.stat().st_size
    os.truncate(data, full_size)
    # Check in a subprocess, because LMDB aborts on a page of an unexpected type.
    name = check.__name__
    command = [sys.executable, "-c", f"import sys; from {check.__module__} import {name}; {name}(sys.argv[1])", str(data.parent)]
    result = subprocess.run(  # noqa: S603 - no untrusted input
        command, env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}, capture_output=True, text=True, check=False
    )
    if result.returncode:
        os.truncate(data, length)
        raise BackendRefusedError(f"{data} is cut off: {length} bytes of {full_size} are there; {remedy}")
