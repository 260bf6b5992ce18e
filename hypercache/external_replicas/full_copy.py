"""Frames the RDB file of a full copy for one connection.

For a client without the capability ``eof``, the file is first collected in an unnamed temporary file in ``node.data_dir``.
"""

import tempfile
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import OUTPUT_PIECE_BYTES
from hypercache.transfer.rdb_file import RDB_HEADER, RdbWriter

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

END_MARK_BYTES: Final = 40


class FullCopy:
    """Passes the file to ``write`` as it is produced, between two end marks.

    A client without the capability ``eof`` needs the size first. Without an ``end_mark``, the file is therefore collected in an
    unnamed temporary file in ``directory``. Methods then raise OSError if that fails.
    """

    def __init__(self, write: Callable[[bytes], None], libraries: Iterable[bytes], end_mark: bytes, directory: str | None) -> None:
        self.is_complete = False  # whether `finish` was called
        self._write = write
        self._end_mark = end_mark
        self._database = -1
        self._spool = None if end_mark else tempfile.TemporaryFile(dir=directory)  # noqa: SIM115 - `close` does that
        if end_mark:
            write(b"$EOF:%b\r\n" % end_mark)
        file: Any = self._spool or SimpleNamespace(write=write)
        self._writer = RdbWriter(file, RDB_HEADER)
        for code in libraries:
            self._writer.library(code)

    @property
    def is_collecting(self) -> bool:
        """Whether the client gets nothing yet."""
        return self._spool is not None and not self.is_complete

    def add(self, database: int, entries: bytes) -> None:
        """Add the next bytes of a database's entries."""
        if entries:
            if database != self._database:
                self._database = database
                self._writer.database(database)
            self._writer.write(entries)

    def finish(self) -> None:
        """End the file."""
        self._writer.finish()
        self.is_complete = True
        if self._spool is None:
            self._write(self._end_mark)
        else:
            self._write(b"$%d\r\n" % self._spool.tell())
            self._spool.seek(0)

    def send_more(self) -> bool:
        """Send the next part of a complete file that was collected. Return False if there is none."""
        data = b"" if self._spool is None else self._spool.read(OUTPUT_PIECE_BYTES)
        if data:
            self._write(data)
        return bool(data)

    def close(self) -> None:
        """Delete the temporary file."""
        if self._spool is not None:
            self._spool.close()
