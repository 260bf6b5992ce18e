#!/usr/bin/env python3
"""Runs cython-lint on the compiled core, which ruff cannot parse.

In `.pxi` files, cython-lint checks only the layout. So it gets one `.pyx` file with the includes expanded, and its findings are
mapped back to the source files.
"""

import argparse
import os
import re
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

ROOT = Path(__file__).parents[1]


class SourceLine(NamedTuple):
    """A line of the expanded module, and its origin."""

    path: Path
    number: int
    text: str


def expand(path: Path) -> Iterator[SourceLine]:
    """Yield the lines of a file, with each include replaced by the lines that it includes."""
    for number, text in enumerate(path.read_text(encoding="utf-8").splitlines(), 1):
        if include := re.match(r"""include ["'](.+?)["']""", text):
            # The layout rules require two blank lines between definitions. The comment ends any earlier run of blank lines.
            yield from (SourceLine(path, number, separator) for separator in ("#", "", ""))
            yield from expand(path.parent / include[1])
        else:
            yield SourceLine(path, number, text)


def lint(module: Path) -> str:
    """Return the findings for a module and its includes; empty if there are none."""
    lines = list(expand(module))
    width = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]["ruff"]["line-length"]
    # cython-lint looks for pycodestyle on the PATH.
    environment = {**os.environ, "PATH": os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])}
    with tempfile.TemporaryDirectory(prefix="hypercache-lint-") as scratch:
        expanded = Path(scratch).resolve() / module.name
        expanded.write_text("".join(f"{line.text}\n" for line in lines), encoding="utf-8")
        command = ["cython-lint", f"--max-line-length={width}", str(expanded)]
        done = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)

    def origin(position: re.Match[str]) -> str:
        line = lines[min(int(position[1]), len(lines)) - 1]
        return f"{os.path.relpath(line.path)}:{line.number}"

    # The exit status is 0 if cython-lint skips a file that it cannot parse, so any output counts as a finding.
    output = done.stdout + done.stderr or (f"cython-lint ended with status {done.returncode}\n" if done.returncode else "")
    return re.sub(rf"{re.escape(str(expanded))}:(\d+)", origin, output)


def main() -> int:
    """Print the findings. Return 1 if there are any."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("module", nargs="?", type=Path, default=ROOT / "hypercache/core/_compiled.pyx", help="default: the core")
    findings = lint(parser.parse_args().module)
    sys.stdout.write(findings)
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main())
