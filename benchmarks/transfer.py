"""Wall time of ``hypercache import`` and ``hypercache backup``, compared with Redis loading and saving the same keys."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

import redis

from benchmarks.processes import node, redis_server
from benchmarks.report import Row

if TYPE_CHECKING:
    from collections.abc import Callable

_KEYS_COUNT: Final = 1_000_000
_FILL: Final = (
    "for i = 1, tonumber(ARGV[1]) do redis.call('SET', 'key:' .. i, redis.sha1hex(i) .. redis.sha1hex(-i):sub(1, 24)) end"
)


def run(rounds: int, quick: bool) -> list[Row]:
    """Return a row for the import and one for the backup. Both include the start of the command."""
    with (
        TemporaryDirectory() as directory,
        redis_server("--dir", directory, "--enable-debug-command", "yes") as peer,
        node() as ours,
    ):
        source, target = (redis.Redis(port=each.port, socket_timeout=None) for each in (peer, ours))
        source.eval(_FILL, 0, _KEYS_COUNT // (10 if quick else 1))

        def command(name: str, file: str) -> None:
            arguments = [
                str(Path(sys.executable).with_name("hypercache")),
                name,
                f"{directory}/{file}",
                f"--url=127.0.0.1:{ours.port}",
            ]
            subprocess.run(arguments, check=True, capture_output=True)

        seconds = []
        for _ in range(rounds):
            saving = _timed(source.save)
            source.flushall()
            target.flushall()
            loading = _timed(lambda: source.execute_command("DEBUG", "RELOAD", "NOSAVE"))
            seconds.append(
                (_timed(lambda: command("import", "dump.rdb")), loading, _timed(lambda: command("backup", "backup")), saving)
            )
    importing, loading, backing_up, saving = map(median, zip(*seconds, strict=True))
    return [
        Row("import, seconds", importing, loading, importing / loading, 3, at_most=True),
        Row("backup, seconds", backing_up, saving, backing_up / saving, 3, at_most=True),
    ]


def _timed(action: Callable[[], object]) -> float:
    started = time.perf_counter()
    action()
    return time.perf_counter() - started
