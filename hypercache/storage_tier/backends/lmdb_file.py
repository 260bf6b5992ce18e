"""LMDB environments that notice when their file is missing, empty or cut off: by itself LMDB begins anew, or kills the process."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import TYPE_CHECKING, Any, Final

import lmdb

from hypercache.errors import BackendRefusedError

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

_MARK: Final = "holds-data"
_MARK_TEXT: Final = """\
The file data.mdb in this folder holds data of HyperCache. As long as this file is beside it, HyperCache does not begin without it.
To begin anew, remove the whole folder.
"""


def open_environment(path: Path, check: Callable[[str], object], *, way_out: str, **options: Any) -> Any:
    """Open or make an LMDB environment.

    ``check``: a function of a module that reads all there is in a directory, and raises where something is wrong. It is called
    where the file is shorter than its pages: those at its end may all be free ones, which LMDB need not write. Raises
    BackendRefusedError where it cannot be opened, or lacks data that it had.
    """
    data, mark = path / "data.mdb", path / _MARK
    try:
        path.mkdir(parents=True, exist_ok=True)
        if mark.exists() and not (data.exists() and data.stat().st_size):
            what = "is empty" if data.exists() else "is missing"
            raise BackendRefusedError(f"{data} {what}, and there was data in it; {way_out}")
        environment = lmdb.open(str(path), **options)
        whole = (environment.info()["last_pgno"] + 1) * environment.stat()["psize"]
        if data.stat().st_size < whole:
            environment.close()
            _lengthen(data, whole, check, way_out)
            environment = lmdb.open(str(path), **options)
        if not mark.exists():
            mark.write_text(_MARK_TEXT)
    except (lmdb.InvalidError, lmdb.CorruptedError, lmdb.PageNotFoundError) as error:
        raise BackendRefusedError(f"{data} is damaged ({error}); {way_out}") from None
    except (OSError, lmdb.Error) as error:
        raise BackendRefusedError(f"{path} cannot be opened: {error}") from None
    return environment


def _lengthen(data: Path, whole: int, check: Callable[[str], object], way_out: str) -> None:
    """Have every page of a file be there: to look at one behind its end would be the end of the process."""
    length = data.stat().st_size
    os.truncate(data, whole)
    # LMDB ends the process that finds a page of another kind than it expects.
    name = check.__name__
    command = [sys.executable, "-c", f"import sys; from {check.__module__} import {name}; {name}(sys.argv[1])", str(data.parent)]
    looked = subprocess.run(  # noqa: S603 - all of it is our own
        command, env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}, capture_output=True, text=True, check=False
    )
    if looked.returncode:
        os.truncate(data, length)
        raise BackendRefusedError(f"{data} is cut off: {length} bytes of {whole} are there; {way_out}")
