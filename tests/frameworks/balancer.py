"""HAProxy, as etc/haproxy.cfg configures it."""

from __future__ import annotations

import contextlib
import os
import subprocess
from typing import TYPE_CHECKING

from tests.conftest import free_port, program
from tests.frameworks.installed import HERE

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

_EXAMPLE_PORT = 6378
"""The balancer's port in the file. The ports of the three nodes follow it."""


@contextlib.contextmanager
def haproxy(directory: Path, node_ports: Iterable[int], **variables: str) -> Iterator[int]:
    """Start HAProxy in front of three nodes, and yield its port. It may not be listening yet."""
    executable, port = program("haproxy", "haproxy"), free_port()
    text = (HERE.parents[1] / "etc" / "haproxy.cfg").read_text()
    for example, actual in enumerate((port, *node_ports), _EXAMPLE_PORT):
        text = text.replace(f":{example}\n", f":{actual}\n")
    (directory / "haproxy.cfg").write_text(text)
    with subprocess.Popen([executable, "-db", "-q", "-f", directory / "haproxy.cfg"], env=os.environ | variables) as process:
        try:
            yield port
        finally:
            process.kill()
